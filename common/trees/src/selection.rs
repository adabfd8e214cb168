//! Chooses the files of a workspace or a result, without reading their content.

use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};

use crate::entry::{END, Entry, Index, Kind, cannot, is_root, joined, padded, relative};
use crate::links::{self, Destination};
use crate::root::Root;
use crate::rules::Rules;
use crate::workspace;

/// The files that [`crate::pack`] writes. Sockets, FIFOs and devices are never among them, and each
/// hard link is a file of its own.
#[derive(Debug)]
pub struct Selection {
    pub(crate) root: Root,
    /// With the path on the disk, where that is not the path in the tree.
    pub(crate) index: Index<Option<PathBuf>>,
    pub(crate) is_workspace: bool,
    pub(crate) tail: u64,
    ignored: Vec<PathBuf>,
    missing: Vec<String>,
    /// The absolute paths by which links can name the root.
    aliases: Vec<PathBuf>,
}

impl Selection {
    fn new(root: &Path, is_workspace: bool) -> io::Result<Self> {
        Ok(Self {
            root: Root::open(root)?,
            index: Index::default(),
            is_workspace,
            tail: u64::MAX,
            ignored: Vec::new(),
            missing: Vec::new(),
            aliases: Vec::new(),
        })
    }

    /// Selects a directory without `.git`, the relative paths in `excluded`, and whatever
    /// `.gitignore` and `.caprockignore` name. A link that leaves the directory is an error.
    pub fn workspace(directory: &Path, excluded: &[String]) -> io::Result<Self> {
        let mut selection = Self::new(directory, true)?;
        let base = directory.canonicalize()?;
        let excluded = excluded.iter().map(|path| relative(Path::new(path)));
        let excluded = excluded.collect::<io::Result<Vec<_>>>()?;
        let mut pending = vec![(PathBuf::new(), Rules::above(&base)?)];
        while let Some((parent, rules)) = pending.pop() {
            let rules = rules.enter(&joined(&base, &parent))?;
            let unlisted = |error| cannot("list", &parent, error);
            for name in selection.root.list(&parent).map_err(unlisted)? {
                let path = parent.join(name.map_err(unlisted)?);
                let is_excluded = excluded.contains(&path);
                let entry = selection.entry(&path)?.filter(|entry| {
                    let is_directory = entry.kind == Kind::Directory;
                    let is_ignored = rules.ignores(&base.join(&path), is_directory);
                    !(is_ignored || is_excluded || path.ends_with(".git"))
                });
                match entry {
                    Some(entry) => {
                        if entry.kind == Kind::Directory {
                            pending.push((path.clone(), rules.clone()));
                        }
                        selection.index.insert(&path, entry.for_workspace(), None)?;
                    }
                    None => selection.ignored.push(path),
                }
            }
        }
        let ignored = &mut selection.ignored;
        ignored.sort_by_cached_key(|path| (path.iter().count(), path.clone()));
        workspace::check(&selection.index, "add it to .caprockignore")?;
        Ok(selection)
    }

    /// Selects relative paths with everything below them; `.` is the whole of `root`.
    ///
    /// Nothing outside `root` is ever read. A named path that leads through a link, such as
    /// `latest`, gets the content of its destination, because the link alone would be useless.
    /// If that destination is outside `root`, the path is missing. A link below a named path also
    /// gets its content, if it leads elsewhere in `root`. Other links stay links.
    pub fn paths(root: &Path, paths: &[String]) -> io::Result<Self> {
        Self::paths_with_aliases(root, &[], paths)
    }

    /// Works like [`Selection::paths`], for a root that absolute links name by one of `aliases`.
    pub fn paths_with_aliases(
        root: &Path,
        aliases: &[PathBuf],
        paths: &[String],
    ) -> io::Result<Self> {
        let mut selection = Self::new(root, false)?;
        selection.aliases = aliases.to_vec();
        let mut found = Vec::new();
        for text in paths {
            let path = relative(Path::new(text))?;
            match selection.destination(&path)? {
                Some((source, entry)) => found.push((path, source, entry)),
                None => selection.missing.push(text.clone()),
            }
        }
        found.sort_by(|a, b| a.0.cmp(&b.0));
        found.dedup_by(|later, earlier| later.0.starts_with(&earlier.0));
        for (path, source, entry) in found {
            selection.add_all(&path, &source, entry, &[])?;
        }
        Ok(selection)
    }

    fn entry(&mut self, path: &Path) -> io::Result<Option<Entry>> {
        let entry = self.root.entry(path);
        entry.map_err(|error| cannot("read", path, error))
    }

    fn destination(&mut self, path: &Path) -> io::Result<Option<(PathBuf, Entry)>> {
        let target_of = |path: &Path| match self.entry(path)?.map(|entry| entry.kind) {
            Some(Kind::Link { target }) => Ok(Some(self.without_alias(path, target))),
            _ => Ok(None),
        };
        let Destination::Inside(source) = links::resolve(path, target_of)? else {
            return Ok(None);
        };
        Ok(self.entry(&source)?.map(|entry| (source, entry)))
    }

    /// Makes the target of a link relative, if it begins with an alias of the root.
    fn without_alias(&self, link: &Path, target: PathBuf) -> PathBuf {
        let mut aliases = self.aliases.iter();
        let Some(rest) = aliases.find_map(|it| target.strip_prefix(it).ok()) else {
            return target;
        };
        let to_root: PathBuf = link.iter().skip(1).map(|_| "..").collect();
        to_root.join(rest)
    }

    /// Adds `source` and everything below it under the name `path`. `outer` has the sources whose
    /// links have led here.
    fn add_all(
        &mut self,
        path: &Path,
        source: &Path,
        entry: Entry,
        outer: &[&Path],
    ) -> io::Result<()> {
        let mut sources = outer.to_vec();
        sources.push(source);
        let mut followed = Vec::new();
        let mut pending = Vec::new();
        if entry.kind == Kind::Directory {
            pending.push(PathBuf::new());
        }
        let is_renamed = path != source;
        if !is_root(path) {
            let place = is_renamed.then(|| source.to_owned());
            self.index.insert(path, entry, place)?;
        }
        while let Some(below) = pending.pop() {
            let parent = joined(source, &below);
            let unlisted = |error| cannot("list", &parent, error);
            for name in self.root.list(&parent).map_err(unlisted)? {
                let child = below.join(name.map_err(unlisted)?);
                let on_disk = source.join(&child);
                let Some(entry) = self.entry(&on_disk)? else {
                    continue;
                };
                let in_tree = path.join(&child);
                if let Kind::Link { target } = &entry.kind
                    && let Some((destination, content)) = self.destination(&on_disk)?
                    // Such a link would dangle in every copy of the tree.
                    && (target.is_absolute() || !destination.starts_with(source))
                    // A directory cannot contain a copy of itself.
                    && !sources.iter().any(|it| it.starts_with(&destination))
                {
                    followed.push((in_tree, destination, content));
                    continue;
                }
                if entry.kind == Kind::Directory {
                    pending.push(child);
                }
                let place = is_renamed.then_some(on_disk);
                self.index.insert(&in_tree, entry, place)?;
            }
        }
        for (in_tree, destination, content) in followed {
            self.add_all(&in_tree, &destination, content, &sources)?;
        }
        Ok(())
    }

    /// Limits each file to its last `bytes`, as for a log.
    pub fn keep_last(&mut self, bytes: u64) {
        self.tail = bytes;
    }

    /// Returns the size of the tree in bytes, unless a file changes before it is packed.
    pub fn size(&self) -> u64 {
        let sizes = self.index.entries.iter().map(|(path, (entry, _))| {
            padded(entry.size().min(self.tail)).saturating_add(entry.header_size(path))
        });
        sizes.fold(END.len() as u64, u64::saturating_add)
    }

    fn sizes(&self) -> impl Iterator<Item = (&PathBuf, u64)> {
        let entries = self.index.entries.iter();
        let files = entries.filter(|(_, (entry, _))| entry.kind != Kind::Directory);
        files.map(|(path, (entry, _))| (path, entry.size().min(self.tail)))
    }

    /// Returns the number of files and links.
    pub fn files(&self) -> usize {
        self.sizes().count()
    }

    /// Returns whether there is not even a directory.
    pub fn is_empty(&self) -> bool {
        self.index.entries.is_empty()
    }

    /// Returns the largest files with their sizes, in descending order.
    pub fn largest(&self, count: usize) -> Vec<(PathBuf, u64)> {
        let mut files: Vec<_> = self.sizes().collect();
        files.sort_by_key(|(_, size)| Reverse(*size));
        let largest = files.into_iter().take(count);
        largest.map(|(path, size)| (path.clone(), size)).collect()
    }

    /// Returns what a workspace leaves out, with the top-level paths first.
    pub fn ignored(&self) -> &[PathBuf] {
        &self.ignored
    }

    /// Returns the arguments of [`Selection::paths`] that were not found.
    pub fn missing(&self) -> &[String] {
        &self.missing
    }

    pub fn has_directory(&self, path: &str) -> bool {
        let found = self.index.entries.get(Path::new(path));
        found.is_some_and(|(entry, _)| entry.kind == Kind::Directory)
    }

    pub fn contains(&self, path: &str) -> bool {
        self.index.entries.contains_key(Path::new(path))
    }
}
