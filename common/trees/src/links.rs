//! Determines where symbolic links lead, without letting the kernel follow them.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

/// The number of links that Linux follows in one path.
const MAX_LINKS: usize = 40;

#[derive(Debug, PartialEq, Eq)]
pub enum Destination {
    /// A path below the root that has no links. It need not exist.
    Inside(PathBuf),
    /// The rest of the way, which starts with `/` or `..`.
    Outside(PathBuf),
    Loop,
}

/// Resolves a path below a root. `target_of` returns the target of a path that is a link.
pub fn resolve(
    path: &Path,
    mut target_of: impl FnMut(&Path) -> io::Result<Option<PathBuf>>,
) -> io::Result<Destination> {
    let mut rest: Vec<OsString> = path.iter().rev().map(Into::into).collect();
    let mut resolved = PathBuf::new();
    let mut followed = 0;
    while let Some(name) = rest.pop() {
        if name == "/" || (name == ".." && !resolved.pop()) {
            rest.push(name);
            return Ok(Destination::Outside(rest.iter().rev().collect()));
        }
        if name == "." || name == ".." {
            continue;
        }
        resolved.push(name);
        if let Some(target) = target_of(&resolved)? {
            followed += 1;
            if followed > MAX_LINKS {
                return Ok(Destination::Loop);
            }
            resolved.pop();
            rest.extend(target.iter().rev().map(OsString::from));
        }
    }
    Ok(Destination::Inside(resolved))
}
