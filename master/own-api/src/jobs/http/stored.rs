//! Reads parts of stored trees, without fetching the chunks of the files in between.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use bytes::Bytes;
use caprock_jobs::view::Stream;
use caprock_master_store::Store;
use caprock_model::tree::{Manifest, TreeId};
use caprock_trees::times::Times;
use tokio::runtime::Handle;

/// A stored tree, for a thread that may block. It only seeks forwards.
#[derive(Clone)]
pub(super) struct StoredReader {
    store: Arc<Store>,
    owner: String,
    manifest: Arc<Manifest>,
    runtime: Handle,
    position: u64,
    /// The current chunk: its number, its position, and its bytes once they have been read.
    chunk: usize,
    chunk_start: u64,
    bytes: Option<Bytes>,
}

/// Some bytes of the saved end of a log. Positions count from the start of the whole log.
pub(super) struct SavedPart {
    pub offset: u64,
    pub bytes: Vec<u8>,
    pub log_size: u64,
}

impl StoredReader {
    pub async fn open(store: &Arc<Store>, owner: &str, tree: TreeId) -> io::Result<Self> {
        Ok(Self {
            manifest: store.manifest(owner, tree).await.map_err(unreadable)?,
            store: Arc::clone(store),
            owner: owner.to_owned(),
            runtime: Handle::current(),
            position: 0,
            chunk: 0,
            chunk_start: 0,
            bytes: None,
        })
    }

    /// Reads the times of the entries.
    pub fn times(&mut self) -> io::Result<Times> {
        // The clones then share the first chunk, which is all of a small tree.
        let _ = self.read(&mut [])?;
        Times::read(self, self.manifest.size())
    }

    /// Reads the first bytes that a tree of logs has from `offset` on.
    pub fn log(mut self, stream: Stream, offset: u64, length: usize) -> io::Result<SavedPart> {
        let name = match stream {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        };
        let (mut position, mut size, mut first) = (0, 0, 0_u64);
        let mut archive = tar::Archive::new(self.clone());
        // Unless it is raw, the library reads a name of any size into memory.
        for entry in archive.entries_with_seek()?.raw(true) {
            let entry = entry?;
            let path = entry.path_bytes().into_owned();
            match path.strip_prefix(name.as_bytes()) {
                Some(b"") => (position, size) = (entry.raw_file_position(), entry.size()),
                Some(b".offset") => {
                    let text = io::read_to_string(entry.take(32))?;
                    first = text.trim().parse().map_err(io::Error::other)?;
                }
                _ => {}
            }
        }
        let skipped = offset.saturating_sub(first).min(size);
        self.position = position + skipped;
        let mut bytes = vec![0; (size - skipped).min(length as u64) as usize];
        self.read_exact(&mut bytes)?;
        Ok(SavedPart {
            offset: offset.max(first),
            bytes,
            log_size: first.saturating_add(size),
        })
    }
}

fn unreadable(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot read the store: {error}"))
}

impl Read for StoredReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let digest = loop {
            let Some(chunk) = self.manifest.chunks.get(self.chunk) else {
                return Ok(0);
            };
            let end = self.chunk_start + u64::from(chunk.size);
            if self.position < end {
                break chunk.digest;
            }
            self.chunk += 1;
            self.chunk_start = end;
            self.bytes = None;
        };
        let bytes = match self.bytes.take() {
            Some(bytes) => bytes,
            None => {
                let read = Box::pin(self.store.read_chunk(&self.owner, digest));
                self.runtime.block_on(read).map_err(unreadable)?
            }
        };
        let start = (self.position - self.chunk_start) as usize;
        let length = bytes.get(start..).unwrap_or_default().read(buffer)?;
        self.position += length as u64;
        self.bytes = Some(bytes);
        Ok(length)
    }
}

impl Seek for StoredReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Current(distance @ 0..) = to else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        self.position = self.position.saturating_add(distance.unsigned_abs());
        Ok(self.position)
    }
}
