//! The `destination` of a job's download. It travels in `output_file`, with a prefix on the URI: an
//! agent that would give that field its meaning in Mesos rejects such a URI.

use std::fs;
use std::path::{Component, Path, PathBuf};

use super::error::Error;
use super::source;

pub(super) const PREFIX: &str = "destination:";

/// Returns the path of the file, and the directory into which an archive is extracted. A
/// destination that ends with a slash is a directory. Any other names the file, which is not
/// extracted.
pub(super) fn resolve(
    sandbox: &Path,
    destination: &str,
    uri: &str,
) -> Result<(PathBuf, Option<PathBuf>), Error> {
    if !destination.ends_with('/') {
        return Ok((inside(sandbox, destination)?, None));
    }
    let name = source::plain_name(uri)?;
    let file = inside(sandbox, &format!("{destination}{name}"))?;
    Ok((file, Some(inside(sandbox, destination)?)))
}

/// Resolves a path in the sandbox. Links are rejected, because volumes and earlier archives create
/// links to other places on the host.
fn inside(sandbox: &Path, inner: &str) -> Result<PathBuf, Error> {
    let mut path = sandbox.to_path_buf();
    for part in Path::new(inner).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::CurDir => continue,
            _ => return Err(Error::OutsideSandbox(inner.to_owned())),
        }
        if fs::symlink_metadata(&path).is_ok_and(|found| found.is_symlink()) {
            return Err(Error::ThroughLink(inner.to_owned()));
        }
    }
    Ok(path)
}
