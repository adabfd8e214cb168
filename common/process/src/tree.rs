//! Removes, measures and changes the owner of directory trees that tasks have written.
//!
//! Such a tree may contain links and mounts that lead to other data, and may be deeper than any
//! path or limit of open files allows. No function here follows a link or enters a mount, and each
//! continues after a failure and reports what it left out.

mod node;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, Gid, Uid, chownat, unlinkat};

use node::Node;
use walk::{Step, walk};

/// Part of a tree was left out.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause} (entries left out: {count})", path.display())]
pub struct Incomplete {
    /// The first entry that failed or, if none did, the first mount point.
    pub path: PathBuf,
    pub cause: Cause,
    pub count: usize,
}

/// Why an entry was left out.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error("it is a mount point; unmount it")]
    Mount,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Incomplete {
    fn at(path: &Path, cause: impl Into<Cause>) -> Self {
        Self {
            path: path.to_path_buf(),
            cause: cause.into(),
            count: 1,
        }
    }

    /// Returns whether all entries that were left out are mount points.
    pub fn has_only_mounts(&self) -> bool {
        matches!(self.cause, Cause::Mount)
    }
}

impl From<Incomplete> for io::Error {
    fn from(incomplete: Incomplete) -> Self {
        let kind = match &incomplete.cause {
            Cause::Mount => io::ErrorKind::ResourceBusy,
            Cause::Io(error) => error.kind(),
        };
        Self::new(kind, incomplete)
    }
}

/// Removes a file, a link or a tree, if it exists. Mount points and their parents stay.
pub fn remove(path: &Path) -> Result<(), Incomplete> {
    let base = path.parent().filter(|base| !base.as_os_str().is_empty());
    match (base, path.file_name()) {
        (base, Some(name)) => remove_below(base.unwrap_or(Path::new(".")), Path::new(name)),
        (_, None) => Err(invalid(path)),
    }
}

/// Works like [`remove`] for a relative path whose directories a task could have replaced. Links
/// and mounts are followed only in `base`.
pub fn remove_below(base: &Path, relative: &Path) -> Result<(), Incomplete> {
    let Some(mut node) = open(base)? else {
        return Ok(());
    };
    let mut path = base.to_path_buf();
    let mut parts = relative.components().peekable();
    while let Some(Component::Normal(name)) = parts.next() {
        path.push(name);
        let found = node.child(name);
        let Some(child) = found.map_err(|cause| Incomplete::at(&path, cause))? else {
            return Ok(());
        };
        if parts.peek().is_some() {
            node = child;
            continue;
        }
        if child.is_dir() {
            remove_contents(&path, &child)?;
        }
        return unlink(&node, name, child.is_dir()).map_err(|error| Incomplete::at(&path, error));
    }
    Err(invalid(&base.join(relative)))
}

/// Removes the contents of a directory, which may itself be a mount point.
pub fn empty(dir: &Path) -> Result<(), Incomplete> {
    open(dir)?.map_or(Ok(()), |root| remove_contents(dir, &root))
}

fn remove_contents(path: &Path, root: &Node) -> Result<(), Incomplete> {
    walk(path, root, |step| match step {
        Step::Enter(dir) => dir.make_writable(),
        Step::File { parent, name, .. } => unlink(parent, name, false),
        Step::Leave { parent, name } => unlink(parent, name, true),
    })
}

fn unlink(parent: &Node, name: &std::ffi::OsStr, is_dir: bool) -> io::Result<()> {
    let flags = match is_dir {
        true => AtFlags::REMOVEDIR,
        false => AtFlags::empty(),
    };
    match unlinkat(parent, name, flags) {
        Ok(()) | Err(rustix::io::Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Changes the owner of a directory and its contents. A file keeps its owner if it also has a hard
/// link outside the tree. The directory itself changes last, and only if all else has succeeded.
pub fn change_owner(dir: &Path, uid: u32, gid: u32) -> Result<(), Incomplete> {
    let root = Node::open(dir).map_err(|error| Incomplete::at(dir, error))?;
    let (uid, gid) = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
    let change =
        |node: &Node| -> io::Result<()> { Ok(chownat(node, "", uid, gid, AtFlags::EMPTY_PATH)?) };
    // Renaming a link during the walk sets the file's change time, and renaming its directory
    // leaves the entry the same, so no link counts twice.
    let mut links = BTreeMap::<_, BTreeSet<_>>::new();
    without_mounts(walk(dir, &root, |step| match step {
        Step::File { parent, name, node } if node.has_other_names() => {
            let file = (node.file_id(), node.changed_at());
            let found = links.entry(file).or_default();
            found.insert((parent.file_id(), name.to_owned()));
            match found.len() as u64 == node.links() {
                true => change(node),
                false => Ok(()),
            }
        }
        Step::Enter(node) if node.file_id() == root.file_id() => Ok(()),
        Step::Enter(node) | Step::File { node, .. } => change(node),
        Step::Leave { .. } => Ok(()),
    }))?;
    change(&root).map_err(|error| Incomplete::at(dir, error))
}

/// The disk space that several trees use together.
#[derive(Debug, Default)]
pub struct Usage {
    /// The allocated bytes. A file with several names counts once.
    pub bytes: u64,
    /// The number of files and directories.
    pub inodes: u64,
    counted: BTreeSet<(u64, u64)>,
}

impl Usage {
    /// Adds a directory, if it exists. After an error, the readable part is counted.
    pub fn add(&mut self, dir: &Path) -> Result<(), Incomplete> {
        let root = open(dir)?.filter(|root| self.counted.insert(root.file_id()));
        let Some(root) = root else {
            return Ok(());
        };
        without_mounts(walk(dir, &root, |step| {
            match step {
                Step::File { node, .. }
                    if node.has_other_names() && !self.counted.insert(node.file_id()) => {}
                Step::Enter(node) | Step::File { node, .. } => {
                    self.bytes += node.allocated_bytes();
                    self.inodes += 1;
                }
                Step::Leave { .. } => {}
            }
            Ok(())
        }))
    }
}

fn open(dir: &Path) -> Result<Option<Node>, Incomplete> {
    match Node::open(dir) {
        Ok(node) => Ok(Some(node)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Incomplete::at(dir, error)),
    }
}

/// Mounts are not part of the tree, so only a removal fails because of them.
fn without_mounts(result: Result<(), Incomplete>) -> Result<(), Incomplete> {
    match result {
        Err(incomplete) if incomplete.has_only_mounts() => Ok(()),
        other => other,
    }
}

fn invalid(path: &Path) -> Incomplete {
    Incomplete::at(path, io::Error::from(io::ErrorKind::InvalidInput))
}

#[cfg(test)]
mod tests;
