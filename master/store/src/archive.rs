//! Stores a plain tar, for clients that do not cut chunks. The leader sorts and cuts it in scratch
//! files, and then takes the steps of a client. So a tree that does not fit leaves no chunk behind.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use caprock_model::account::Work;
use caprock_model::tree::{Chunk, WorkspaceName};
use caprock_registry::Feature;
use caprock_trees::{Chunker, Cut};
use flate2::bufread::MultiGzDecoder;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::error::megabytes;
use crate::shelf::Shelf;
use crate::upload::too_large;
use crate::{Store, StoreError};

/// A scratch file is synced in steps of this size, so that a sync of the log never waits for all
/// of it.
const STEP_BYTES: u64 = 8 << 20;
const PARALLEL_WRITES: usize = 4;
const GZIP_MAGIC: u8 = 0x1f;

impl Store {
    /// Returns `max-workspace-size`.
    pub fn max_workspace_size(&self) -> u64 {
        self.published.config().store.max_workspace_size
    }

    /// Returns whether all masters understand the name of a workspace with times.
    pub fn keeps_times(&self) -> bool {
        Feature::WorkspaceTimes.is_in(self.published.registry().revision())
    }

    /// Stores a tar, which may be compressed with gzip, as a workspace. `declared` is the length
    /// of the body, or 0 if that is unknown.
    ///
    /// # Errors
    /// Fails if the archive is invalid or too large, or does not fit.
    pub async fn store_archive(
        &self,
        owner: &str,
        (declared, body): (u64, BoxStream<'static, io::Result<Bytes>>),
    ) -> Result<(WorkspaceName, u64), StoreError> {
        self.check_enabled()?;
        let (limit, keeps_times) = (self.max_workspace_size(), self.keeps_times());
        if declared > with_overhead(limit) {
            return Err(too_large(&megabytes(declared), limit));
        }
        let _slot = self.archives.enter(owner).await;
        let body = SyncIoBridge::new(StreamReader::new(body));
        let sorted = self
            .shelf
            .on_disk(move |shelf| sort(shelf, body, limit, keeps_times));
        let (sorted, Cut { manifest, name, .. }) = sorted.await?;
        let missing = self.find_missing(owner, &manifest.chunks);
        let mut missing = BTreeSet::from_iter(Box::pin(missing).await?);
        let (sorted, mut offset, mut pieces) = (Arc::new(sorted), 0, Vec::new());
        for chunk in &manifest.chunks {
            if missing.remove(chunk) {
                pieces.push((*chunk, offset, Arc::clone(&sorted)));
            }
            offset += u64::from(chunk.size);
        }
        let write = |(chunk, offset, sorted): (Chunk, u64, Arc<File>)| async move {
            let mut data = vec![0; chunk.size as usize];
            let read = self.shelf.on_disk(move |_| {
                sorted.read_exact_at(&mut data, offset)?;
                Ok(Bytes::from(data))
            });
            (self.write_chunk(owner, chunk.digest, read.await?, Work::New)).await
        };
        let writes = stream::iter(pieces).map(write);
        let writes = writes.buffer_unordered(PARALLEL_WRITES).boxed();
        writes.try_collect::<()>().await?;
        let (_, size) = Box::pin(self.commit_workspace(owner, manifest)).await?;
        Ok((name, size))
    }
}

/// Returns the size that another program's tar of the largest workspace may have. Its extended
/// headers and its padding take space that a tree does not.
fn with_overhead(limit: u64) -> u64 {
    limit + limit / 2
}

/// Writes the tree of an archive to a scratch file.
fn sort(
    shelf: &Shelf,
    body: impl Read,
    limit: u64,
    keeps_times: bool,
) -> Result<(File, Cut), StoreError> {
    let (mut spool, mut sorted) = (shelf.files.scratch()?, shelf.files.scratch()?);
    let mut input = Growth::new(shelf, &spool, limit, with_overhead(limit))?;
    let mut output = Growth::new(shelf, &sorted, limit, limit)?;
    let cut = || -> io::Result<Cut> {
        let mut body = BufReader::new(body);
        let is_gzip = body.fill_buf()?.first() == Some(&GZIP_MAGIC);
        let archive: Box<dyn Read + '_> = if is_gzip {
            Box::new(MultiGzDecoder::new(body))
        } else {
            Box::new(body)
        };
        let mut chunker = Chunker::new(|_: Chunk, data: Vec<u8>| {
            output.add(data.len())?;
            sorted.write_all(&data)
        });
        let growth = &mut input;
        let times =
            caprock_trees::normalize(Metered { archive, growth }, &mut spool, &mut chunker)?;
        chunker.finish_workspace(keeps_times.then_some(&times))
    };
    let error = match cut() {
        Ok(cut) => return Ok((sorted, cut)),
        Err(error) => error,
    };
    let of_archive = || match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StoreError::disk_full(),
        _ => StoreError::Invalid(format!("cannot read the tar archive: {error}")),
    };
    Err(input.refusal.or(output.refusal).unwrap_or_else(of_archive))
}

/// Limits and paces the growth of a scratch file.
struct Growth<'a> {
    shelf: &'a Shelf,
    file: File,
    /// The setting, which a refusal names.
    limit: u64,
    bytes_max: u64,
    bytes: u64,
    /// The size up to which the disk is known to have space.
    checked: u64,
    /// It is kept here, because the readers of archives wrap errors in their own.
    refusal: Option<StoreError>,
}

impl<'a> Growth<'a> {
    fn new(shelf: &'a Shelf, file: &File, limit: u64, bytes_max: u64) -> io::Result<Self> {
        Ok(Self {
            shelf,
            file: file.try_clone()?,
            limit,
            bytes_max,
            bytes: 0,
            checked: 0,
            refusal: None,
        })
    }

    fn add(&mut self, more: usize) -> io::Result<()> {
        self.bytes += more as u64;
        self.check().map_err(|refusal| {
            self.refusal = Some(refusal.clone());
            io::Error::other(refusal)
        })
    }

    fn check(&mut self) -> Result<(), StoreError> {
        if self.bytes > self.bytes_max {
            let size = format!("more than {}", megabytes(self.limit));
            return Err(too_large(&size, self.limit));
        }
        if self.bytes <= self.checked {
            return Ok(());
        }
        if self.checked > 0 {
            let started = Instant::now();
            self.file.sync_data()?;
            self.shelf.rest(started);
        }
        // The steps grow with the file, so that a small archive fits on a small disk.
        let step = self.bytes.clamp(1 << 20, STEP_BYTES);
        self.checked = self.bytes + step;
        self.shelf.check_space(step)
    }
}

/// An archive whose bytes go to a scratch file.
struct Metered<'a, 'b, R> {
    archive: R,
    growth: &'a mut Growth<'b>,
}

impl<R: Read> Read for Metered<'_, '_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.archive.read(buffer)?;
        self.growth.add(length)?;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use caprock_trees::Selection;
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    #[test]
    fn compressed_archive_gives_the_same_tree_and_is_limited_by_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let project = directory.path().join("project");
        std::fs::create_dir(&project).unwrap();
        std::fs::write(project.join("zeros"), vec![0; 3 << 20]).unwrap();
        let mut plain = Vec::new();
        caprock_trees::pack(&Selection::workspace(&project, &[]).unwrap(), &mut plain).unwrap();
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&plain).unwrap();
        let compressed = encoder.finish().unwrap();

        let shelf = Shelf::open(directory.path().join("store")).unwrap();
        let tree =
            |archive: &[u8], limit| sort(&shelf, archive, limit, true).map(|it| it.1.manifest);
        let manifest = tree(&plain, 4 << 20).unwrap();
        assert_eq!(manifest.size(), plain.len() as u64);
        assert_eq!(tree(&compressed, 4 << 20).unwrap(), manifest);
        for limit in [1 << 20, 3 << 20] {
            let refused = tree(&compressed, limit);
            assert!(matches!(refused, Err(StoreError::TooLarge(_))));
        }
        let truncated = tree(&plain[..1 << 20], 4 << 20);
        assert!(matches!(truncated, Err(StoreError::Invalid(_))));
    }
}
