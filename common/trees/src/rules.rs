//! Decides which paths of a directory belong to a workspace.
//!
//! The nearest `.caprockignore` that matches a path decides. Otherwise it is sent if Git tracks it
//! or does not ignore it. Outside a repository, only `.gitignore` files take the place of Git.

use std::io;
use std::path::Path;
use std::rc::Rc;

use crate::git::Repository;
use crate::patterns::Patterns;
use crate::sandbox::Sandbox;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Ignored,
    Sent,
    /// A line with `!` in a `.caprockignore` names the path.
    Requested,
}

/// The rules in one directory. Each list of patterns is in rising precedence.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    of_git: Vec<Rc<Patterns>>,
    of_caprock: Vec<Rc<Patterns>>,
    of_sandbox: Option<Rc<Patterns>>,
    /// Git ignores this directory, which is entered only for the files that it tracks.
    is_ignored: bool,
    pub repository: Option<Rc<Repository>>,
}

impl Rules {
    /// Returns the rules in a canonical directory, with those that it inherits from the repository
    /// or the sandbox around it.
    ///
    /// A directory that the repository ignores, such as a build's output, is no part of it.
    pub fn at(directory: &Path, sandbox: Option<&Sandbox>) -> io::Result<Self> {
        let ancestors: Vec<&Path> = directory.ancestors().collect();
        let sandbox = sandbox.filter(|it| directory.starts_with(&it.directory));
        let is_top =
            |path: &&Path| has_git(path) || sandbox.is_some_and(|it| it.directory == *path);
        let top = ancestors.iter().position(is_top).unwrap_or(0);
        let mut rules = Self {
            of_sandbox: sandbox.map(|it| Rc::new(it.patterns())),
            ..Self::default()
        };
        if has_git(ancestors[top]) {
            rules.start(ancestors[top], Repository::open(ancestors[top], directory)?)?;
        }
        for [child, parent] in ancestors[..=top].array_windows().rev() {
            rules.read(parent)?;
            if verdict(&rules.of_git, child, true) == Some(true) {
                (rules.of_git, rules.repository) = (Vec::new(), None);
                rules.of_caprock.clear();
                break;
            }
            // The user has named this directory, whatever a `.caprockignore` above it says.
            if verdict(&rules.of_caprock, child, true) == Some(true) {
                rules.of_caprock.clear();
            }
        }
        rules.read(directory)?;
        Ok(rules)
    }

    /// Returns the rules in a subdirectory. Git's patterns do not reach into another repository,
    /// which is returned too.
    pub fn enter(&self, directory: &Path) -> io::Result<(Self, Option<Rc<Repository>>)> {
        let mut rules = self.clone();
        rules.is_ignored =
            self.judge(directory, true) != Verdict::Requested && self.git_ignores(directory, true);
        let mut nested = None;
        if has_git(directory) {
            let repository = Repository::open(directory, directory)?;
            if repository.obstacle.is_none() {
                rules.start(directory, repository)?;
                nested.clone_from(&rules.repository);
            } else {
                rules.add_ignore_files(directory, &repository)?;
                nested = Some(Rc::new(repository));
            }
        }
        rules.read(directory)?;
        Ok((rules, nested))
    }

    fn start(&mut self, top: &Path, repository: Repository) -> io::Result<()> {
        self.of_git.clear();
        self.is_ignored = false;
        self.add_ignore_files(top, &repository)?;
        self.repository = Some(Rc::new(repository));
        Ok(())
    }

    fn add_ignore_files(&mut self, top: &Path, repository: &Repository) -> io::Result<()> {
        for file in &repository.ignore_files {
            let patterns = Patterns::read(file, top, repository.ignores_case)?;
            self.of_git.extend(patterns.map(Rc::new));
        }
        Ok(())
    }

    /// Adds the ignore files of a directory.
    pub fn read(&mut self, directory: &Path) -> io::Result<()> {
        let ignores_case = self.repository.as_ref().is_some_and(|it| it.ignores_case);
        let read = |file: &Path| Patterns::read(file, directory, ignores_case);
        let own = read(&directory.join(".caprockignore"))?;
        self.of_caprock.extend(own.map(Rc::new));
        let file = directory.join(".gitignore");
        // Git does not follow such a link.
        if self.repository.is_none() || !file.is_symlink() {
            self.of_git.extend(read(&file)?.map(Rc::new));
        }
        Ok(())
    }

    pub fn judge(&self, path: &Path, is_directory: bool) -> Verdict {
        let is_tracked = || (self.repository.iter()).any(|it| it.tracks(path, is_directory));
        let of_sandbox = verdict(self.of_sandbox.as_slice(), path, is_directory);
        match of_sandbox.or_else(|| verdict(&self.of_caprock, path, is_directory)) {
            _ if path.ends_with(".git") => Verdict::Ignored,
            Some(false) => Verdict::Requested,
            None if is_tracked() || !self.git_ignores(path, is_directory) => Verdict::Sent,
            _ => Verdict::Ignored,
        }
    }

    fn git_ignores(&self, path: &Path, is_directory: bool) -> bool {
        self.is_ignored || verdict(&self.of_git, path, is_directory) == Some(true)
    }
}

fn has_git(directory: &Path) -> bool {
    directory.join(".git").exists()
}

fn verdict(files: &[Rc<Patterns>], path: &Path, is_directory: bool) -> Option<bool> {
    let mut files = files.iter().rev();
    files.find_map(|it| it.ignores(path, is_directory))
}
