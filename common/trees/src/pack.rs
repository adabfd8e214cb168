//! Writes the selected files as a tree.

use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use caprock_model::tree::Chunk;

use crate::chunker::{Chunker, Cut};
use crate::entry::{BUFFER_BYTES, END, Entry, Kind, cannot, changed};
use crate::selection::Selection;
use crate::times::{Times, time_of};

/// Writes a selection with its times. After an error, the stream lacks its end marker.
///
/// Each file has the content that it has when it is opened, and one that has disappeared is left
/// out. A file must not shrink while it is read, and that of a workspace must not change at all.
/// A selection that no tree can hold is refused without reading it.
pub fn pack(selection: &Selection, mut out: impl Write) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, &mut out as &mut dyn Write);
    let times = write_entries(selection, &mut out)?;
    out.write_all(&times.encode())?;
    out.flush()
}

/// Packs a workspace, and passes each chunk to `receive`. The manifest is not among them.
pub fn cut(
    selection: &Selection,
    keeps_times: bool,
    receive: impl FnMut(Chunk, Vec<u8>) -> io::Result<()>,
) -> io::Result<Cut> {
    let mut chunker = Chunker::new(receive);
    let times = write_entries(selection, &mut chunker)?;
    chunker.finish_workspace(keeps_times.then_some(&times))
}

/// Writes the tar, and returns the times of its entries.
pub fn write_entries(selection: &Selection, out: &mut dyn Write) -> io::Result<Times> {
    selection.check_size()?;
    let mut times = Times::default();
    let mut root = selection.root.duplicate()?;
    for (path, (entry, source)) in &selection.index.entries {
        if !matches!(entry.kind, Kind::File { .. }) {
            entry.write(path, &mut io::empty(), out)?;
            times.0.push(entry.modified);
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
        let modified = time_of(before.mtime(), before.mtime_nsec());
        let entry = Entry::new(Kind::File { size }, entry.mode, modified);
        times.0.push(modified);
        entry.write(path, &mut Named { file: &file, path }, out)?;
        if selection.is_workspace && version(&file.metadata()?) != version(&before) {
            return Err(changed(path));
        }
    }
    out.write_all(&END)?;
    Ok(times)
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
