//! The snapshot file, a backup that is independent of any member.
//!
//! It consists of the text `caprock-snapshot`, the format number, the length-prefixed description,
//! the length-prefixed chunks, a length of 0, and the SHA-256 of all preceding bytes. Numbers are 4
//! bytes, big-endian. Every format starts with the text and its number, and ends with the checksum.

use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};
use caprock_proto::caprock::raft as pb;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::disk::identity::FORMAT;
use crate::faults::{self, Fault};
use crate::snapshot::CHUNK_BYTES_MAX;
use crate::{LogIndex, MemberId};

/// The format that this version writes, and the newest one that it reads.
pub const FILE_FORMAT: u32 = 1;
const MAGIC: &[u8] = b"caprock-snapshot";
const CHECKSUM_BYTES: usize = 32;

/// Why a snapshot file cannot be used. Each variant prints as one line.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be read.
    #[error("cannot read {}: {reason}", path.display())]
    Unreadable {
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// The file is not a snapshot.
    #[error("{} is not a Caprock snapshot", path.display())]
    Foreign { path: PathBuf },
    /// A newer version wrote the file.
    #[error(
        "the snapshot {} has format {found}, but this version reads formats up to {known}; use \
         the version that saved it, or a newer one",
        path.display()
    )]
    Newer {
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest format that this version reads.
        known: u32,
    },
    /// The file is incomplete or was modified.
    #[error("the snapshot {} is damaged ({reason}); use another copy", path.display())]
    Damaged {
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
}

/// The description of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The format of the file.
    pub format: u32,
    /// When it was saved, in milliseconds since 1970.
    pub saved_at_ms: i64,
    /// The version of the member that saved it.
    pub version: String,
    /// The ID of the cluster.
    pub cluster_id: String,
    /// The cluster's epoch.
    pub epoch: u64,
    /// The term of the last entry that it contains.
    pub term: u64,
    /// The last entry that it contains.
    pub index: LogIndex,
    /// The members at that entry, as ID, `host:port` and whether each is a voter.
    pub members: Vec<(MemberId, String, bool)>,
    /// Every member id that was ever used.
    pub used_members: Vec<MemberId>,
    /// The size of the state, in bytes.
    pub bytes: u64,
}

/// A snapshot file whose checksum was verified.
#[derive(Debug)]
pub struct SnapshotFile {
    /// The snapshot's description.
    pub info: SnapshotInfo,
    /// The state, in the chunks that the state machine wrote.
    pub chunks: Vec<Bytes>,
    pub(crate) meta: pb::SnapshotMeta,
}

/// Encodes a snapshot file in pieces.
#[derive(Default)]
pub(crate) struct Encoder(Sha256);

impl Encoder {
    pub(crate) fn begin(&mut self, description: &pb::SnapshotFile) -> Bytes {
        let mut piece = BytesMut::from(MAGIC);
        piece.put_u32(FILE_FORMAT);
        self.add(piece, &description.encode_to_vec())
    }

    pub(crate) fn chunk(&mut self, chunk: &Bytes) -> Bytes {
        self.add(BytesMut::new(), chunk)
    }

    pub(crate) fn end(mut self) -> Bytes {
        let mut piece = BytesMut::from(self.add(BytesMut::new(), &[]).as_ref());
        piece.put_slice(&self.0.finalize());
        piece.freeze()
    }

    fn add(&mut self, mut piece: BytesMut, bytes: &[u8]) -> Bytes {
        // Chunks and descriptions are far below 4 GiB.
        piece.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        piece.put_slice(bytes);
        self.0.update(&piece);
        piece.freeze()
    }
}

impl SnapshotFile {
    /// Reads a file and verifies it.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let bytes = std::fs::read(path).map_err(|error| FileError::Unreadable {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
        Self::parse(path, &Bytes::from(bytes))
    }

    /// Verifies the bytes of a file. The path is for error messages.
    pub fn parse(path: &Path, bytes: &Bytes) -> Result<Self, FileError> {
        match Self::parse_outermost(path, bytes)? {
            (file, enclosed) if enclosed.is_empty() => Ok(file),
            (_, enclosed) => Ok(Self::parse_outermost(path, &enclosed)?.0),
        }
    }

    /// Returns the file, and the one that it encloses if it is a cover.
    fn parse_outermost(path: &Path, bytes: &Bytes) -> Result<(Self, Bytes), FileError> {
        let damaged = |reason: &str| FileError::Damaged {
            path: path.to_owned(),
            reason: reason.to_owned(),
        };
        if !bytes.starts_with(MAGIC) {
            let path = path.to_owned();
            return Err(FileError::Foreign { path });
        }
        if bytes.len() < MAGIC.len() + 4 + CHECKSUM_BYTES {
            return Err(damaged("it is truncated"));
        }
        let end = bytes.len() - CHECKSUM_BYTES;
        let trusts = faults::is(Fault::ChecksumNotRead);
        if !trusts && Sha256::digest(&bytes[..end]).as_slice() != &bytes[end..] {
            return Err(damaged(
                "its checksum is wrong: it is incomplete, or was changed",
            ));
        }
        let mut reader = Reader(bytes.slice(MAGIC.len()..end));
        let format = reader
            .number()
            .ok_or_else(|| damaged("the format number is missing"))?;
        if format > FILE_FORMAT {
            return Err(newer(path, format, FILE_FORMAT));
        }
        let description = reader
            .part(usize::MAX)
            .ok_or_else(|| damaged("the description is missing"))?;
        let description = pb::SnapshotFile::decode(description)
            .map_err(|error| damaged(&format!("its description cannot be read: {error}")))?;
        let Some(meta) = description.meta.clone() else {
            return Err(damaged("its description is empty"));
        };
        if meta.format > FORMAT {
            return Err(newer(path, meta.format, FORMAT));
        }
        let mut chunks = Vec::new();
        loop {
            let chunk = reader.part(CHUNK_BYTES_MAX);
            match chunk.ok_or_else(|| damaged("a chunk is truncated"))? {
                chunk if chunk.is_empty() => break,
                chunk => chunks.push(chunk),
            }
        }
        if !reader.0.is_empty() || chunks.len() as u64 != meta.chunk_count {
            return Err(damaged("its chunks do not match its description"));
        }
        let info = info(format, &description, &meta);
        Ok((Self { info, chunks, meta }, description.enclosed))
    }
}

fn newer(path: &Path, found: u32, known: u32) -> FileError {
    FileError::Newer {
        path: path.to_owned(),
        found,
        known,
    }
}

fn info(format: u32, file: &pb::SnapshotFile, meta: &pb::SnapshotMeta) -> SnapshotInfo {
    let cluster = crate::engine::state_machine::cluster_of(meta);
    let last = meta.last_log_id.unwrap_or_default();
    SnapshotInfo {
        format,
        saved_at_ms: file.saved_at_ms,
        version: file.version.clone(),
        cluster_id: cluster.cluster_id,
        epoch: cluster.epoch,
        term: last.term,
        index: LogIndex(last.index),
        members: list_members(meta.membership.as_ref()),
        used_members: cluster.used.into_iter().collect(),
        bytes: meta.byte_count,
    }
}

/// Lists each member's ID, address and voter status, ordered by ID.
pub(crate) fn list_members(membership: Option<&pb::Membership>) -> Vec<(MemberId, String, bool)> {
    let Some(membership) = membership else {
        return Vec::new();
    };
    let votes = |id: &MemberId| {
        membership
            .configs
            .iter()
            .any(|set| set.members.contains(id))
    };
    let mut members: Vec<_> = membership
        .addresses
        .iter()
        .map(|(id, address)| (*id, address.clone(), votes(id)))
        .collect();
    members.sort();
    members
}

struct Reader(Bytes);

impl Reader {
    fn number(&mut self) -> Option<u32> {
        (self.0.len() >= 4).then(|| bytes::Buf::get_u32(&mut self.0))
    }

    fn part(&mut self, limit: usize) -> Option<Bytes> {
        let length = usize::try_from(self.number()?).ok()?;
        (length <= limit.min(self.0.len())).then(|| self.0.split_to(length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(change: impl FnOnce(&mut pb::SnapshotMeta)) -> Vec<u8> {
        let mut meta = pb::SnapshotMeta {
            format: FORMAT,
            last_log_id: Some(pb::LogId { term: 3, index: 9 }),
            cluster_id: "c".to_owned(),
            chunk_count: 2,
            ..pb::SnapshotMeta::default()
        };
        change(&mut meta);
        let description = pb::SnapshotFile {
            saved_at_ms: 7,
            version: "v".to_owned(),
            meta: Some(meta),
            enclosed: Bytes::new(),
        };
        let mut encoder = Encoder::default();
        let mut bytes = encoder.begin(&description).to_vec();
        bytes.extend(encoder.chunk(&Bytes::from_static(b"one")));
        bytes.extend(encoder.chunk(&Bytes::from_static(b"two")));
        bytes.extend(encoder.end());
        bytes
    }

    fn parse(bytes: Vec<u8>) -> Result<SnapshotFile, FileError> {
        SnapshotFile::parse(Path::new("s"), &Bytes::from(bytes))
    }

    #[test]
    fn snapshot_file_round_trips() {
        let file = parse(encoded(|_| ())).unwrap();
        assert_eq!(file.chunks, [&b"one"[..], b"two"]);
        assert_eq!((file.info.term, file.info.index.0), (3, 9));
        assert_eq!((file.info.epoch, file.info.saved_at_ms), (1, 7));
    }

    #[test]
    fn cover_is_read_as_the_file_that_it_encloses() {
        let inner = encoded(|_| ());
        let file = parse(inner.clone()).unwrap();
        let mut encoder = Encoder::default();
        let begin = encoder.begin(&pb::SnapshotFile {
            meta: Some(pb::SnapshotMeta {
                chunk_count: 1,
                epoch: u64::MAX,
                ..file.meta.clone()
            }),
            enclosed: inner.into(),
            ..pb::SnapshotFile::default()
        });
        let summary = encoder.chunk(&Bytes::from_static(b"summary"));
        let read = parse([begin, summary, encoder.end()].concat()).unwrap();
        assert_eq!((read.info, read.chunks), (file.info, file.chunks));
    }

    #[test]
    fn every_truncation_and_changed_byte_is_detected() {
        let good = encoded(|_| ());
        for length in 0..good.len() {
            assert!(parse(good[..length].to_vec()).is_err(), "{length} bytes");
        }
        for place in 0..good.len() {
            let mut bad = good.clone();
            bad[place] ^= 0x10;
            assert!(parse(bad).is_err(), "byte {place}");
        }
        let mut longer = good;
        longer.push(0);
        assert!(parse(longer).is_err());
    }

    #[test]
    fn newer_format_is_reported_as_unsupported() {
        let error = parse(encoded(|meta| meta.format = FORMAT + 1)).unwrap_err();
        assert!(matches!(error, FileError::Newer { .. }), "{error}");
        let mut newer = encoded(|_| ());
        newer.truncate(newer.len() - CHECKSUM_BYTES);
        newer[MAGIC.len() + 3] = 9;
        let checksum = Sha256::digest(&newer);
        newer.extend(checksum);
        let error = parse(newer).unwrap_err();
        assert!(error.to_string().contains("format 9"), "{error}");
    }

    #[test]
    fn unrelated_file_is_reported_as_not_a_snapshot() {
        let error = parse(b"#!/bin/sh".to_vec()).unwrap_err();
        assert!(matches!(error, FileError::Foreign { .. }), "{error}");
    }
}
