//! Reads the records of a snapshot file without rebuilding the registry, so that a client can
//! verify a snapshot from masters that are newer than itself.

use anyhow::{Context, bail, ensure};
use bytes::{Bytes, BytesMut};
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::SnapshotChunk;
use caprock_proto::caprock::registry::snapshot_chunk::Chunk;
use caprock_registry::{Digest, FORMAT, Hasher, REVISION, RestoreError, Unsupported};

/// The result of a successful verification.
#[derive(Debug)]
pub(crate) struct Verified {
    pub digest: Digest,
    /// The number of records that are of an unknown kind, have unknown fields, or name a newer log
    /// revision.
    pub newer_records: u64,
}

/// Verifies the number and the digest of the records as they are stored. Calls `visit` with the
/// part that this build understands of each, from the header to the last one before the trailer.
pub(crate) fn verify(pieces: &[Bytes], mut visit: impl FnMut(Chunk)) -> anyhow::Result<Verified> {
    let (mut pieces, mut rest) = (pieces.iter(), BytesMut::new());
    let (mut hasher, mut found, mut newer_records) = (None::<Hasher>, 0, 0);
    let trailer = loop {
        let record = next_record(&mut pieces, &mut rest)?;
        let record = record.ok_or(RestoreError::Truncated { found })?;
        let decoded = SnapshotChunk::from_delimited(record.clone())?;
        let length = decoded.protobuf_len();
        newer_records += u64::from(prost::length_delimiter_len(length) + length < record.len());
        if matches!(decoded.chunk, Some(Chunk::Revision(it)) if it > REVISION) {
            newer_records += 1;
        }
        match (&decoded.chunk, &mut hasher) {
            (Some(Chunk::Header(header)), None) => {
                let found = header.format;
                ensure!(found <= FORMAT, Unsupported::Newer { found });
                hasher = Some(Hasher::of_cluster(&header.cluster_id));
            }
            (_, None) => bail!(RestoreError::NoHeader),
            (Some(Chunk::Header(_)), _) => bail!(RestoreError::Disordered),
            (Some(Chunk::Trailer(trailer)), _) => break trailer.clone(),
            (_, Some(hasher)) => hasher.add_encoded(&record),
        }
        decoded.chunk.into_iter().for_each(&mut visit);
        found += 1;
    };
    let is_last = next_record(&mut pieces, &mut rest)?.is_none();
    ensure!(is_last, RestoreError::Disordered);
    let expected = trailer.chunks;
    ensure!(
        expected == found,
        RestoreError::ChunkCount { expected, found }
    );
    let digest = hasher.context(RestoreError::NoHeader)?.finish();
    ensure!(
        trailer.digest == digest.0[..],
        "the snapshot's records do not match its digest"
    );
    Ok(Verified {
        digest,
        newer_records,
    })
}

/// Returns the next record with its length prefix. A record may span several pieces.
fn next_record<'a>(
    pieces: &mut impl Iterator<Item = &'a Bytes>,
    rest: &mut BytesMut,
) -> anyhow::Result<Option<Bytes>> {
    loop {
        let mut body = &rest[..];
        if let Ok(length) = prost::decode_length_delimiter(&mut body)
            && length <= body.len()
        {
            let end = rest.len() - body.len() + length;
            return Ok(Some(rest.split_to(end).freeze()));
        }
        match pieces.next() {
            Some(piece) => rest.extend_from_slice(piece),
            None if rest.is_empty() => return Ok(None),
            None => bail!("the snapshot ends inside a record"),
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::{JobRecord, SnapshotHeader, SnapshotTrailer};

    use super::*;

    fn encoded(chunk: Chunk) -> Vec<u8> {
        SnapshotChunk { chunk: Some(chunk) }.to_delimited()
    }

    /// Returns a snapshot of a future release, with a job record that has one more field and a
    /// record of a new kind.
    fn from_the_future() -> Vec<u8> {
        let header = encoded(Chunk::Header(SnapshotHeader {
            format: FORMAT,
            ..SnapshotHeader::default()
        }));
        // Field 50, the job record, holds a key and the number 1 in field 15.
        let job = vec![8, 0x92, 0x03, 5, 0x0a, 1, b'k', 0x78, 1];
        // Field 2000 holds an empty message.
        let unknown = vec![3, 0x82, 0x7d, 0];
        let mut hasher = Hasher::of_cluster("");
        hasher.add_encoded(&[&job[..], &unknown].concat());
        let digest = hasher.finish().0.to_vec().into();
        let trailer = encoded(Chunk::Trailer(SnapshotTrailer { chunks: 3, digest }));
        [header, job, unknown, trailer].concat()
    }

    #[test]
    fn unknown_records_and_fields_are_verified_in_pieces_of_any_size() {
        let bytes = from_the_future();
        for size in 1..=bytes.len() {
            let pieces: Vec<Bytes> = bytes.chunks(size).map(Bytes::copy_from_slice).collect();
            let mut known = Vec::new();
            let verified = verify(&pieces, |chunk| known.push(chunk)).unwrap();
            assert_eq!(verified.newer_records, 2);
            let job = JobRecord {
                key: "k".to_owned(),
                ..JobRecord::default()
            };
            assert_eq!(known[1..], [Chunk::Job(job)]);
        }
    }

    #[test]
    fn truncation_or_a_change_of_an_unknown_field_is_detected() {
        let mut bytes = from_the_future();
        for length in 0..bytes.len() {
            assert!(verify(&[bytes[..length].to_vec().into()], drop).is_err());
        }
        let field = bytes.iter().position(|byte| *byte == 0x78).unwrap();
        bytes[field + 1] = 2;
        let error = verify(&[bytes.into()], drop).unwrap_err();
        assert!(error.to_string().contains("digest"), "{error}");
    }
}
