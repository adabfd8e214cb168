//! Determines where symbolic links lead, without letting the kernel follow them.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use crate::entry::{Index, Kind, invalid, quoted};

/// The number of links that Linux follows in one path.
const MAX_LINKS: usize = 40;

#[derive(Debug, PartialEq, Eq)]
pub enum Destination {
    /// A path below the root that has no links. It need not exist.
    Inside(PathBuf),
    Outside,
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
            return Ok(Destination::Outside);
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

/// Refuses a workspace with a link that leaves it, which would mean something else on an agent.
pub fn check_none_leaves<T>(index: &Index<T>, remedy: &str) -> io::Result<()> {
    let target_of = |path: &Path| match index.entries.get(path).map(|it| &it.0.kind) {
        Some(Kind::Link { target }) => Some(target.clone()),
        _ => None,
    };
    // Chains of long links could otherwise keep a master busy for hours.
    let mut budget: usize = 200_000_000;
    let mut lookup = |path: &Path| {
        let left = budget.checked_sub(path.as_os_str().len() + 16);
        budget = left.ok_or_else(|| invalid("the workspace has too many symbolic links"))?;
        Ok(target_of(path))
    };
    for (path, (entry, _)) in &index.entries {
        if let Kind::Link { target } = &entry.kind
            && resolve(path, &mut lookup)? == Destination::Outside
        {
            return Err(invalid(format!(
                "the link {} points to {}, which an agent would look up outside the workspace: \
                 replace it with a copy or a relative link inside the workspace, or {remedy}",
                quoted(path),
                quoted(target)
            )));
        }
    }
    Ok(())
}
