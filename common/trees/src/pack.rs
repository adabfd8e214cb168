//! Writes the selected files as a tree.

use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use caprock_model::tree::{Chunk, Manifest};

use crate::chunker::Chunker;
use crate::entry::{BUFFER_BYTES, END, Entry, Kind, cannot, changed};
use crate::selection::Selection;

/// Writes the tar stream of a selection. After an error, the stream lacks its end marker.
///
/// Each file has the content that it has when it is opened, and one that has disappeared is left
/// out. A file must not shrink while it is read, and that of a workspace must not change at all.
pub fn pack(selection: &Selection, mut out: impl Write) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, &mut out as &mut dyn Write);
    write_entries(selection, &mut out)?;
    out.flush()
}

/// Packs a selection, and passes each chunk to `receive`. The manifest is not among them.
pub fn cut(
    selection: &Selection,
    receive: impl FnMut(Chunk, Vec<u8>) -> io::Result<()>,
) -> io::Result<Manifest> {
    let mut chunker = Chunker::new(receive);
    write_entries(selection, &mut chunker)?;
    chunker.finish()
}

pub fn write_entries(selection: &Selection, out: &mut dyn Write) -> io::Result<()> {
    let mut root = selection.root.duplicate()?;
    for (path, (entry, source)) in &selection.index.entries {
        if !matches!(entry.kind, Kind::File { .. }) {
            entry.write(path, &mut io::empty(), out)?;
            continue;
        }
        let file = root.file(source.as_ref().unwrap_or(path));
        let Some(mut file) = file.map_err(|error| cannot("read", path, error))? else {
            continue;
        };
        let before = file.metadata()?;
        if !before.is_file() {
            continue;
        }
        let size = before.len().min(selection.tail);
        if size < before.len() {
            file.seek(SeekFrom::Start(before.len() - size))?;
        }
        let entry = Entry::new(Kind::File { size }, entry.mode);
        entry.write(path, &mut Named { file: &file, path }, out)?;
        if selection.is_workspace && version(&file.metadata()?) != version(&before) {
            return Err(changed(path));
        }
    }
    out.write_all(&END)
}

fn version(metadata: &Metadata) -> (u64, i64, i64) {
    (metadata.len(), metadata.mtime(), metadata.mtime_nsec())
}

/// A file whose errors name it.
struct Named<'a> {
    file: &'a File,
    path: &'a Path,
}

impl Read for Named<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(buffer);
        read.map_err(|error| cannot("read", self.path, error))
    }
}
