//! Snapshot files for the CLIs of releases 0.1.0 to 0.3.0. They verify a file by rebuilding the
//! registry, so any record or field that they do not know fails the digest. Their requests are
//! identical, so one file has to satisfy all of them.
//!
//! That file is a cover. It encloses the actual file in a field that they ignore. Its own records
//! are a summary in the schema of 0.1.0, from which they count agents, frameworks and tasks.

use std::path::Path;
use std::sync::Arc;

use anyhow::ensure;
use bytes::Bytes;
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::snapshot_chunk::Chunk;
use caprock_proto::caprock::registry::{
    AgentDescription, AgentRecord, AuthoritiesRecord, AuthorityRecord, FrameworkRecord,
    MaintenanceRecord, SnapshotChunk, SnapshotTrailer, TaskRecord,
};
use caprock_raft_store::{CHUNK_BYTES_MAX, SnapshotFile};
use caprock_registry::Hasher;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use crate::secrets::SecretStore;

/// The length of the cover's description, which holds the file, must fit in 32 bits.
const ENCLOSED_BYTES_MAX: usize = 4_000_000_000;

pub type Pieces = BoxStream<'static, anyhow::Result<Bytes>>;

/// Converts the pieces of a snapshot file to those of a cover that encloses it.
pub fn with_cover(secrets: Arc<SecretStore>, pieces: Pieces) -> Pieces {
    let covered = async move {
        let pieces: Vec<Bytes> = pieces.try_collect().await?;
        let covered = tokio::task::spawn_blocking(move || {
            let bytes = Bytes::from(pieces.concat());
            drop(pieces);
            ensure!(
                bytes.len() <= ENCLOSED_BYTES_MAX,
                "the snapshot is too large for this CLI; upgrade it"
            );
            let file = SnapshotFile::parse(Path::new("of this member"), &bytes)?;
            let summary = summary(&file.chunks, |id| {
                Ok(secrets.keys.keyring.stand_in_for_ca(id)?)
            })?;
            Ok(file.enclose(bytes, &summary))
        });
        anyhow::Ok(stream::iter(covered.await??).map(anyhow::Ok))
    };
    stream::once(covered).try_flatten().boxed()
}

/// Returns the chunks of the summary. `stand_in` gives a sealed CA key for the key of a secret.
fn summary(
    pieces: &[Bytes],
    stand_in: impl FnOnce(&[u8]) -> anyhow::Result<Bytes>,
) -> anyhow::Result<Vec<Bytes>> {
    let (mut records, mut hasher) = (Vec::new(), Hasher::of_cluster(""));
    let (mut sealed_key, mut secret_key_id) = (None, None);
    super::verify(pieces, |chunk| match chunk {
        Chunk::Header(header) => {
            hasher = Hasher::of_cluster(&header.cluster_id);
            records.push(encode(Chunk::Header(header)));
        }
        Chunk::Authorities(mut all) => sealed_key = all.authorities.pop().map(|it| it.sealed_key),
        Chunk::Secret(secret) => secret_key_id = Some(secret.key_id),
        other => {
            // These releases cannot read a record that spans two chunks.
            let record = in_first_schema(other).map(encode);
            if let Some(record) = record.filter(|record| record.len() <= CHUNK_BYTES_MAX) {
                hasher.add_encoded(&record);
                records.push(record);
            }
        }
    })?;
    if let (None, Some(id)) = (&sealed_key, secret_key_id) {
        sealed_key = Some(stand_in(&id)?);
    }
    records.extend(sealed_key.map(key_request));
    records.push(encode(Chunk::Trailer(SnapshotTrailer {
        chunks: records.len() as u64,
        digest: hasher.finish().0.to_vec().into(),
    })));
    Ok(records)
}

fn encode(chunk: Chunk) -> Bytes {
    let chunk = SnapshotChunk { chunk: Some(chunk) };
    chunk.to_delimited().into()
}

/// Returns a record that makes the CLI of 0.3.0 save the keys beside the file, which it does if it
/// finds a CA. A CA of generation 0 is not part of the digest. Release 0.1.0 knows no CAs, and
/// reads the empty maintenance record that the CA overrides for later releases.
fn key_request(sealed_key: Bytes) -> Bytes {
    let authority = AuthorityRecord {
        sealed_key,
        ..AuthorityRecord::default()
    };
    let mut fields = Vec::new();
    Chunk::Maintenance(MaintenanceRecord::default()).encode(&mut fields);
    let authorities = AuthoritiesRecord {
        authorities: vec![authority],
        ..AuthoritiesRecord::default()
    };
    Chunk::Authorities(authorities).encode(&mut fields);
    let mut record = Vec::new();
    prost::encoding::encode_varint(fields.len() as u64, &mut record);
    [record, fields].concat().into()
}

/// Returns the part of a record that 0.1.0 knows, if the summary has records of its kind.
fn in_first_schema(chunk: Chunk) -> Option<Chunk> {
    /// Copies the named fields, so that fields which are added later stay out.
    macro_rules! only {
        ($kind:ident, $record:ident: $($field:ident),*) => {{
            let mut kept = $kind::default();
            ($(kept.$field,)*) = ($($record.$field,)*);
            kept
        }};
    }
    let description = |it: AgentDescription| {
        only!(AgentDescription, it: agent_id, info, version, address, registration_id,
            capabilities)
    };
    let agent = |mut it: AgentRecord| {
        it.description = it.description.map(description);
        only!(AgentRecord, it: description, reachability, registered_ms, unreachable_ms,
            total)
    };
    let framework = |it: FrameworkRecord| {
        only!(FrameworkRecord, it: info, subscribed, registered_ms,
            unregistered_ms)
    };
    let task = |it: TaskRecord| {
        only!(TaskRecord, it: info, framework_id, state, latest_state, group, unreachable,
            executor_id)
    };
    Some(match chunk {
        Chunk::Agent(it) => Chunk::Agent(agent(it)),
        Chunk::Framework(it) => Chunk::Framework(framework(it)),
        Chunk::CompletedFramework(it) => Chunk::CompletedFramework(framework(it)),
        Chunk::Task(it) => Chunk::Task(task(it)),
        Chunk::UnreachableTask(it) => Chunk::UnreachableTask(task(it)),
        Chunk::CompletedTask(it) => Chunk::CompletedTask(task(it)),
        Chunk::Quota(_) | Chunk::Weight(_) => chunk,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use caprock_registry::Registry;
    use prost::encoding::{DecodeContext, decode_key, skip_field};

    use super::*;

    /// Returns the numbers of the fields of a record.
    fn kinds(mut record: &[u8]) -> Vec<u32> {
        prost::decode_length_delimiter(&mut record).unwrap();
        let mut kinds = Vec::new();
        while !record.is_empty() {
            let (number, wire_type) = decode_key(&mut record).unwrap();
            skip_field(wire_type, number, &mut record, DecodeContext::default()).unwrap();
            kinds.push(number);
        }
        kinds
    }

    /// Released CLIs rebuild the registry from the summary. `script/rolling-upgrade` runs them.
    #[test]
    fn summary_of_every_fixture_is_a_snapshot_in_the_first_schema() {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures");
        let releases = fixtures.read_dir().unwrap().map(|it| it.unwrap().path());
        let files = releases.flat_map(|it| [it.join("snapshot"), it.join("secure.snapshot")]);
        let mut with_ca = 0;
        for path in files.filter(|path| path.exists()) {
            let file = SnapshotFile::read(&path).unwrap();
            let whole = crate::offline::contents(&file).unwrap();
            let summary = summary(&file.chunks, |_| Ok(Bytes::new())).unwrap();
            // Kinds from 50 on are newer than 0.1.0.
            assert!(summary.iter().all(|record| kinds(record)[0] < 50));
            let decode = |record: &Bytes| SnapshotChunk::from_delimited(&record[..]);
            let chunks = summary.iter().map(|record| decode(record).unwrap());
            let registry = Registry::restore(chunks).unwrap();
            assert!(
                whole
                    .counts
                    .contains(&("agents", registry.agents().len() as u64))
            );
            let ca = registry.pki().authorities().last();
            assert_eq!(ca.map(|ca| ca.sealed_key.clone()), whole.sealed_ca_key);
            with_ca += usize::from(ca.is_some());
        }
        assert!(with_ca > 0);
    }
}
