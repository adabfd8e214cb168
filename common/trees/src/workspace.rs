//! What a workspace must not contain, whether it comes from a directory or from an archive.

use std::io;
use std::path::Path;

use caprock_model::exit::PrologueFailure;

use crate::entry::{Index, Kind, invalid, quoted};
use crate::links::{Destination, resolve};

/// `remedy` says how the user leaves out a file.
pub fn check<T>(index: &Index<T>, remedy: &str) -> io::Result<()> {
    if let Some(path) = index.entries.keys().find(|path| is_reserved(path)) {
        let path = quoted(path);
        return Err(invalid(format!(
            "the agent needs the name {path} in each sandbox: rename it, or {remedy}"
        )));
    }
    check_no_link_leaves(index, remedy)
}

/// Returns whether a path is that of a task's log, a rotated one, or a mark of the agent.
fn is_reserved(path: &Path) -> bool {
    let name = path.to_str().unwrap_or_default();
    let is_log = |log: &&str| {
        let rotation = name.strip_prefix(log).and_then(|it| it.strip_prefix('.'));
        let hidden = name.strip_prefix('.').and_then(|it| it.strip_prefix(log));
        name == *log
            || rotation.is_some_and(|it| it.parse::<u64>().is_ok())
            || hidden.is_some_and(|it| it.starts_with('.'))
    };
    name == PrologueFailure::MARK || ["stdout", "stderr"].iter().any(is_log)
}

/// Refuses a workspace with a link that leaves it, which would mean something else on an agent.
fn check_no_link_leaves<T>(index: &Index<T>, remedy: &str) -> io::Result<()> {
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
