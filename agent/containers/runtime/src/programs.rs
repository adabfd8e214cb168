//! Finds binaries on the host: runtimes, hooks and init programs.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Standard directories, which a service's `PATH` may lack.
const DIRS: [&str; 7] = [
    "/usr/local/sbin",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/bin",
    "/sbin",
    "/bin",
    "/usr/libexec/podman",
];

/// Returns the first of these binaries that is installed. Each is a name or an absolute path.
pub fn find(names: &[&str]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs: Vec<PathBuf> = std::env::split_paths(&path)
        .filter(|dir| dir.is_absolute())
        .chain(DIRS.map(PathBuf::from))
        .collect();
    names.iter().find_map(|name| {
        let places = dirs.iter().map(|dir| dir.join(name));
        places.into_iter().find(|place| is_program(place))
    })
}

fn is_program(path: &Path) -> bool {
    let metadata = path.metadata();
    metadata.is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}
