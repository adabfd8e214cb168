//! Restricts the host paths that OCI containers may mount. Plain containers see all host files, and
//! are restricted only by their user.

use std::fmt;
use std::io;
use std::os::unix::fs::MetadataExt;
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
    /// Returns the directories that the members of teams may mount, and logs why others are not.
    pub fn for_teams(&self, work_dir: &Path) -> Vec<String> {
        let Self::In(dirs) = self else {
            return Vec::new();
        };
        let safe = dirs.iter().filter(|dir| {
            let objection = objection_to(dir, &resolved(work_dir));
            if let Some(reason) = objection {
                let path = dir.display();
                tracing::warn!(%path, reason, "only teams with root can mount this host path");
            }
            objection.is_none()
        });
        safe.map(|dir| dir.display().to_string()).collect()
    }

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

fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.into())
}

fn objection_to(dir: &Path, work_dir: &Path) -> Option<&'static str> {
    let real = resolved(dir);
    if real.starts_with(work_dir) || work_dir.starts_with(&real) {
        Some("it overlaps the work directory")
    } else if dir.ancestors().chain(real.ancestors()).any(is_replaceable) {
        Some("a user other than root could replace it with a link")
    } else if dir
        .to_str()
        .and_then(caprock_model::attribute::of_host_path)
        .is_none()
    {
        Some("its name has characters other than letters, digits and ._-+@")
    } else {
        None
    }
}

/// Returns whether a user other than root and the agent's could rename or create this entry.
fn is_replaceable(path: &Path) -> bool {
    let is_trusted = |uid| uid == 0 || uid == rustix::process::geteuid().as_raw();
    let parent = path.parent().and_then(|parent| parent.metadata().ok());
    parent.is_some_and(|parent| {
        let is_sticky = parent.mode() & 0o1000 != 0;
        let is_pinned = is_sticky && path.symlink_metadata().is_ok_and(|it| is_trusted(it.uid()));
        !is_trusted(parent.uid()) || (parent.mode() & 0o022 != 0 && !is_pinned)
    })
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
        let mut dirs = Vec::new();
        for dir in text.split(',').map(|dir| Path::new(dir.trim())) {
            if !dir.is_absolute() {
                return Err(InvalidHostPath(dir.into()));
            }
            // Volume paths are canonicalized before they are compared, but jobs may name a link.
            dirs.extend([dir.into(), resolved(dir)]);
        }
        dirs.sort();
        dirs.dedup();
        Ok(Self::In(dirs))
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

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn teams_get_only_listed_directories_that_cannot_lead_to_other_teams() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| format!("{}/{name}", resolved(root.path()).display());
        for dir in ["data", "lib/work/volumes", "open/inner"] {
            fs::create_dir_all(path(dir)).unwrap();
        }
        for (dir, mode) in [("", 0o755), ("open", 0o777)] {
            fs::set_permissions(path(dir), Permissions::from_mode(mode)).unwrap();
        }
        symlink(path("data"), path("link")).unwrap();
        let names = [
            "link",
            "lib",
            "lib/work/volumes",
            "open",
            "open/inner",
            "a*",
        ];
        let listed: HostPaths = names.map(path).join(",").parse().unwrap();
        let work_dir = PathBuf::from(path("lib/work"));
        assert_eq!(
            listed.for_teams(&work_dir),
            ["data", "link", "open"].map(path)
        );
        assert!(HostPaths::Any.for_teams(&work_dir).is_empty());
    }
}
