//! Reads an untrusted tar stream with bounded memory, and checks each entry.

use std::cell::{Cell, RefCell};
use std::ffi::OsStr;
use std::io::{self, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use tar::EntryType;

use crate::download;
use crate::entry::{BUFFER_BYTES, END, Entry, Kind, invalid, is_root, quoted, relative};
use crate::times::{self, Time, Times};

/// The library keeps long names and extended attributes in memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;
const MAX_TARGET_BYTES: usize = 4095;
const COMPRESSED: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "compressed with gzip"),
    (b"BZh", "compressed with bzip2"),
    (b"\xfd7zXZ", "compressed with xz"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (b"PK", "a ZIP file"),
];

pub enum Item {
    Entry(Entry),
    /// A second name of an earlier entry. Only foreign archives have these.
    HardLink(PathBuf),
}

/// The stream below the library, which cannot distinguish a truncated archive from a whole one.
struct Source<'a> {
    stream: RefCell<BufReader<&'a mut dyn Read>>,
    /// The number of bytes that may still be read.
    budget: Cell<u64>,
    /// The first bytes, which identify other formats.
    start: RefCell<Vec<u8>>,
    has_failed: Cell<bool>,
}

impl Read for &Source<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.budget.get() == 0 {
            return Err(invalid("an entry has more than 1 MB of headers"));
        }
        let count = loop {
            match self.stream.borrow_mut().read(buffer) {
                Ok(0) if !buffer.is_empty() => {
                    return Err(invalid("the archive is truncated"));
                }
                Ok(count) => break count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    self.has_failed.set(true);
                    return Err(error);
                }
            }
        };
        self.budget.update(|it| it.saturating_sub(count as u64));
        let mut start = self.start.borrow_mut();
        let lacking = 8 - start.len();
        start.extend_from_slice(&buffer[..count.min(lacking)]);
        Ok(count)
    }
}

impl Source<'_> {
    fn explain(&self, error: io::Error, is_first: bool) -> io::Error {
        if self.has_failed.get() {
            return error;
        }
        let start = self.start.borrow();
        let format = COMPRESSED.iter().find(|it| start.starts_with(it.0));
        invalid(match format {
            Some((_, format)) if is_first => {
                format!("the archive is {format}: send a plain tar, as from 'tar -c .'")
            }
            _ if start.is_empty() => "the archive is empty: send a plain tar".to_owned(),
            // The library's message would quote arbitrary bytes.
            _ if is_first => "the data is not a tar archive, or its start is damaged".to_owned(),
            _ => format!("invalid tar archive: {}", error.to_string().escape_debug()),
        })
    }
}

type Visitor<'a> = dyn FnMut(PathBuf, Item, &mut dyn Read) -> io::Result<()> + 'a;

/// Calls `visit` with each directory, file and link below the root, and then reads the stream to
/// its end, so that its writer is not cut off. Returns the start of what follows the entries.
pub fn read_items(stream: &mut dyn Read, visit: &mut Visitor<'_>) -> io::Result<Vec<u8>> {
    let source = Source {
        stream: RefCell::new(BufReader::with_capacity(BUFFER_BYTES, stream)),
        budget: Cell::new(MAX_HEADER_BYTES),
        start: RefCell::default(),
        has_failed: Cell::new(false),
    };
    let mut archive = tar::Archive::new(&source);
    for (position, entry) in archive.entries()?.enumerate() {
        let mut entry = entry.map_err(|error| source.explain(error, position == 0))?;
        source.budget.set(u64::MAX);
        if let Some((path, item)) = describe(&mut entry)? {
            visit(path, item, &mut entry)?;
        }
        io::copy(&mut entry, &mut io::sink())?;
        source.budget.set(MAX_HEADER_BYTES);
    }
    let (mut stream, mut rest) = (source.stream.borrow_mut(), Vec::new());
    let limit = END.len() as u64 + times::MAX_BYTES;
    stream.by_ref().take(limit).read_to_end(&mut rest)?;
    io::copy(&mut *stream, &mut io::sink())?;
    Ok(rest)
}

/// Like [`read_items`], for an archive that Caprock has written.
pub fn read_tree(
    stream: &mut dyn Read,
    mut visit: impl FnMut(&Path, &Entry, &mut dyn Read) -> io::Result<()>,
) -> io::Result<Times> {
    let rest = read_items(stream, &mut |path, item, content| match item {
        Item::Entry(entry) => visit(&path, &entry, content),
        Item::HardLink(_) => Err(invalid(format!(
            "{} is a hard link, which a stored tree cannot have",
            quoted(&path)
        ))),
    })?;
    Times::decode(&rest)
}

fn describe(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<Option<(PathBuf, Item)>> {
    let kind = entry.header().entry_type();
    if kind.is_pax_global_extensions() || kind.is_pax_local_extensions() {
        return Ok(None);
    }
    let name = entry.path_bytes().into_owned();
    let path = relative(Path::new(OsStr::from_bytes(&name)))?;
    let refused = |reason: &str| invalid(format!("{} {reason}", quoted(&path)));
    let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
    if kind.is_gnu_sparse() || extensions.any(|it| it.key_bytes().starts_with(b"GNU.sparse.")) {
        return Err(refused(
            "is a sparse entry: create the archive without --sparse, or on macOS with \
             --no-read-sparse",
        ));
    }
    let modified = time_of(entry)?;
    let mode = entry.header().mode();
    let mode = mode.map_err(|_| refused("has an invalid mode"))?;
    let target = || match entry.link_name_bytes() {
        Some(bytes) if (1..=MAX_TARGET_BYTES).contains(&bytes.len()) && !bytes.contains(&0) => {
            Ok(PathBuf::from(OsStr::from_bytes(&bytes)))
        }
        _ => Err(refused("is a link without a valid target")),
    };
    let kind = match kind {
        EntryType::Directory => Kind::Directory,
        // The oldest format has no type for directories.
        EntryType::Regular if name.ends_with(b"/") => Kind::Directory,
        EntryType::Fifo | EntryType::Char | EntryType::Block => return Ok(None),
        _ if is_root(&path) => return Err(invalid("the archive has a file without a name")),
        EntryType::Regular | EntryType::Continuous => Kind::File { size: entry.size() },
        EntryType::Symlink => Kind::Link { target: target()? },
        EntryType::Link => {
            let original = relative(&target()?)?;
            return Ok(Some((path, Item::HardLink(original))));
        }
        _ => return Err(refused("is not a file, a directory or a link")),
    };
    Ok((!is_root(&path)).then(|| (path, Item::Entry(Entry::new(kind, mode, modified)))))
}

/// Only the pax format and Caprock's own headers have fractions of a second.
fn time_of(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<Time> {
    let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
    let precise = extensions.find(|it| it.key_bytes() == b"mtime");
    let precise = precise.and_then(|extension| {
        let text = extension.value().ok()?;
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let nanoseconds: u64 = format!("{fraction:0<9.9}").parse().ok()?;
        Some(times::time_of(seconds.parse().ok()?, nanoseconds))
    });
    Ok(precise.unwrap_or_else(|| download::time_in(entry.header())))
}
