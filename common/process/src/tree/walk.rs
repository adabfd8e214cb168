//! A depth-first walk that uses neither recursion nor paths, and a constant number of descriptors.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::node::Node;
use super::{Cause, Incomplete};

/// The number of directory levels that an error names.
const SHOWN_DEPTH: usize = 32;

/// One step of a walk.
#[derive(Debug, Clone, Copy)]
pub enum Step<'a> {
    /// A directory, including the root, before its contents.
    Enter(&'a Node),
    /// Anything but a directory.
    File {
        parent: &'a Node,
        name: &'a OsStr,
        node: &'a Node,
    },
    /// A directory below the root, after its contents. It is omitted if any of them were left out.
    Leave { parent: &'a Node, name: &'a OsStr },
}

/// A directory between the root and the current one.
struct Level {
    name: OsString,
    file_id: (u64, u64),
    /// The subdirectories that have not been visited yet.
    pending: Vec<OsString>,
    /// How many entries had been left out when the directory was entered.
    left_out_before: usize,
}

struct Walk<'a, V> {
    path: &'a Path,
    root: &'a Node,
    visit: V,
    levels: Vec<Level>,
    incomplete: Option<Incomplete>,
}

/// Visits everything that is below a directory and on the same mount. `path` is for messages.
pub fn walk(
    path: &Path,
    root: &Node,
    visit: impl FnMut(Step<'_>) -> io::Result<()>,
) -> Result<(), Incomplete> {
    let mut walk = Walk {
        path,
        root,
        visit,
        levels: Vec::new(),
        incomplete: None,
    };
    if let Err(error) = walk.run() {
        walk.leave_out(OsStr::new(""), error.into());
    }
    walk.incomplete.map_or(Ok(()), Err)
}

impl<V: FnMut(Step<'_>) -> io::Result<()>> Walk<'_, V> {
    fn run(&mut self) -> io::Result<()> {
        let mut current = self.root.try_clone()?;
        self.enter(&current, OsString::new());
        while let Some(level) = self.levels.last_mut() {
            match level.pending.pop() {
                Some(name) => match current.child(&name) {
                    Ok(Some(child)) if child.is_dir() => {
                        self.enter(&child, name);
                        // A directory that cannot be searched has no usable `..`.
                        if self.levels.last().is_some_and(|it| it.pending.is_empty()) {
                            self.leave(&current);
                        } else {
                            current = child;
                        }
                    }
                    Ok(Some(child)) => self.file(&current, &name, &child),
                    Ok(None) => {}
                    Err(cause) => self.leave_out(&name, cause),
                },
                None if self.levels.len() == 1 => break,
                None => current = self.ascend(&current)?,
            }
        }
        Ok(())
    }

    /// Visits a directory and its files, and notes its subdirectories.
    fn enter(&mut self, dir: &Node, name: OsString) {
        self.levels.push(Level {
            name,
            file_id: dir.file_id(),
            pending: Vec::new(),
            left_out_before: self.left_out(),
        });
        match (self.visit)(Step::Enter(dir)).and_then(|()| self.read(dir)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                self.leave_out(OsStr::new(""), error.into());
            }
            _ => {}
        }
    }

    fn read(&mut self, dir: &Node) -> io::Result<()> {
        for entry in dir.entries()? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }
            match (dir.child(name), self.levels.last_mut()) {
                (Ok(Some(child)), Some(level)) if child.is_dir() => level.pending.push(name.into()),
                (Ok(Some(child)), _) => self.file(dir, name, &child),
                (Ok(None), _) => {}
                (Err(cause), _) => self.leave_out(name, cause),
            }
        }
        Ok(())
    }

    fn file(&mut self, parent: &Node, name: &OsStr, node: &Node) {
        if let Err(error) = (self.visit)(Step::File { parent, name, node }) {
            self.leave_out(name, error.into());
        }
    }

    fn leave(&mut self, parent: &Node) {
        let Some(level) = self.levels.pop() else {
            return;
        };
        let name = &level.name;
        if level.left_out_before == self.left_out()
            && let Err(error) = (self.visit)(Step::Leave { parent, name })
        {
            self.leave_out(name, error.into());
        }
    }

    /// Leaves a directory below the root, and returns the directory in which the walk continues.
    fn ascend(&mut self, current: &Node) -> io::Result<Node> {
        let expected = self.levels[self.levels.len() - 2].file_id;
        if let Ok(Some(parent)) = current.child(OsStr::new(".."))
            && parent.file_id() == expected
        {
            self.leave(&parent);
            return Ok(parent);
        }
        // The directory was moved or deleted, so `..` may be outside the tree. Descend from the
        // root as far as the earlier directories are still in place.
        self.levels.pop();
        let mut node = self.root.try_clone()?;
        for depth in 1..self.levels.len() {
            let level = &self.levels[depth];
            match node.child(&level.name) {
                Ok(Some(child)) if child.file_id() == level.file_id => node = child,
                _ => {
                    self.levels.truncate(depth);
                    break;
                }
            }
        }
        Ok(node)
    }

    fn left_out(&self) -> usize {
        self.incomplete.as_ref().map_or(0, |known| known.count)
    }

    fn leave_out(&mut self, name: &OsStr, cause: Cause) {
        let count = self.left_out() + 1;
        match &mut self.incomplete {
            // A failure is more important than a mount point.
            Some(known) if !known.has_only_mounts() || matches!(cause, Cause::Mount) => {
                known.count = count;
            }
            _ => {
                let names = self.levels.iter().map(|level| level.name.as_os_str());
                let gap = (self.levels.len() > SHOWN_DEPTH).then_some(OsStr::new("..."));
                let names = names.take(SHOWN_DEPTH).chain(gap).chain([name]);
                let mut path = self.path.to_path_buf();
                path.extend(names.filter(|name| !name.is_empty()));
                self.incomplete = Some(Incomplete { path, cause, count });
            }
        }
    }
}
