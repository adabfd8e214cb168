//! Selects the files of a workspace, and refuses what would mean something else on an agent.

use std::io;
use std::path::{Path, PathBuf};

use caprock_model::exit::PrologueFailure;

use crate::entry::{Index, Kind, cannot, invalid, is_root, quoted, relative};
use crate::git::Repository;
use crate::links::{Destination, resolve};
use crate::patterns::pattern_for;
use crate::rules::{Rules, Verdict};
use crate::sandbox::Sandbox;
use crate::selection::Selection;

/// What Git says about a workspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkout {
    /// `None` outside a repository, and before its first commit.
    pub commit: Option<String>,
    /// Whether the directory or a repository in it differs from its commit.
    pub is_dirty: bool,
    /// Why Git could not be asked, so that only ignore files have chosen the files.
    pub obstacle: Option<String>,
}

impl Checkout {
    fn add(&mut self, repository: &Repository) {
        self.is_dirty |= repository.is_dirty && self.commit.is_some();
        self.obstacle = self.obstacle.take().or_else(|| repository.obstacle.clone());
    }
}

impl Selection {
    /// Selects what Git tracks or does not ignore in a directory, as `.caprockignore` amends it.
    /// `results` are the relative paths that the job will write.
    pub fn workspace(directory: &Path, results: &[String]) -> io::Result<Self> {
        Self::workspace_in(Sandbox::current().as_ref(), directory, results)
    }

    /// Works like [`Selection::workspace`], for a process in this sandbox.
    pub fn workspace_in(
        sandbox: Option<&Sandbox>,
        directory: &Path,
        results: &[String],
    ) -> io::Result<Self> {
        let mut selection = Self::new(directory, true)?;
        let base = directory.canonicalize()?;
        let results = results.iter().map(|path| relative(Path::new(path)));
        let results = results.collect::<io::Result<Vec<_>>>()?;
        let is_sandbox = sandbox.is_some_and(|it| it.directory == base);
        let rules = Rules::at(&base, sandbox)?;
        if let Some(repository) = &rules.repository {
            selection.checkout.commit.clone_from(&repository.commit);
            selection.checkout.add(repository);
        }
        let (mut pending, mut old_results) = (vec![(PathBuf::new(), rules)], Vec::new());
        while let Some((parent, rules)) = pending.pop() {
            let unlisted = |error| cannot("list", &parent, error);
            for name in selection.root.list(&parent).map_err(unlisted)? {
                let path = parent.join(name.map_err(unlisted)?);
                let (entry, whole) = (selection.entry(&path)?, base.join(&path));
                let is_directory = entry.as_ref().is_some_and(|it| it.kind == Kind::Directory);
                let verdict = rules.judge(&whole, is_directory);
                let is_sent = verdict != Verdict::Ignored && !(is_sandbox && is_reserved(&path));
                let Some(entry) = entry.filter(|it| is_sent && !it.is_index_link()) else {
                    selection.ignored.push(path);
                    continue;
                };
                if is_directory {
                    let (inner, nested) = rules.enter(&whole)?;
                    if let Some(repository) = nested {
                        selection.checkout.add(&repository);
                    }
                    pending.push((path.clone(), inner));
                }
                selection.index.insert(&path, entry.for_workspace(), None)?;
                if verdict == Verdict::Sent && results.contains(&path) {
                    old_results.push(path);
                }
            }
        }
        old_results.sort();
        for path in old_results {
            selection.remove_old_result(path)?;
        }
        let ignored = &mut selection.ignored;
        ignored.sort_by_cached_key(|path| (path.iter().count(), path.clone()));
        let exists = |path: &Path| base.join(path).exists();
        check(&selection.index, "add it to .caprockignore", &exists)?;
        Ok(selection)
    }

    /// A file that the job also writes may be an old download, which would pass for a new result,
    /// or an input, which the new result would replace. Only its owner knows which.
    fn remove_old_result(&mut self, result: PathBuf) -> io::Result<()> {
        let entries = &mut self.index.entries;
        let below = entries.range(result.clone()..);
        let mut below = below.take_while(|(path, _)| path.starts_with(&result));
        if below.any(|(_, (entry, _))| entry.kind != Kind::Directory) {
            let (path, line) = (quoted(&result), line_for(&result));
            return Err(invalid(format!(
                "{path} is a result of the job, and exists already: add the line {line} to \
                 .caprockignore to leave it out, or !{line} to send it"
            )));
        }
        entries.retain(|path, _| !path.starts_with(&result));
        self.ignored.push(result);
        Ok(())
    }
}

/// Returns the line of an ignore file that names a path, as a user would write it.
fn line_for(path: &Path) -> String {
    match path
        .to_str()
        .filter(|it| !it.contains(['[', '\\']) && !it.ends_with(' '))
    {
        Some(plain) => format!("/{plain}"),
        None => pattern_for(path),
    }
}

/// `remedy` says how the user leaves out a file, and `exists` whether the user has one at a path.
pub fn check<T>(index: &Index<T>, remedy: &str, exists: &dyn Fn(&Path) -> bool) -> io::Result<()> {
    if let Some(path) = index.entries.keys().find(|path| is_reserved(path)) {
        let path = quoted(path);
        return Err(invalid(format!(
            "the agent needs the name {path} in each sandbox: rename it, or {remedy}"
        )));
    }
    check_links(index, remedy, exists)
}

/// Returns whether a path is that of a task's log, a rotated one, or a mark of the agent.
pub fn is_reserved(path: &Path) -> bool {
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

/// Refuses a link that leaves the workspace, or whose destination stays behind.
fn check_links<T>(
    index: &Index<T>,
    remedy: &str,
    exists: &dyn Fn(&Path) -> bool,
) -> io::Result<()> {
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
        let Kind::Link { target } = &entry.kind else {
            continue;
        };
        let problem = match resolve(path, &mut lookup)? {
            Destination::Outside(_) => "which an agent would look up outside the workspace: \
                 replace it with a copy or a relative link inside the workspace"
                .to_owned(),
            Destination::Inside(end)
                if !is_root(&end) && !index.entries.contains_key(&end) && exists(path) =>
            {
                let is_absent = |it: &&Path| !is_root(it) && !index.entries.contains_key(*it);
                let line = line_for(end.ancestors().take_while(is_absent).last().unwrap_or(&end));
                format!(
                    "which is ignored: add the line !{line} to .caprockignore to send its \
                     destination"
                )
            }
            _ => continue,
        };
        let (path, target) = (quoted(path), quoted(target));
        return Err(invalid(format!(
            "the link {path} points to {target}, {problem}, or {remedy}"
        )));
    }
    Ok(())
}
