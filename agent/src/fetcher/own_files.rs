//! A task's own files and secrets win over downloads with the same path, as they do where they are
//! mounted. Without a root filesystem they are links in the sandbox.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use super::error::Error;

/// Runs `download` without the links, so that it cannot write through them, and restores them.
pub(super) fn keep(
    links: &BTreeSet<PathBuf>,
    download: impl FnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    let mut targets = Vec::new();
    for link in links {
        targets.push(fs::read_link(link).map_err(|error| Error::file("read", link, error))?);
        fs::remove_file(link).map_err(|error| Error::file("remove", link, error))?;
    }
    download()?;
    for (link, target) in links.iter().zip(targets) {
        let restored = match fs::remove_file(link) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => symlink(target, link),
        };
        restored.map_err(|error| Error::file("put the task's file at", link, error))?;
    }
    Ok(())
}
