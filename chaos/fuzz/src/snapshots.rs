//! Fuzzes snapshots. Corrupt ones are rejected, and accepted ones give the same state on every
//! member. The digest would reject nearly every mutation, so the target also tries the input with a
//! recomputed trailer.

use bytes::Bytes;
use caprock_proto::caprock::registry::snapshot_chunk::Chunk;
use caprock_proto::caprock::registry::{SnapshotChunk, SnapshotTrailer};
use caprock_registry::{Registry, RestoreError};
use prost::Message;

use crate::leader;

/// Reads the input as length-delimited protobuf chunks.
pub fn run(input: &[u8]) {
    let mut rest = Bytes::copy_from_slice(input);
    let mut chunks = Vec::new();
    while !rest.is_empty() {
        match SnapshotChunk::decode_length_delimited(&mut rest) {
            Ok(chunk) => chunks.push(chunk),
            Err(_) => break,
        }
    }
    check(chunks.clone());
    fit(&mut chunks);
    check(chunks);
}

fn check(chunks: Vec<SnapshotChunk>) {
    let Ok(registry) = Registry::restore(chunks) else {
        return;
    };
    let again = Registry::restore(registry.chunks()).expect("what was read is written whole");
    assert_eq!(again.digest(), registry.digest());
    assert_eq!(again.applied(), registry.applied());
}

/// Replaces the trailer with one that matches the preceding chunks.
fn fit(chunks: &mut Vec<SnapshotChunk>) {
    chunks.retain(|chunk| !matches!(chunk.chunk, Some(Chunk::Trailer(_))));
    let trailer = |count: usize, digest: Vec<u8>| SnapshotChunk {
        chunk: Some(Chunk::Trailer(SnapshotTrailer {
            chunks: count as u64,
            digest: digest.into(),
        })),
    };
    let count = chunks.len();
    let guess = chunks.iter().cloned().chain([trailer(count, vec![0; 32])]);
    if let Err(RestoreError::DigestMismatch { found, .. }) = Registry::restore(guess) {
        chunks.push(trailer(count, found.0.to_vec()));
    }
}

/// Returns the snapshots of the states that the leader of [`leader`] reaches.
pub fn seeds() -> Vec<Vec<u8>> {
    let snapshot = |input: &Vec<u8>| {
        let mut bytes = Vec::new();
        for chunk in leader::registry_of(input).chunks() {
            bytes.extend(chunk.encode_length_delimited_to_vec());
        }
        bytes
    };
    leader::seeds().iter().map(snapshot).collect()
}
