//! The file that stands for the PID namespace of a team. It names the namespace's init process.
//! Each launcher that uses the namespace holds a shared lock on it, and the init process empties it
//! under an exclusive lock before it exits.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::processes::Identity;

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    init: Identity,
    /// The locks on a copy of the file would not keep the init process running.
    inode: u64,
}

/// Opens the file, and creates it if needed.
pub fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

/// Returns the recorded init process, which may have been killed.
pub fn init_in(file: &File) -> Option<Identity> {
    let mut text = [0; 256];
    let length = file.read_at(&mut text, 0).ok()?;
    let record: Record = serde_json::from_slice(&text[..length]).ok()?;
    (record.inode == file.metadata().ok()?.ino()).then_some(record.init)
}

/// Replaces the record in place, because the locks belong to the inode.
pub fn record(file: &File, init: Identity) -> io::Result<()> {
    let inode = file.metadata()?.ino();
    file.set_len(0)?;
    file.write_all_at(&serde_json::to_vec(&Record { init, inode })?, 0)
}
