//! The ignore files that apply to a directory of a workspace.
//!
//! Patterns are those of Git. The nearest `.caprockignore` that matches a path decides, and
//! otherwise the nearest `.gitignore`, and last the repository's `.git/info/exclude`.

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::entry::{cannot, invalid, quoted};

/// In order of precedence.
const FILES: [&str; 2] = [".caprockignore", ".gitignore"];

/// For each of [`FILES`], the patterns of each directory that has one, from the outermost.
#[derive(Clone, Debug, Default)]
pub struct Rules([Vec<Rc<(PathBuf, Gitignore)>>; 2]);

impl Rules {
    /// Returns the rules that a canonical path inherits from the Git repository around it.
    ///
    /// A directory that the repository ignores, such as a build's output, is no part of it.
    pub fn above(directory: &Path) -> io::Result<Self> {
        let ancestors: Vec<&Path> = directory.ancestors().collect();
        let top = ancestors.iter().position(|it| it.join(".git").exists());
        let mut rules = Self::default();
        if let Some(repository) = top.map(|top| ancestors[top]) {
            let path = repository.join(".git/info/exclude");
            if path.is_file() {
                rules.0[1].push(Rc::new((repository.to_owned(), read(&path)?)));
            }
        }
        for [child, parent] in ancestors[..=top.unwrap_or(0)].array_windows().rev() {
            rules = rules.enter(parent)?;
            if rules.ignores(child, true) {
                return Ok(Self::default());
            }
        }
        Ok(rules)
    }

    /// Adds the ignore files of a directory.
    pub fn enter(mut self, directory: &Path) -> io::Result<Self> {
        for (name, levels) in FILES.iter().zip(&mut self.0) {
            let path = directory.join(name);
            if path.is_file() {
                levels.push(Rc::new((directory.to_owned(), read(&path)?)));
            }
        }
        Ok(self)
    }

    pub fn ignores(&self, path: &Path, is_directory: bool) -> bool {
        let mut levels = self.0.iter().flat_map(|levels| levels.iter().rev());
        let verdict = levels.find_map(|level| {
            let (directory, patterns) = &**level;
            let found = patterns.matched(path.strip_prefix(directory).ok()?, is_directory);
            (!found.is_none()).then(|| found.is_ignore())
        });
        verdict.unwrap_or(false)
    }
}

fn read(path: &Path) -> io::Result<Gitignore> {
    let bytes = std::fs::read(path).map_err(|error| cannot("read", path, error))?;
    // PowerShell writes UTF-16, in which no pattern would match.
    if bytes.contains(&0) {
        let path = quoted(path);
        return Err(invalid(format!("{path} is not UTF-8: save it as UTF-8")));
    }
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    // Otherwise a carriage return may be part of a name, as in the usual pattern for macOS' icons.
    if !text.contains('\n') {
        text = text.replace('\r', "\n");
    }
    let mut builder = GitignoreBuilder::new(".");
    for line in text.trim_start_matches('\u{feff}').lines() {
        // In Git, too, a malformed pattern matches nothing.
        builder.add_line(None, &with_literal_braces(line)).ok();
    }
    let patterns = builder.build();
    patterns.map_err(|error| invalid(format!("cannot use {}: {error}", quoted(path))))
}

/// Escapes braces, which are alternatives for the library but ordinary characters for Git.
fn with_literal_braces(pattern: &str) -> String {
    let mut result = String::new();
    let mut is_escaped = false;
    for character in pattern.chars() {
        if matches!(character, '{' | '}') && !is_escaped {
            result.push('\\');
        }
        is_escaped = character == '\\' && !is_escaped;
        result.push(character);
    }
    result
}
