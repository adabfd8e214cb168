//! The format of a file of workspaces.
//!
//! ```text
//!   caprock workspaces 1\n
//!   ["EARLIER_FILE", ...]\n     the files in the same directory that have the other chunks
//!   owner's length (2 bytes), size (4), digest (32), owner, data     for each chunk
//!   38 zero bytes
//! ```

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use caprock_model::tree::{Digest, MAX_MANIFEST_BYTES};

use super::ChunkName;

const MAGIC: &[u8] = b"caprock workspaces 1\n";
const HEAD_BYTES: usize = 2 + 4 + 32;
const LIST_BYTES_MAX: u64 = 1 << 20;
/// A sync of a whole large file would stall the log, which may be on the same disk.
const SYNC_INTERVAL_BYTES: usize = 8 << 20;

/// A file that is being written.
#[derive(Debug)]
pub(super) struct Writer {
    file: File,
    unsynced: usize,
}

impl Writer {
    pub fn create(path: &Path, earlier: &[String]) -> io::Result<Self> {
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600);
        let mut file = options.open(path)?;
        file.write_all(&[MAGIC, &serde_json::to_vec(earlier)?, b"\n"].concat())?;
        Ok(Self { file, unsynced: 0 })
    }

    pub fn add(&mut self, (owner, digest): &ChunkName, data: &[u8]) -> io::Result<()> {
        let length = u16::try_from(owner.len()).map_err(io::Error::other)?;
        let size = u32::try_from(data.len()).map_err(io::Error::other)?;
        let (length, size) = (length.to_be_bytes(), size.to_be_bytes());
        let head: [&[u8]; 4] = [&length, &size, digest.as_bytes(), owner.as_bytes()];
        self.file.write_all(&head.concat())?;
        self.file.write_all(data)?;
        self.unsynced += data.len();
        if self.unsynced >= SYNC_INTERVAL_BYTES {
            self.unsynced = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.file.write_all(&[0; HEAD_BYTES])?;
        self.file.sync_all()
    }
}

/// Reads the start of a file, and returns the earlier files that it names.
fn read_header(path: &Path, reader: &mut BufReader<&File>) -> anyhow::Result<Vec<PathBuf>> {
    let (mut magic, mut list) = ([0; MAGIC.len()], Vec::new());
    reader.read_exact(&mut magic)?;
    ensure!(magic == MAGIC, "it is damaged, or has a newer format");
    reader.take(LIST_BYTES_MAX).read_until(b'\n', &mut list)?;
    let names: Vec<String> = serde_json::from_slice(&list).context("it is damaged")?;
    ensure!(names.iter().all(|it| !it.contains('/')), "it is damaged");
    Ok(names.iter().map(|it| path.with_file_name(it)).collect())
}

/// Returns the earlier files that a file needs. One that is absent or damaged needs none.
pub(crate) fn earlier_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    match File::open(path) {
        Ok(file) => Ok(read_header(path, &mut BufReader::new(&file)).unwrap_or_default()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// An index into [`Catalog::files`].
    pub file: usize,
    offset: u64,
    pub size: u32,
}

/// The chunks in some files. It keeps the files open, so that a process can give up its privileges
/// before it reads them.
#[derive(Debug, Default)]
pub struct Catalog {
    pub(super) files: Vec<(PathBuf, File)>,
    pub(super) places: BTreeMap<ChunkName, Place>,
    /// Why files could not be read to their ends.
    pub(super) problems: Vec<String>,
}

impl Catalog {
    /// Opens a file and the earlier ones that it names. It has whatever can be read of them.
    pub fn open(path: &Path) -> Self {
        let mut catalog = Self::default();
        for earlier in catalog.add(path) {
            catalog.add(&earlier);
        }
        catalog
    }

    /// Adds one file, and returns the earlier ones that it names.
    pub(super) fn add(&mut self, path: &Path) -> Vec<PathBuf> {
        let mut earlier = Vec::new();
        let indexed = File::open(path).map_err(Into::into).and_then(|file| {
            let indexed = self.index(path, &file, &mut earlier);
            self.files.push((path.to_owned(), file));
            indexed
        });
        if let Err(error) = indexed {
            (self.problems).push(format!("cannot read {}: {error:#}", path.display()));
        }
        earlier
    }

    fn index(
        &mut self,
        path: &Path,
        file: &File,
        earlier: &mut Vec<PathBuf>,
    ) -> anyhow::Result<()> {
        let mut reader = BufReader::new(file);
        *earlier = read_header(path, &mut reader)?;
        loop {
            let mut head = [0; HEAD_BYTES];
            reader.read_exact(&mut head).context("it is truncated")?;
            if head == [0; HEAD_BYTES] {
                return Ok(());
            }
            let [l0, l1, s0, s1, s2, s3, digest @ ..] = head;
            let size = u32::from_be_bytes([s0, s1, s2, s3]);
            ensure!(size as usize <= MAX_MANIFEST_BYTES, "it is damaged");
            let mut owner = vec![0; usize::from(u16::from_be_bytes([l0, l1]))];
            reader.read_exact(&mut owner).context("it is truncated")?;
            let owner = String::from_utf8(owner).context("it is damaged")?;
            let place = Place {
                file: self.files.len(),
                offset: reader.stream_position()?,
                size,
            };
            // The newest file comes first, and has a good copy of any chunk that was found damaged.
            self.places.entry((owner, Digest(digest))).or_insert(place);
            reader.seek_relative(i64::from(size))?;
        }
    }

    /// Returns a chunk, unless it is absent, unreadable or does not match its digest.
    pub fn read(&self, name: &ChunkName) -> Option<Vec<u8>> {
        let place = self.places.get(name)?;
        let mut data = vec![0; place.size as usize];
        let (_, file) = &self.files[place.file];
        file.read_exact_at(&mut data, place.offset).ok()?;
        (Digest::of(&data) == name.1).then_some(data)
    }

    pub(super) fn why_absent(&self) -> String {
        let damaged = || "a part of it is damaged, or was not saved".to_owned();
        self.problems.first().cloned().unwrap_or_else(damaged)
    }
}
