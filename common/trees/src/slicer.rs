//! Reads chunks of a known manifest from the files again, without cutting or hashing the others.

use std::collections::BTreeSet;
use std::io::{self, Write};

use caprock_model::tree::{Chunk, Manifest};

use crate::chunker::digest;
use crate::pack::write_entries;
use crate::selection::Selection;

type Receiver<'a> = &'a mut dyn FnMut(Chunk, Vec<u8>) -> io::Result<()>;

/// Passes the `wanted` chunks of an earlier [`crate::cut`] of a selection to `receive`. Returns
/// false if the files have changed so that one of them is no longer at its place.
pub fn read_again(
    selection: &Selection,
    manifest: &Manifest,
    wanted: &BTreeSet<Chunk>,
    receive: Receiver<'_>,
) -> io::Result<bool> {
    let Some(last) = manifest.chunks.iter().rposition(|it| wanted.contains(it)) else {
        return Ok(true);
    };
    let mut slicer = Slicer {
        rest: &manifest.chunks[..=last],
        wanted,
        receive,
        filled: 0,
        bytes: Vec::new(),
        has_changed: false,
    };
    let written = write_entries(selection, &mut slicer);
    match written.and_then(|times| slicer.write_all(&times.encode())) {
        _ if slicer.rest.is_empty() => Ok(true),
        Err(error) if !slicer.has_changed => Err(error),
        _ => Ok(false),
    }
}

/// A writer that fails, and thereby stops the packing, as soon as the outcome is known.
struct Slicer<'a> {
    /// The current chunk, and those that follow up to the last wanted one.
    rest: &'a [Chunk],
    wanted: &'a BTreeSet<Chunk>,
    receive: Receiver<'a>,
    /// The number of bytes of the current chunk that have passed.
    filled: usize,
    bytes: Vec<u8>,
    has_changed: bool,
}

impl Write for Slicer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some((chunk, rest)) = self.rest.split_first() else {
            return Err(io::Error::other("no more chunks are wanted"));
        };
        let (size, is_wanted) = (chunk.size as usize, self.wanted.contains(chunk));
        let count = bytes.len().min(size - self.filled);
        if is_wanted {
            self.bytes.reserve_exact(size - self.filled);
            self.bytes.extend_from_slice(&bytes[..count]);
        }
        self.filled += count;
        if self.filled < size {
            return Ok(count);
        }
        if is_wanted {
            self.has_changed = digest(&self.bytes) != chunk.digest;
            if self.has_changed {
                return Err(io::Error::other("a chunk has changed"));
            }
            (self.receive)(*chunk, std::mem::take(&mut self.bytes))?;
        }
        self.rest = rest;
        self.filled = 0;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
