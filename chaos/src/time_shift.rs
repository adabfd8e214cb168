//! Wall clocks of processes, moved by libfaketime.
//!
//! The library comes from Debian's `faketime` package. It rereads the offset from a file on every
//! clock read, and leaves the monotonic clock alone, as a real clock step does.

use std::path::{Path, PathBuf};

use anyhow::Result;

const PLACES: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// Returns the library, if it is installed.
pub fn library() -> Option<PathBuf> {
    PLACES.iter().map(PathBuf::from).find(|p| p.exists())
}

/// Returns the environment of a process whose clock follows the file.
pub fn environment(library: &Path, file: &Path) -> Vec<(String, String)> {
    let pair = |name: &str, value: String| (name.to_owned(), value);
    vec![
        pair("LD_PRELOAD", library.display().to_string()),
        pair("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        pair("FAKETIME_NO_CACHE", "1".to_owned()),
        pair("DONT_FAKE_MONOTONIC", "1".to_owned()),
        pair("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Sets the clock's offset from the machine's, in seconds.
pub fn set(file: &Path, seconds: i64) -> Result<()> {
    // Replace the file atomically, so that a partial write is never read.
    let new = file.with_extension("new");
    std::fs::write(&new, format!("{seconds:+}\n"))?;
    Ok(std::fs::rename(&new, file)?)
}
