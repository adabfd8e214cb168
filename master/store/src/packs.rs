//! Small chunks share files, so that one write and one sync store many. All functions block.
//!
//! A pack is `NUMBER.pack` in its owner's directory. It is a sequence of records, each with a magic
//! string, a size, a digest and the data. Records are only appended, and never to the pack of an
//! earlier process, whose end may be torn. There is no index on disk: a scan verifies every record,
//! and skips what is damaged.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use caprock_model::tree::Digest;

/// The largest chunk in a pack.
pub(crate) const PACKED_BYTES_MAX: usize = 64 << 10;
/// A pack of this size takes no further records, which bounds the cost of rewriting it.
const PACK_BYTES: u64 = 4 << 20;
const MAGIC: &[u8; 8] = b"caprock\x01";
const HEADER_BYTES: usize = MAGIC.len() + 4 + 32;
const SUFFIX: &str = ".pack";

/// Where the data of a chunk is.
#[derive(Clone, Copy, Debug)]
struct Location {
    pack: u64,
    offset: u64,
    size: u32,
}

impl Location {
    fn end(self) -> u64 {
        self.offset + u64::from(self.size)
    }

    fn record_bytes(self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.size)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Pack {
    bytes: u64,
    /// The size of the records that have not been removed.
    live_bytes: u64,
}

/// The packs of one owner.
#[derive(Debug)]
pub(crate) struct Packs {
    directory: PathBuf,
    chunks: BTreeMap<Digest, Location>,
    packs: BTreeMap<u64, Pack>,
    /// The pack to which records are appended.
    current: Option<u64>,
    last_number: u64,
}

/// Returns the number of a pack with this file name.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

/// Returns the digest and the data of an intact record at the start of these bytes.
fn record_at(bytes: &[u8]) -> Option<(Digest, &[u8])> {
    let (size, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (digest, rest) = rest.split_first_chunk()?;
    let data = rest.get(..u32::from_be_bytes(*size) as usize)?;
    let is_intact = data.len() <= PACKED_BYTES_MAX && caprock_trees::digest(data).0 == *digest;
    is_intact.then_some((Digest(*digest), data))
}

impl Packs {
    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            chunks: BTreeMap::new(),
            packs: BTreeMap::new(),
            current: None,
            last_number: 0,
        }
    }

    /// Enters the records of a pack that an earlier process has written.
    pub fn scan(&mut self, pack: u64) -> io::Result<()> {
        self.last_number = self.last_number.max(pack);
        // That process may have ended between a write and its sync.
        File::open(self.path(pack))?.sync_data()?;
        let content = fs::read(self.path(pack))?;
        self.packs.entry(pack).or_default().bytes = content.len() as u64;
        let mut position = 0;
        while position < content.len() {
            let Some((digest, data)) = record_at(&content[position..]) else {
                position += 1;
                continue;
            };
            let (offset, size) = ((position + HEADER_BYTES) as u64, data.len() as u32);
            self.enter(digest, Location { pack, offset, size });
            position += HEADER_BYTES + data.len();
        }
        Ok(())
    }

    pub fn sizes(&self) -> impl Iterator<Item = (Digest, u32)> {
        self.chunks.iter().map(|(digest, it)| (*digest, it.size))
    }

    pub fn contains(&self, digest: Digest) -> bool {
        self.chunks.contains_key(&digest)
    }

    /// Stores chunks durably.
    pub fn append(&mut self, chunks: &[(Digest, &[u8])]) -> io::Result<()> {
        let (pack, file, start) = self.open_current()?;
        let (mut records, mut locations) = (Vec::new(), Vec::new());
        for (digest, data) in chunks {
            let size = data.len() as u32;
            records.extend_from_slice(MAGIC);
            records.extend_from_slice(&size.to_be_bytes());
            records.extend_from_slice(&digest.0);
            let offset = start + records.len() as u64;
            records.extend_from_slice(data);
            locations.push((*digest, Location { pack, offset, size }));
        }
        // After a failure, the end of this pack is unknown.
        self.current = None;
        file.write_all_at(&records, start)?;
        file.sync_data()?;
        let end = start + records.len() as u64;
        self.packs.entry(pack).or_default().bytes = end;
        self.current = (end < PACK_BYTES).then_some(pack);
        for (digest, location) in locations {
            self.enter(digest, location);
        }
        Ok(())
    }

    /// Reads a chunk into a buffer. The caller verifies it.
    pub fn read(&self, digest: Digest, buffer: &mut Vec<u8>) -> io::Result<()> {
        let location = self.chunks.get(&digest).ok_or(ErrorKind::NotFound)?;
        buffer.resize(location.size as usize, 0);
        File::open(self.path(location.pack))?.read_exact_at(buffer, location.offset)
    }

    /// Returns the size of a chunk, if its pack exists and is long enough.
    pub fn size(&self, digest: Digest) -> io::Result<Option<u64>> {
        let Some(location) = self.chunks.get(&digest) else {
            return Ok(None);
        };
        let is_there = self.length(location.pack)? >= location.end();
        Ok(is_there.then_some(location.size.into()))
    }

    /// Forgets a chunk, and returns whether a pack had it. [`Self::tidy`] frees its space.
    pub fn remove(&mut self, digest: Digest) -> bool {
        let Some(location) = self.chunks.remove(&digest) else {
            return false;
        };
        self.packs.entry(location.pack).or_default().live_bytes -= location.record_bytes();
        true
    }

    /// Returns whether a pack has lost chunks, because something has deleted or truncated it.
    pub fn have_shrunk(&self) -> io::Result<bool> {
        for pack in self.packs.keys() {
            if self.has_shrunk(*pack)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_shrunk(&self, pack: u64) -> io::Result<bool> {
        let length = self.length(pack)?;
        if self.packs.get(&pack).is_none_or(|it| it.bytes <= length) {
            return Ok(false);
        }
        let mut locations = self.chunks.values();
        Ok(locations.any(|it| it.pack == pack && it.end() > length))
    }

    /// Deletes the packs that are at least half dead, after it has copied their other records.
    pub fn tidy(&mut self) -> io::Result<()> {
        let sparse = (self.packs.iter()).filter(|(_, it)| 2 * it.live_bytes <= it.bytes);
        let mut sparse = Vec::from_iter(sparse.map(|(number, it)| (it.live_bytes, *number)));
        // Those without live records need no space, and so go even on a full disk.
        sparse.sort_unstable();
        self.current
            .take_if(|it| sparse.iter().any(|(_, pack)| pack == it));
        let mut outcome = Ok(());
        for (live_bytes, pack) in sparse {
            if live_bytes > 0 {
                // The caller has yet to learn of the chunks that such a pack has lost.
                if self.has_shrunk(pack)? {
                    continue;
                }
                // One unreadable pack must not keep the space of all others.
                if let Err(error) = self.move_out_of(pack) {
                    outcome = Err(error);
                    continue;
                }
            }
            match fs::remove_file(self.path(pack)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => self.packs.remove(&pack),
            };
        }
        outcome
    }

    /// Copies the live records as they are. Whatever reads a damaged one notices.
    fn move_out_of(&mut self, pack: u64) -> io::Result<()> {
        let content = fs::read(self.path(pack))?;
        let live = Vec::from_iter(self.chunks.iter().filter(|(_, it)| it.pack == pack));
        let record = |(digest, it): (&Digest, &Location)| {
            Some((*digest, content.get(it.offset as usize..it.end() as usize)?))
        };
        let records = Option::<Vec<_>>::from_iter(live.into_iter().map(record));
        self.append(&records.ok_or(ErrorKind::UnexpectedEof)?)
    }

    /// Returns the pack that takes the next records, with its length.
    fn open_current(&mut self) -> io::Result<(u64, File, u64)> {
        let mut options = File::options();
        options.write(true).mode(0o600);
        if let Some(pack) = self.current
            && let Ok(file) = options.open(self.path(pack))
            && let Some(known) = self.packs.get(&pack)
            && file.metadata()?.len() == known.bytes
        {
            return Ok((pack, file, known.bytes));
        }
        crate::directory::create(&self.directory)?;
        self.last_number += 1;
        let file = options.create_new(true).open(self.path(self.last_number))?;
        self.packs.insert(self.last_number, Pack::default());
        File::open(&self.directory)?.sync_all()?;
        Ok((self.last_number, file, 0))
    }

    fn enter(&mut self, digest: Digest, location: Location) {
        self.remove(digest);
        self.packs.entry(location.pack).or_default().live_bytes += location.record_bytes();
        self.chunks.insert(digest, location);
    }

    fn length(&self, pack: u64) -> io::Result<u64> {
        Ok(crate::files::size_of(&self.path(pack))?.unwrap_or(0))
    }

    fn path(&self, pack: u64) -> PathBuf {
        self.directory.join(format!("{pack:08}{SUFFIX}"))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const WORDS: [&str; 4] = ["first", "second", "third", "fourth"];

    fn digest(word: &str) -> Digest {
        Digest::of(word.as_bytes())
    }

    fn filled(directory: &Path) -> Packs {
        let mut packs = Packs::new(directory.to_owned());
        for pair in WORDS.map(|it| (digest(it), it.as_bytes())).chunks(2) {
            packs.append(pair).unwrap();
        }
        packs
    }

    fn after_restart(directory: &Path) -> Packs {
        let mut packs = Packs::new(directory.to_owned());
        for file in fs::read_dir(directory).unwrap() {
            let name = file.unwrap().file_name();
            packs
                .scan(number_of(name.to_str().unwrap()).unwrap())
                .unwrap();
        }
        packs
    }

    fn readable(packs: &Packs) -> Vec<&'static str> {
        let is_intact = |word: &&str| {
            let mut buffer = Vec::new();
            packs.read(digest(word), &mut buffer).is_ok() && buffer == word.as_bytes()
        };
        WORDS.into_iter().filter(is_intact).collect()
    }

    #[test]
    fn any_damaged_byte_costs_one_record_and_a_torn_end_only_the_last() {
        let directory = tempfile::tempdir().unwrap();
        let path = filled(directory.path()).path(1);
        let whole = fs::read(&path).unwrap();
        for position in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[position] ^= 1;
            fs::write(&path, damaged).unwrap();
            assert_eq!(readable(&after_restart(directory.path())).len(), 3);
        }
        fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        let mut packs = after_restart(directory.path());
        assert_eq!(readable(&packs), WORDS[..3]);
        packs.append(&[(digest("fourth"), b"fourth")]).unwrap();
        assert_eq!(readable(&after_restart(directory.path())), WORDS);
    }

    #[test]
    fn space_of_removed_chunks_comes_back() {
        let directory = tempfile::tempdir().unwrap();
        let mut packs = filled(directory.path());
        for (count, word) in (1..).zip(WORDS) {
            assert!(packs.remove(digest(word)));
            packs.tidy().unwrap();
            assert_eq!(readable(&packs), WORDS[count..]);
            assert!(readable(&after_restart(directory.path())).ends_with(&WORDS[count..]));
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn deleted_pack_is_noticed_and_takes_no_further_records() {
        let directory = tempfile::tempdir().unwrap();
        let mut packs = filled(directory.path());
        assert!(!packs.have_shrunk().unwrap());
        fs::remove_file(packs.path(1)).unwrap();
        assert!(packs.have_shrunk().unwrap());
        assert_eq!(packs.size(digest("first")).unwrap(), None);
        packs.append(&[(digest("first"), b"first")]).unwrap();
        assert_eq!(readable(&after_restart(directory.path())), ["first"]);
    }
}
