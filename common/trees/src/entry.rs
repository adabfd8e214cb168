//! The entries of a tree, and their only encoding: GNU tar without times or owners.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use caprock_model::job_task::INDEX_LINKS;
use tar::{EntryType, Header};

use crate::times::Time;

const BLOCK: u64 = 512;
/// The two empty blocks that end an archive.
pub const END: [u8; 1024] = [0; 1024];
pub const BUFFER_BYTES: usize = 128 << 10;
/// A header has a field of this size for each of a path and the target of a link.
const NAME_FIELD: usize = 100;
/// Linux accepts no longer path or name.
const MAX_PATH_BYTES: usize = 4095;
const MAX_NAME_BYTES: usize = 255;
/// Bounds the memory of an [`Index`], which then has about half a million entries.
pub const MAX_INDEX_BYTES: usize = 80 << 20;
const INDEX_ENTRY_BYTES: usize = 128;
pub const MAX_ENTRIES: usize = MAX_INDEX_BYTES / INDEX_ENTRY_BYTES;
/// 1 January 2000. GNU tar warns about a time of zero, and ZIP has none before 1980.
const TIME: u64 = 946_684_800;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File { size: u64 },
    Link { target: PathBuf },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub kind: Kind,
    /// Only the permissions, so never the setuid, setgid or sticky bit.
    pub mode: u32,
    /// It is not part of the entry's header.
    pub modified: Time,
}

impl Entry {
    pub const DIRECTORY: Self = Self {
        kind: Kind::Directory,
        mode: 0o755,
        modified: 0,
    };

    pub fn new(kind: Kind, mode: u32, modified: Time) -> Self {
        let mode = match kind {
            // Otherwise the directory could not be filled or deleted.
            Kind::Directory => (mode & 0o777) | 0o700,
            Kind::File { .. } => mode & 0o777,
            Kind::Link { .. } => 0o777,
        };
        Self {
            kind,
            mode,
            modified,
        }
    }

    /// Removes the write permissions that differ between checkouts of one project, which would
    /// otherwise be different workspaces.
    pub fn for_workspace(self) -> Self {
        Self::new(self.kind, (self.mode & 0o755) | 0o600, self.modified)
    }

    pub fn is_index_link(&self) -> bool {
        matches!(&self.kind, Kind::Link { target } if leads_to_index(target))
    }

    /// Returns the size of a file, or zero.
    pub fn size(&self) -> u64 {
        match self.kind {
            Kind::File { size } => size,
            Kind::Directory | Kind::Link { .. } => 0,
        }
    }

    fn target(&self) -> &[u8] {
        match &self.kind {
            Kind::Link { target } => target.as_os_str().as_bytes(),
            Kind::Directory | Kind::File { .. } => &[],
        }
    }

    /// Returns the number of bytes that [`Entry::write`] writes in addition to a file's blocks.
    pub fn header_size(&self, path: &Path) -> u64 {
        let lengths = [path.as_os_str().len(), self.target().len()].into_iter();
        let long = lengths.filter(|length| *length > NAME_FIELD);
        let extensions = long.map(|length| BLOCK + padded(length as u64 + 1));
        BLOCK + extensions.sum::<u64>()
    }

    /// Writes the entry. `content` is read only for a file.
    pub fn write(
        &self,
        path: &Path,
        content: &mut dyn Read,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let (name, target) = (path.as_os_str().as_bytes(), self.target());
        let long = [
            (EntryType::GNULongName, name),
            (EntryType::GNULongLink, target),
        ];
        for (kind, text) in long.into_iter().filter(|it| it.1.len() > NAME_FIELD) {
            let size = text.len() as u64;
            out.write_all(header(kind, b"././@LongLink", &[], 0o644, size + 1).as_bytes())?;
            out.write_all(text)?;
            out.write_all(&END[..(padded(size + 1) - size) as usize])?;
        }
        let kind = match self.kind {
            Kind::Directory => EntryType::Directory,
            Kind::File { .. } => EntryType::Regular,
            Kind::Link { .. } => EntryType::Symlink,
        };
        let size = self.size();
        out.write_all(header(kind, name, target, self.mode, size).as_bytes())?;
        if copy(content, size, out)? < size {
            return Err(changed(path));
        }
        out.write_all(&END[..(padded(size) - size) as usize])
    }
}

fn header(kind: EntryType, name: &[u8], target: &[u8], mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    let fields = header.as_old_mut();
    for (field, text) in [(&mut fields.name, name), (&mut fields.linkname, target)] {
        let length = text.len().min(NAME_FIELD);
        field[..length].copy_from_slice(&text[..length]);
    }
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(TIME);
    header.set_cksum();
    header
}

/// Returns whether a link is a copy of the agent's `inputs/JOB/0`, which only repeats the files
/// beside it.
pub fn leads_to_index(target: &Path) -> bool {
    target.parent().is_some_and(|it| it.ends_with(INDEX_LINKS))
}

/// Rounds a size up to whole blocks.
pub fn padded(size: u64) -> u64 {
    size.div_ceil(BLOCK).saturating_mul(BLOCK)
}

/// Copies up to `size` bytes, with fewer system calls than `io::copy`, and returns their number.
pub fn copy(from: &mut dyn Read, size: u64, to: &mut dyn Write) -> io::Result<u64> {
    let mut buffer = vec![0; size.min(BUFFER_BYTES as u64) as usize];
    let mut from = from.take(size);
    while from.limit() > 0 {
        match from.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => to.write_all(&buffer[..count])?,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(size - from.limit())
}

/// The entries of a tree in its order, each with the place of its content.
#[derive(Clone, Debug, Default)]
pub struct Index<T> {
    pub entries: BTreeMap<PathBuf, (Entry, T)>,
    bytes: usize,
}

impl<T: Default> Index<T> {
    /// Adds or replaces an entry, and adds the directories above it that are missing.
    pub fn insert(&mut self, path: &Path, entry: Entry, place: T) -> io::Result<()> {
        check_length(path)?;
        let is_directory = entry.kind == Kind::Directory;
        if let Some((old, _)) = self.entries.get(path)
            && (old.kind == Kind::Directory) != is_directory
        {
            return Err(both_kinds(path));
        }
        for parent in path.ancestors().skip(1).filter(|it| !is_root(it)) {
            match self.entries.get(parent) {
                Some((entry, _)) if entry.kind == Kind::Directory => break,
                Some(_) => return Err(both_kinds(parent)),
                None => self.add(parent, Entry::DIRECTORY, T::default())?,
            }
        }
        self.add(path, entry, place)
    }

    fn add(&mut self, path: &Path, entry: Entry, place: T) -> io::Result<()> {
        self.bytes += INDEX_ENTRY_BYTES + path.as_os_str().len() + entry.target().len();
        if self.bytes > MAX_INDEX_BYTES {
            return Err(too_many_files(self.entries.len()));
        }
        self.entries.insert(path.to_owned(), (entry, place));
        Ok(())
    }
}

pub fn too_many_files(count: usize) -> io::Error {
    invalid(format!(
        "there are more than {count} files: leave some out, or put them into one archive"
    ))
}

fn both_kinds(path: &Path) -> io::Error {
    let path = quoted(path);
    invalid(format!("{path} is both a directory and a file or link"))
}

fn check_length(path: &Path) -> io::Result<()> {
    let has_long_name = path.iter().any(|name| name.len() > MAX_NAME_BYTES);
    if has_long_name || path.as_os_str().len() > MAX_PATH_BYTES {
        return Err(invalid(format!(
            "{} is too long: a name can have {MAX_NAME_BYTES} bytes, and a path {MAX_PATH_BYTES}",
            quoted(path)
        )));
    }
    Ok(())
}

/// Returns a path without `.` and extra slashes. The root is the empty path.
pub fn relative(path: &Path) -> io::Result<PathBuf> {
    let mut clean = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::Normal(name) if !name.as_bytes().contains(&0) => clean.push(name),
            _ => {
                let path = quoted(path);
                return Err(invalid(format!(
                    "{path} is not inside the directory: use a relative path without '..'"
                )));
            }
        }
    }
    check_length(&clean)?;
    Ok(clean)
}

pub fn is_root(path: &Path) -> bool {
    path.as_os_str().is_empty()
}

/// Appends a path that may be empty, in which case `Path::join` would add a slash.
pub fn joined(start: &Path, rest: &Path) -> PathBuf {
    start.iter().chain(rest).collect()
}

/// Returns a path for a message, shortened and without control characters.
pub fn quoted(path: &Path) -> String {
    let mut text = String::from("'");
    for (position, character) in path.to_string_lossy().chars().enumerate() {
        if position == 300 {
            text.push_str("...");
            break;
        }
        if character.is_control() {
            text.extend(character.escape_default());
        } else {
            text.push(character);
        }
    }
    text + "'"
}

pub fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message.into())
}

pub fn changed(path: &Path) -> io::Error {
    let path = quoted(path);
    invalid(format!(
        "{path} changed while it was being read: try again when nothing writes to it"
    ))
}

/// Adds the failed action and its path to an error, and keeps its kind.
pub fn cannot(action: &str, path: &Path, error: impl Into<io::Error>) -> io::Error {
    let error = error.into();
    let path = quoted(if is_root(path) { Path::new(".") } else { path });
    io::Error::new(error.kind(), format!("cannot {action} {path}: {error}"))
}
