//! Verifies a file against the checksum in a URI of the form `sha256:CHECKSUM:URI`. Mesos' message
//! has no field for it, and an agent that does not know this form rejects the URI.

use std::fs::File;
use std::io;
use std::path::Path;

use digest_io::IoWrapper;
use sha2::{Digest, Sha256};

use super::error::Error;

/// Separates the checksum, if there is one, from the URI.
pub(super) fn split(uri: &str) -> (Option<&str>, &str) {
    let parts = uri
        .strip_prefix("sha256:")
        .and_then(|it| it.split_once(':'));
    parts.map_or((None, uri), |(checksum, uri)| (Some(checksum), uri))
}

/// Succeeds if the file has the checksum, or if none is expected.
pub(super) fn verify(path: &Path, expected: Option<&str>) -> Result<(), Error> {
    let Some(expected) = expected else {
        return Ok(());
    };
    let mut hasher = IoWrapper(Sha256::new());
    let read = File::open(path).and_then(|mut file| io::copy(&mut file, &mut hasher));
    read.map_err(|error| Error::file("read", path, error))?;
    let actual = hex::encode(hasher.0.finalize());
    if actual.eq_ignore_ascii_case(expected) {
        return Ok(());
    }
    Err(Error::Checksum {
        expected: expected.to_owned(),
        actual,
    })
}
