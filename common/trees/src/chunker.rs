//! Cuts a stream at boundaries that its content determines, so that an edit changes few chunks.

use std::fmt;
use std::io::{self, Read, Write};

use caprock_model::tree::{Chunk, Digest, MAX_CHUNK_BYTES, MAX_CHUNKS, Manifest, WorkspaceName};
use fastcdc::v2020::FastCDC;

use crate::entry::invalid;
use crate::times::Times;

/// These give chunks of about 700 kB, of which hardly any is cut at the maximum, where an insertion
/// would also shift the next one. A change of either gives every tree another name.
const MIN_BYTES: usize = 256 << 10;
const NORMAL_BYTES: usize = 512 << 10;

/// Returns the SHA-256 digest of `bytes`.
pub fn digest(bytes: &[u8]) -> Digest {
    let mut digest = [0; 32];
    digest.copy_from_slice(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes).as_ref());
    Digest(digest)
}

/// Removes the first chunk from a buffer that is full or holds the end of the stream.
fn take_chunk(buffer: &mut Vec<u8>) -> (Chunk, Vec<u8>) {
    let cutter = FastCDC::new(buffer, MIN_BYTES, NORMAL_BYTES, MAX_CHUNK_BYTES);
    let (_, end) = cutter.cut(0, buffer.len());
    let bytes = buffer[..end].to_vec();
    buffer.drain(..end);
    let chunk = Chunk {
        digest: digest(&bytes),
        size: end as u32,
    };
    (chunk, bytes)
}

/// Returns the chunks of a stream. It ends after an error.
pub fn chunks(stream: impl Read) -> impl Iterator<Item = io::Result<(Chunk, Vec<u8>)>> {
    cut_at(stream, u64::MAX)
}

/// No chunk crosses the position `boundary`.
fn cut_at(stream: impl Read, boundary: u64) -> impl Iterator<Item = io::Result<(Chunk, Vec<u8>)>> {
    let mut stream = stream.take(boundary);
    let mut buffer = Vec::with_capacity(MAX_CHUNK_BYTES);
    let mut is_exhausted = false;
    std::iter::from_fn(move || {
        if stream.limit() == 0 && buffer.is_empty() {
            stream.set_limit(u64::MAX);
            is_exhausted = false;
        }
        if !is_exhausted {
            let free = (MAX_CHUNK_BYTES - buffer.len()) as u64;
            if let Err(error) = stream.by_ref().take(free).read_to_end(&mut buffer) {
                is_exhausted = true;
                buffer.clear();
                stream.set_limit(u64::MAX);
                return Some(Err(error));
            }
            is_exhausted = buffer.len() < MAX_CHUNK_BYTES;
        }
        (!buffer.is_empty()).then(|| Ok(take_chunk(&mut buffer)))
    })
}

/// Works like [`chunks`] for a result whose tar has `size` bytes. A large one's times get their
/// own chunk, so that equal results share the others. A small one stays in one chunk.
pub fn result_chunks(
    stream: impl Read,
    size: u64,
) -> impl Iterator<Item = io::Result<(Chunk, Vec<u8>)>> {
    let boundary = if size < MIN_BYTES as u64 {
        u64::MAX
    } else {
        size
    };
    cut_at(stream, boundary)
}

/// The chunks of a workspace, and its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    pub manifest: Manifest,
    pub name: WorkspaceName,
    /// The number of chunks before those of the times.
    pub content_chunks: usize,
}

/// A writer that passes each chunk to a function. It cuts where [`chunks`] does.
pub struct Chunker<F> {
    receive: F,
    buffer: Vec<u8>,
    manifest: Manifest,
}

impl<F> fmt::Debug for Chunker<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chunker").finish_non_exhaustive()
    }
}

impl<F: FnMut(Chunk, Vec<u8>) -> io::Result<()>> Chunker<F> {
    pub fn new(receive: F) -> Self {
        Self {
            receive,
            buffer: Vec::with_capacity(MAX_CHUNK_BYTES),
            manifest: Manifest::default(),
        }
    }

    /// Passes on the last chunks, and returns the list of all.
    pub fn finish(mut self) -> io::Result<Manifest> {
        self.pass_on_all()?;
        Ok(self.manifest)
    }

    /// Ends the tar of a workspace, and appends its times in chunks of their own.
    pub fn finish_workspace(mut self, times: Option<&Times>) -> io::Result<Cut> {
        self.pass_on_all()?;
        let (content, content_chunks) = (self.manifest.id(), self.manifest.chunks.len());
        self.write_all(&times.map(Times::encode).unwrap_or_default())?;
        let manifest = self.finish()?;
        let tree = manifest.id();
        let name = WorkspaceName { tree, content };
        Ok(Cut {
            manifest,
            name,
            content_chunks,
        })
    }

    fn pass_on_all(&mut self) -> io::Result<()> {
        while !self.buffer.is_empty() {
            self.pass_on()?;
        }
        Ok(())
    }

    fn pass_on(&mut self) -> io::Result<()> {
        if self.manifest.chunks.len() == MAX_CHUNKS {
            let gigabytes = self.manifest.size() >> 30;
            return Err(invalid(format!(
                "the files are larger than the {gigabytes} GB that can be stored together"
            )));
        }
        let (chunk, bytes) = take_chunk(&mut self.buffer);
        self.manifest.chunks.push(chunk);
        (self.receive)(chunk, bytes)
    }
}

impl<F: FnMut(Chunk, Vec<u8>) -> io::Result<()>> Write for Chunker<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == MAX_CHUNK_BYTES {
            self.pass_on()?;
        }
        let count = bytes.len().min(MAX_CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Does nothing, because only the content may determine a boundary.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
