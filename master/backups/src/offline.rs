//! Offline operations on snapshot files and on the data directories of stopped members. The
//! replicated log stores bytes; this module interprets them as a registry.

mod quarantining;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use caprock_explain::ClusterView;
use caprock_job_runner::quarantine;
use caprock_jobs::JobId;
use caprock_jobs::record::trees::{self, TREE_PREFIX, TreeRecord};
use caprock_jobs::view::quarantine::{Item, Restart};
use caprock_leader::cluster_view_of;
use caprock_master_keys::pki::restore::{self as ca, Ca, Keys};
use caprock_master_keys::secrets;
use caprock_master_state::machine::RegistryMachine;
use caprock_master_state::published::{Published, Shown};
use caprock_model::Millis;
use caprock_pki::UnlockKey;
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::snapshot_chunk::Chunk;
use caprock_proto::caprock::registry::{Entry, JobRecord};
pub use caprock_raft_store::offline::{
    NewEpoch, Recovered, RestoreTarget, Survey, TailEntry, next_epoch, survey,
};
pub use caprock_raft_store::{FileError, OpenError, SnapshotFile, SnapshotInfo};
use caprock_raft_store::{LogIndex, StateMachine};
use caprock_registry::Registry;

use crate::snapshot_file;
use crate::workspaces::{Catalog, import};

/// The kinds of records that are counted, in display order.
const NOUNS: [&str; 16] = [
    "agents",
    "removed agents",
    "frameworks",
    "completed frameworks",
    "tasks",
    "unreachable tasks",
    "completed tasks",
    "executors",
    "operations",
    "quotas",
    "weights",
    "idempotency keys",
    "records of jobs",
    "secrets",
    "join tokens",
    "certificates",
];

const NEWER_RECORDS: &str = "records of a newer version";

/// A summary of a registry's contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    /// SHA-256 over all records, as hexadecimal digits.
    pub digest: String,
    /// The number of records of each kind.
    pub counts: Vec<(&'static str, u64)>,
    /// The encrypted private key of the signing CA, if there is one.
    pub sealed_ca_key: Option<Bytes>,
    /// The keys that encrypt its secrets.
    pub secret_key_ids: Vec<Bytes>,
    /// The workspaces of its unfinished jobs that the store had not lost.
    pub workspaces: Vec<TreeRecord>,
}

impl Contents {
    fn empty() -> Self {
        Self {
            digest: String::new(),
            counts: NOUNS.map(|noun| (noun, 0)).to_vec(),
            sealed_ca_key: None,
            secret_key_ids: Vec::new(),
            workspaces: Vec::new(),
        }
    }

    /// Verifies and summarizes the records of a file, without rebuilding its registry.
    pub(crate) fn of_records(file: &SnapshotFile) -> anyhow::Result<Self> {
        let (mut contents, mut of_jobs) = (Self::empty(), Vec::<JobRecord>::new());
        let verified = snapshot_file::verify(&file.chunks, |chunk| {
            if let Chunk::Job(record) = &chunk
                && ["job/", "version/", TREE_PREFIX]
                    .iter()
                    .any(|it| record.key.starts_with(it))
            {
                of_jobs.push(record.clone());
            }
            contents.add(chunk);
        })?;
        contents.digest = verified.digest.to_string();
        if verified.newer_records > 0 {
            contents
                .counts
                .push((NEWER_RECORDS, verified.newer_records));
        }
        if of_jobs.iter().any(|it| it.key.starts_with(TREE_PREFIX)) {
            let registry = Registry::of_job_records(&of_jobs);
            contents.workspaces = trees::workspaces_of_unfinished_jobs(&registry);
            contents.workspaces.retain(|it| !it.lost);
        }
        Ok(contents)
    }

    fn add(&mut self, chunk: Chunk) {
        let noun = noun(&chunk);
        if let Some((_, count)) = self.counts.iter_mut().find(|(it, _)| Some(*it) == noun) {
            *count += 1;
        }
        match chunk {
            Chunk::Authorities(mut all) => {
                self.sealed_ca_key = all.authorities.pop().map(|ca| ca.sealed_key);
            }
            Chunk::Secret(secret) if !self.secret_key_ids.contains(&secret.key_id) => {
                self.secret_key_ids.push(secret.key_id);
            }
            _ => {}
        }
    }

    /// Returns whether it has a CA or secrets.
    pub fn needs_keys(&self) -> bool {
        self.sealed_ca_key.is_some() || !self.secret_key_ids.is_empty()
    }

    /// Returns whether these keys decrypt its CA and all of its secrets.
    pub fn is_opened_by(&self, keys: &[UnlockKey]) -> bool {
        let opens = |sealed: &Bytes| keys.iter().any(|key| key.open(sealed).is_ok());
        let is_given = |id: &Bytes| keys.iter().any(|key| secrets::key_id(key) == id);
        self.sealed_ca_key.iter().all(opens) && self.secret_key_ids.iter().all(is_given)
    }
}

/// Verifies the digest of a snapshot file and counts its records. If this build knows all of them,
/// it also checks that a registry can be rebuilt from them.
///
/// # Errors
/// Fails if the snapshot has a newer format, is incomplete, or does not match its digest.
pub fn contents(file: &SnapshotFile) -> anyhow::Result<Contents> {
    let contents = Contents::of_records(file)?;
    if contents.counts.iter().all(|(it, _)| *it != NEWER_RECORDS) {
        rebuild(file)?;
    }
    Ok(contents)
}

/// Returns the workspaces that a backup must have beside this snapshot.
///
/// # Errors
/// Fails if the snapshot is damaged.
pub fn workspaces(file: &SnapshotFile) -> anyhow::Result<Vec<TreeRecord>> {
    Ok(Contents::of_records(file)?.workspaces)
}

/// Rebuilds the registry of a snapshot file.
fn rebuild(file: &SnapshotFile) -> anyhow::Result<Arc<Published>> {
    let (mut machine, published) = machine();
    let Err(error) = machine.restore(&mut file.chunks.iter().cloned().map(Ok)) else {
        return Ok(published);
    };
    anyhow::ensure!(
        snapshot_file::verify(&file.chunks, drop)?.newer_records == 0,
        "the snapshot is intact, but has records that this version does not know; use version {} \
         or a newer one",
        file.info.version
    );
    Err(error)
}

/// Creates the data directory of a member from a snapshot file, with its keys, certificate and
/// workspaces. Returns the index at which the log continues, and what is quarantined before any
/// agent reports.
///
/// # Errors
/// Fails if the snapshot or its key is unusable, or the directory is not empty. Both are checked
/// before anything is written.
pub fn restore(
    file: SnapshotFile,
    target: &RestoreTarget,
    keys: &Keys,
    restart: Restart,
    workspaces: &Catalog,
) -> anyhow::Result<(LogIndex, Ca, Vec<Item>)> {
    create_directory(file, target, keys, restart, Purpose::Restore(workspaces))
}

/// What a data directory is created for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose<'a> {
    /// It also gets the keys, and these workspaces.
    Restore(&'a Catalog),
    /// It gets only the log.
    Rehearsal,
}

pub(crate) fn create_directory(
    mut file: SnapshotFile,
    target: &RestoreTarget,
    keys: &Keys,
    restart: Restart,
    purpose: Purpose<'_>,
) -> anyhow::Result<(LogIndex, Ca, Vec<Item>)> {
    let published = rebuild(&file)?;
    let mut registry = Registry::clone(&published.registry());
    let prepared = ca::prepare(&mut registry, target, keys)?;
    let secret_keys = secrets::restore::select(&mut registry, keys)?;
    quarantine::begin(&mut registry, restart);
    if restart == Restart::Restore {
        registry.hold_backup_command();
    }
    let quarantined = quarantine::list(&registry);
    file.chunks.clear();
    RegistryMachine::frozen(registry, published).write(&mut |piece| {
        file.chunks.push(piece);
        Ok(())
    })?;
    let index = caprock_raft_store::offline::restore(&file, target, &|| {
        let Purpose::Restore(workspaces) = purpose else {
            return Ok(());
        };
        import::prepare(workspaces, &target.data_dir)?;
        prepared.write(&target.data_dir)?;
        Ok(secrets::restore::write(&secret_keys, &target.data_dir)?)
    })?;
    Ok((index, prepared.ca, quarantined))
}

/// Returns the allocator's view of a snapshot file; see `caprock_leader::cluster_view_of`.
///
/// # Errors
/// Fails like [`contents`].
pub fn cluster_view(file: &SnapshotFile) -> anyhow::Result<ClusterView> {
    let published = rebuild(file)?;
    let saved_at = Millis(file.info.saved_at_ms);
    let registry = published.registry();
    Ok(cluster_view_of(
        &registry,
        &caprock_leader::Config::default(),
        saved_at,
    ))
}

/// What a recovery from a member that was behind puts at risk.
#[derive(Debug, Clone)]
pub struct Risks {
    /// The time of the last change that the member has, if it is known.
    pub last_change: Option<Millis>,
    /// The batch jobs and schedules that may run again, with their names.
    pub jobs: Vec<(JobId, String)>,
}

/// Inspects the data directory of a stopped member, and replays its log.
///
/// # Errors
/// Fails if the directory is in use, does not belong to a member, or is corrupted.
pub fn examine(data_dir: &Path) -> anyhow::Result<(Survey, Contents, Risks)> {
    let machine = quarantining::Quarantining::new(Restart::Restore);
    let (published, last_entry_ms) = (
        Arc::clone(&machine.published),
        Arc::clone(&machine.last_entry_ms),
    );
    let survey = caprock_raft_store::offline::recover_dry(data_dir, machine)?;
    let registry = published.registry();
    let of_log = Some(last_entry_ms.load(Ordering::Relaxed)).filter(|it| *it > 0);
    let of_snapshot = || registry.audit_records().map(|it| it.time_ms).max();
    let risks = Risks {
        last_change: of_log.or_else(of_snapshot).map(Millis),
        jobs: quarantine::repeatable(&registry),
    };
    Ok((survey, count(&registry), risks))
}

/// Returns the registry of a stopped member, or `None` if it has never seen its cluster formed.
///
/// # Errors
/// Fails if the directory is in use, full or corrupted.
pub fn stored_registry(data_dir: &Path) -> Result<Option<Arc<Registry>>, OpenError> {
    if !caprock_raft_store::offline::has_cluster(data_dir)? {
        return Ok(None);
    }
    let (machine, published) = machine();
    caprock_raft_store::offline::recover_dry(data_dir, machine)?;
    Ok(Some(published.registry_to_keep()))
}

/// Makes the member of this directory the only one of its cluster, in a new epoch.
///
/// # Errors
/// Fails like [`examine`], and then leaves the directory unchanged.
pub fn recover(data_dir: &Path, epoch: NewEpoch, restart: Restart) -> anyhow::Result<Recovered> {
    let machine = quarantining::Quarantining::new(restart);
    Ok(caprock_raft_store::offline::recover(
        data_dir, epoch, machine,
    )?)
}

/// Returns the name of a log entry's command, such as `Launch`.
pub fn command_name(command: &Bytes) -> String {
    match Entry::from_protobuf(command).map(|entry| entry.command) {
        Ok(Some(command)) => {
            let text = format!("{command:?}");
            text.split('(').next().unwrap_or_default().to_owned()
        }
        Ok(None) => "a command of a newer version".to_owned(),
        Err(error) => format!("not readable: {error}"),
    }
}

pub(crate) fn machine() -> (RegistryMachine, Arc<Published>) {
    let published = Arc::new(Published::new(Shown {
        completed_frameworks: 0,
        completed_tasks_per_framework: 0,
        unreachable_tasks_per_framework: 0,
    }));
    (RegistryMachine::new(Arc::clone(&published)), published)
}

fn count(registry: &Registry) -> Contents {
    let mut contents = Contents::empty();
    for chunk in registry.chunks().filter_map(|chunk| chunk.chunk) {
        contents.add(chunk);
    }
    contents.digest = registry.digest().to_string();
    contents
}

fn noun(chunk: &Chunk) -> Option<&'static str> {
    Some(match chunk {
        Chunk::Agent(_) => "agents",
        Chunk::RemovedAgent(_) => "removed agents",
        Chunk::Framework(_) => "frameworks",
        Chunk::CompletedFramework(_) => "completed frameworks",
        Chunk::Task(_) => "tasks",
        Chunk::UnreachableTask(_) => "unreachable tasks",
        Chunk::CompletedTask(_) => "completed tasks",
        Chunk::Executor(_) => "executors",
        Chunk::Operation(_) => "operations",
        Chunk::Quota(_) => "quotas",
        Chunk::Weight(_) => "weights",
        Chunk::IdempotentOutcome(_) => "idempotency keys",
        Chunk::Job(_) => "records of jobs",
        Chunk::Secret(_) => "secrets",
        Chunk::Team(_) => "teams",
        Chunk::Openings(_) => "tables of openings",
        Chunk::RevokedUser(_) => "revoked users",
        Chunk::EndedTokens(_) => "logouts",
        Chunk::JoinToken(_) => "join tokens",
        Chunk::Certificate(_) => "certificates",
        Chunk::Header(_)
        | Chunk::Trailer(_)
        | Chunk::HistoryLimits(_)
        | Chunk::Revision(_)
        | Chunk::Settings(_)
        | Chunk::Maintenance(_)
        | Chunk::Migration(_)
        | Chunk::Hold(_)
        | Chunk::Authorities(_)
        | Chunk::Audit(_) => {
            return None;
        }
    })
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::{CreateCluster, entry};
    use caprock_registry::{FORMAT, Limits};

    use super::*;

    #[test]
    fn entry_description_is_the_name_of_its_command() {
        let create = CreateCluster::default();
        let entry = Entry {
            format: FORMAT,
            command: Some(entry::Command::CreateCluster(create)),
            ..Entry::default()
        };
        let bytes = Bytes::from(entry.to_protobuf());
        assert_eq!(command_name(&bytes), "CreateCluster");
        assert!(command_name(&Bytes::from_static(&[0xff])).contains("not readable"));
    }

    #[test]
    fn zero_counts_are_listed() {
        let contents = count(&Registry::new(Limits::default()));
        assert_eq!(contents.counts.len(), NOUNS.len());
        assert!(contents.counts.iter().all(|(_, count)| *count == 0));
        assert_eq!(contents.digest.len(), 64);
    }
}
