//! Restricts the host paths that OCI containers may mount. Plain containers see all host files, and
//! are restricted only by their user.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The value of `--host-path-volumes`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum HostPaths {
    /// Any path is allowed, as in Mesos and Docker.
    #[default]
    Any,
    None,
    /// Only paths in these directories.
    In(Vec<PathBuf>),
}

impl HostPaths {
    /// Fails if the path, which must be canonical, is not allowed.
    pub fn check(&self, path: &Path) -> io::Result<()> {
        let is_allowed = match self {
            Self::Any => true,
            Self::None => false,
            Self::In(dirs) => dirs.iter().any(|one| path.starts_with(one)),
        };
        if is_allowed {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!(
                "'{}' may not be mounted in containers: this agent runs with \
                 --host-path-volumes={self}",
                path.display()
            ),
        ))
    }
}

/// An entry of `--host-path-volumes` is invalid.
#[derive(Debug, thiserror::Error)]
#[error("'{}' is neither 'any', 'none' nor an absolute path", .0.display())]
pub struct InvalidHostPath(PathBuf);

impl FromStr for HostPaths {
    type Err = InvalidHostPath;

    fn from_str(text: &str) -> Result<Self, InvalidHostPath> {
        match text.trim() {
            "any" => return Ok(Self::Any),
            "none" => return Ok(Self::None),
            _ => {}
        }
        let dirs = text.split(',').map(|dir| {
            let dir = Path::new(dir.trim());
            if !dir.is_absolute() {
                return Err(InvalidHostPath(dir.into()));
            }
            // Volume paths are canonicalized before they are compared.
            Ok(dir.canonicalize().unwrap_or_else(|_| dir.into()))
        });
        dirs.collect::<Result<_, _>>().map(Self::In)
    }
}

impl fmt::Display for HostPaths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("any"),
            Self::None => f.write_str("none"),
            Self::In(dirs) => {
                let dirs = dirs.iter().map(|dir| dir.display().to_string());
                f.write_str(&dirs.collect::<Vec<_>>().join(","))
            }
        }
    }
}
