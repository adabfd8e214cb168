//! Asks Git what a repository tracks, which ignore files it has, and what is checked out.
//!
//! A repository may come from a stranger, so nothing that its configuration names is run: no hook,
//! file system monitor, filter or transport. That makes it safe to name the repository explicitly,
//! which Git allows for one of another owner, as in a container with a mounted checkout.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::entry::quoted;
use crate::patterns::folded;

/// In a hook, these would select parts of the hook's repository.
const LOCAL_VARIABLES: [&str; 5] = [
    "GIT_INDEX_FILE",
    "GIT_COMMON_DIR",
    "GIT_OBJECT_DIRECTORY",
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_CONFIG",
];

/// What Git knows about one directory of a repository.
#[derive(Debug, Default)]
pub struct Repository {
    directory: PathBuf,
    /// The tracked paths below it. A directory that has some ends with a slash.
    tracked: BTreeSet<Vec<u8>>,
    /// The ignore files beside those in the directories, in rising precedence.
    pub ignore_files: Vec<PathBuf>,
    pub ignores_case: bool,
    /// `None` before the first commit.
    pub commit: Option<String>,
    /// Whether `git status` lists anything in the directory.
    pub is_dirty: bool,
    /// Why Git could not be asked. Only the usual ignore files are known then.
    pub obstacle: Option<String>,
}

impl Repository {
    /// `top` has the `.git`, and `directory` is in it. Both are canonical.
    pub fn open(top: &Path, directory: &Path) -> io::Result<Self> {
        let git = Git { top, directory };
        let exclude = match git.run(&[], &["rev-parse", "--git-path", "info/exclude"]) {
            Ok(output) if output.status.success() => directory.join(line_of(output)),
            Ok(output) => return Ok(Self::unknown(top, message_of(&output))),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self::unknown(top, "git is not installed".to_owned()));
            }
            Err(error) => return Err(git.failed(&error.to_string())),
        };
        let of_user = git.find(&["config", "--path", "core.excludesFile"])?;
        let of_user = of_user.map(|it| top.join(it)).or_else(default_ignore_file);
        let ignores_case = git.find(&["config", "--bool", "core.ignoreCase"])?;
        let ignores_case = ignores_case.is_some_and(|it| it == "true");
        let commit = git.find(&["rev-parse", "--verify", "--quiet", "HEAD"])?;
        Ok(Self {
            directory: directory.to_owned(),
            tracked: git.tracked(ignores_case)?,
            ignore_files: of_user.into_iter().chain([exclude]).collect(),
            ignores_case,
            commit: commit.map(|it| it.to_string_lossy().into_owned()),
            is_dirty: git.is_dirty()?,
            obstacle: None,
        })
    }

    fn unknown(top: &Path, obstacle: String) -> Self {
        let of_user = default_ignore_file().into_iter();
        Self {
            ignore_files: of_user.chain([top.join(".git/info/exclude")]).collect(),
            obstacle: Some(obstacle),
            ..Self::default()
        }
    }

    /// Returns whether Git tracks a file, a submodule, or anything in a directory.
    pub fn tracks(&self, path: &Path, is_directory: bool) -> bool {
        let Ok(below) = path.strip_prefix(&self.directory) else {
            return false;
        };
        let below = folded(below.as_os_str().as_bytes(), self.ignores_case);
        self.tracked.contains(&below)
            || (is_directory && self.tracked.contains(&[&below[..], b"/"].concat()))
    }
}

fn default_ignore_file() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty());
    let in_home = || variable("HOME").map(|home| Path::new(&home).join(".config"));
    let directory = variable("XDG_CONFIG_HOME").map(PathBuf::from);
    Some(directory.or_else(in_home)?.join("git/ignore"))
}

struct Git<'a> {
    top: &'a Path,
    directory: &'a Path,
}

impl Git<'_> {
    fn run(&self, settings: &[String], arguments: &[&str]) -> io::Result<Output> {
        let mut command = Command::new("git");
        command.arg("-C").arg(self.directory);
        command.args(["-c", "core.fsmonitor=", "-c", "core.hooksPath=/dev/null"]);
        command.args(settings.iter().flat_map(|it| ["-c", it]));
        command.env("GIT_DIR", self.top.join(".git"));
        command.env("GIT_WORK_TREE", self.top);
        // The index stays as it is, and a partial clone fetches nothing.
        command.envs([("GIT_OPTIONAL_LOCKS", "0"), ("GIT_ALLOW_PROTOCOL", "")]);
        for name in LOCAL_VARIABLES {
            command.env_remove(name);
        }
        command.args(arguments).output()
    }

    /// Returns the output of a command that exits with 1 if there is nothing to print.
    fn find(&self, arguments: &[&str]) -> io::Result<Option<OsString>> {
        let output = self.run(&[], arguments)?;
        match output.status.code() {
            Some(0) => Ok(Some(line_of(output))),
            Some(1) => Ok(None),
            _ => Err(self.failed(&message_of(&output))),
        }
    }

    /// Returns the entries that a command prints with `-z`.
    fn list(&self, arguments: &[&str]) -> io::Result<Vec<Vec<u8>>> {
        let output = self.run(&[], arguments)?;
        if !output.status.success() {
            return Err(self.failed(&message_of(&output)));
        }
        let entries = output.stdout.split(|byte| *byte == 0);
        Ok(entries.filter(|it| !it.is_empty()).map(Vec::from).collect())
    }

    fn tracked(&self, ignores_case: bool) -> io::Result<BTreeSet<Vec<u8>>> {
        let mut tracked = BTreeSet::new();
        for path in self.list(&["ls-files", "-z"])? {
            let path = folded(&path, ignores_case);
            for end in (0..path.len()).rev().filter(|at| path[*at] == b'/') {
                if !tracked.insert(path[..=end].to_vec()) {
                    break;
                }
            }
            tracked.insert(path);
        }
        Ok(tracked)
    }

    /// In doubt, there are changes: without its filter, a file whose time has changed may differ.
    fn is_dirty(&self) -> io::Result<bool> {
        let mut without_filters = Vec::new();
        for key in self.list(&["config", "-z", "--name-only", "--list"])? {
            if !key.starts_with(b"filter.") {
                continue;
            }
            match String::from_utf8(key) {
                Ok(key) if !key.contains('=') => without_filters.push(key + "="),
                // No argument can override such a key.
                _ => return Ok(true),
            }
        }
        // A submodule has its own configuration, so it is asked separately.
        let status = "status --porcelain --untracked-files=normal --ignore-submodules=dirty \
                      --no-renames -- .";
        let output = self.run(&without_filters, &Vec::from_iter(status.split(' ')))?;
        Ok(!output.status.success() || !output.stdout.is_empty())
    }

    fn failed(&self, cause: &str) -> io::Error {
        let top = quoted(self.top);
        io::Error::other(format!(
            "Git cannot list the files of {top} ({cause}): repair the repository, so that 'git \
             status' works"
        ))
    }
}

fn line_of(output: Output) -> OsString {
    let mut line = output.stdout;
    line.pop_if(|last| *last == b'\n');
    OsString::from_vec(line)
}

fn message_of(output: &Output) -> String {
    let message = OsStr::from_bytes(output.stderr.trim_ascii());
    message.to_string_lossy().replace('\n', "; ")
}
