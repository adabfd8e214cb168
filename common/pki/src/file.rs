//! Files that only their owner can read.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use caprock_process::atomic_file::{self, Survives};

use crate::IdentityError;

/// Reads the file, or returns `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>, IdentityError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(path, error)),
    }
}

/// Replaces the file atomically, and creates its directory if necessary.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<(), IdentityError> {
    let written = || {
        let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
        let directory = directory.unwrap_or(Path::new("."));
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        atomic_file::replace(path, bytes, Survives::PowerFailure)
    };
    written().map_err(|error| failed(path, error))
}

fn failed(path: &Path, error: io::Error) -> IdentityError {
    let path = path.to_owned();
    IdentityError::File { path, error }
}
