//! Lets a task submit its own directory.
//!
//! A sandbox has no repository that could say which files are tracked, and it has files of the
//! agent. So the agent gives each task patterns that override every ignore file: they leave out
//! what it has added, and keep the files of the workspace.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::patterns::Patterns;
pub use crate::patterns::pattern_for;
use crate::rules::{Rules, Verdict};
use crate::unpack::Unpacked;

/// Holds the patterns, which are relative to the sandbox.
pub const VARIABLE: &str = "CAPROCK_SANDBOX_IGNORE";
pub const SEPARATOR: &str = ":";
/// Linux accepts 128 kB in one variable.
const KEPT_BYTES_MAX: usize = 32 << 10;

/// The sandbox of the task in which this process runs.
#[derive(Clone, Debug)]
pub struct Sandbox {
    /// The canonical path.
    pub directory: PathBuf,
    /// The value of [`VARIABLE`].
    pub patterns: String,
}

impl Sandbox {
    pub fn current() -> Option<Self> {
        let directory = PathBuf::from(std::env::var_os("MESOS_SANDBOX")?);
        Some(Self {
            patterns: std::env::var(VARIABLE).ok()?,
            directory: directory.canonicalize().ok()?,
        })
    }

    pub(crate) fn patterns(&self) -> Patterns {
        let lines = self.patterns.split(SEPARATOR).map(str::as_bytes);
        Patterns::new(lines, &self.directory, false)
    }
}

/// Returns the patterns that keep the entries of an unpacked workspace which its own ignore files
/// name. If that takes too many, or an ignore file is unreadable, they keep everything.
pub fn patterns_that_keep(directory: &Path, entries: &[Unpacked]) -> Vec<String> {
    let is_short =
        |all: &Vec<String>| all.iter().map(|it| it.len() + 1).sum::<usize>() <= KEPT_BYTES_MAX;
    let exact = exact_patterns(directory, entries).ok().filter(is_short);
    exact.unwrap_or_else(|| vec!["!*".to_owned()])
}

fn exact_patterns(directory: &Path, entries: &[Unpacked]) -> io::Result<Vec<String>> {
    let is_ignore_file = |it: &Unpacked| it.path.as_os_str().as_bytes().ends_with(b"ignore");
    let mut patterns = Vec::new();
    if !entries.iter().any(is_ignore_file) {
        return Ok(patterns);
    }
    let mut top = Rules::default();
    top.read(directory)?;
    // The rules of each directory above the current entry. An ignored one has none.
    let mut levels = vec![Some(top)];
    for Unpacked { path, is_directory } in entries {
        levels.truncate(path.iter().count());
        let whole = directory.join(path);
        let rules = levels.last().and_then(Option::as_ref);
        let rules = rules.filter(|it| it.judge(&whole, *is_directory) != Verdict::Ignored);
        if rules.is_none() {
            let pattern = pattern_for(path);
            patterns.push(format!("!{pattern}"));
            patterns.extend(is_directory.then(|| format!("{pattern}/*")));
        }
        if *is_directory {
            let mut inner = rules.cloned();
            inner.iter_mut().try_for_each(|it| it.read(&whole))?;
            levels.push(inner);
        }
    }
    Ok(patterns)
}
