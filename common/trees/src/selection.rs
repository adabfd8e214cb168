//! Chooses the files of a workspace or a result, without reading their content.

use std::io;
use std::path::{Path, PathBuf};

use crate::entry::{END, Entry, Index, Kind, cannot, is_root, joined, padded, relative};
use crate::links::{self, Destination};
use crate::root::Root;
use crate::workspace::Checkout;

/// The files that [`crate::pack`] writes. Sockets, FIFOs and devices are never among them, and each
/// hard link is a file of its own.
#[derive(Debug)]
pub struct Selection {
    pub(crate) root: Root,
    /// With the path on the disk, where that is not the path in the tree.
    pub(crate) index: Index<Option<PathBuf>>,
    pub(crate) is_workspace: bool,
    pub(crate) tail: u64,
    pub(crate) ignored: Vec<PathBuf>,
    pub(crate) checkout: Checkout,
    missing: Vec<String>,
    /// The links that were left out because their destinations are temporary, with those.
    lost: Vec<(PathBuf, PathBuf)>,
    surroundings: Surroundings,
}

/// What the absolute targets of links mean in a sandbox.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// The paths by which links can name the sandbox.
    pub aliases: Vec<PathBuf>,
    /// The directories that are deleted with the task. A relative one is a name at any depth.
    pub temporary: Vec<PathBuf>,
    /// The directories that outlive the task, even inside a temporary one.
    pub volumes: Vec<PathBuf>,
}

impl Surroundings {
    fn is_temporary(&self, path: &Path) -> bool {
        let has = |it: &PathBuf| path.starts_with(it) || path.iter().any(|name| name == it);
        self.temporary.iter().any(has) && !self.volumes.iter().any(|it| path.starts_with(it))
    }
}

impl Selection {
    pub(crate) fn new(root: &Path, is_workspace: bool) -> io::Result<Self> {
        Ok(Self {
            root: Root::open(root)?,
            index: Index::default(),
            is_workspace,
            tail: u64::MAX,
            ignored: Vec::new(),
            missing: Vec::new(),
            checkout: Checkout::default(),
            lost: Vec::new(),
            surroundings: Surroundings::default(),
        })
    }

    /// Selects relative paths with everything below them; `.` is the whole of `root`.
    ///
    /// Nothing outside `root` is ever read. A named path that leads through a link, such as
    /// `latest`, gets the content of its destination, because the link alone would be useless.
    /// If that destination is outside `root`, the path is missing. A link below a named path also
    /// gets its content, if it leads elsewhere in `root`. Other links stay links.
    pub fn paths(root: &Path, paths: &[String]) -> io::Result<Self> {
        Self::results(root, Surroundings::default(), paths)
    }

    /// Works like [`Selection::paths`], in a sandbox. A link to a temporary file is left out.
    pub fn results(root: &Path, surroundings: Surroundings, paths: &[String]) -> io::Result<Self> {
        let mut selection = Self::new(root, false)?;
        selection.surroundings = surroundings;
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

    pub(crate) fn entry(&mut self, path: &Path) -> io::Result<Option<Entry>> {
        let entry = self.root.entry(path);
        entry.map_err(|error| cannot("read", path, error))
    }

    fn resolve(&mut self, path: &Path) -> io::Result<Destination> {
        let target_of = |path: &Path| match self.entry(path)?.map(|entry| entry.kind) {
            Some(Kind::Link { target }) => Ok(Some(self.without_alias(path, target))),
            _ => Ok(None),
        };
        links::resolve(path, target_of)
    }

    fn destination(&mut self, path: &Path) -> io::Result<Option<(PathBuf, Entry)>> {
        let Destination::Inside(source) = self.resolve(path)? else {
            return Ok(None);
        };
        Ok(self.entry(&source)?.map(|entry| (source, entry)))
    }

    /// Makes the target of a link relative, if it begins with an alias of the root.
    fn without_alias(&self, link: &Path, target: PathBuf) -> PathBuf {
        let mut aliases = self.surroundings.aliases.iter();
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
                let Some(entry) = self.entry(&on_disk)?.filter(|it| !it.is_index_link()) else {
                    continue;
                };
                let in_tree = path.join(&child);
                if matches!(entry.kind, Kind::Link { .. })
                    && let Destination::Outside(target) = self.resolve(&on_disk)?
                    && self.surroundings.is_temporary(&target)
                {
                    self.lost.push((in_tree, target));
                    continue;
                }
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

    /// Returns the size of the tar in bytes, unless a file changes before it is packed.
    pub fn size(&self) -> u64 {
        let sizes = self.sizes().map(|(_, size)| size);
        sizes.fold(END.len() as u64, u64::saturating_add)
    }

    /// Returns what each entry adds to the tar.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (&Path, u64)> {
        self.index.entries.iter().map(|(path, (entry, _))| {
            let content = padded(entry.size().min(self.tail));
            (
                path.as_path(),
                content.saturating_add(entry.header_size(path)),
            )
        })
    }

    /// Returns the number of files and links.
    pub fn files(&self) -> usize {
        let entries = self.index.entries.values();
        entries.filter(|it| it.0.kind != Kind::Directory).count()
    }

    /// Returns whether there is not even a directory.
    pub fn is_empty(&self) -> bool {
        self.index.entries.is_empty()
    }

    /// Returns what a workspace leaves out, with the top-level paths first.
    pub fn ignored(&self) -> &[PathBuf] {
        &self.ignored
    }

    /// Returns the arguments of [`Selection::paths`] that were not found.
    pub fn missing(&self) -> &[String] {
        &self.missing
    }

    /// Returns the links that [`Selection::results`] has left out, each with its destination.
    pub fn lost_links(&self) -> &[(PathBuf, PathBuf)] {
        &self.lost
    }

    /// Returns what Git says about a workspace.
    pub fn checkout(&self) -> &Checkout {
        &self.checkout
    }

    pub fn has_directory(&self, path: &str) -> bool {
        let found = self.index.entries.get(Path::new(path));
        found.is_some_and(|(entry, _)| entry.kind == Kind::Directory)
    }

    pub fn contains(&self, path: &str) -> bool {
        self.index.entries.contains_key(Path::new(path))
    }
}
