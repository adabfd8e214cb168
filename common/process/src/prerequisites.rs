//! Reports tests that cannot run on this machine.
//!
//! Rust's test harness counts a test that returns early as passed. Such a test therefore records
//! its reason here. `script/test` lists the records, and fails on them in CI.

use std::fs::OpenOptions;
use std::io::Write;

/// Reports that the current test is skipped.
///
/// # Panics
/// Panics if the file that `CAPROCK_TEST_SKIPPED` names cannot be written.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line = format!("{}: {reason}\n", thread.name().unwrap_or("a test"));
    // Unlike `eprintln!`, this is not captured by `cargo test`.
    write!(std::io::stderr(), "skipped {line}").expect("stderr is writable");
    if let Some(path) = std::env::var_os("CAPROCK_TEST_SKIPPED") {
        let file = OpenOptions::new().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("the list of skipped tests is writable");
    }
}

/// Returns whether the current test must be skipped because it does not run as root, and reports
/// it if so.
pub fn skip_without_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip("needs root");
    }
    !is_root
}
