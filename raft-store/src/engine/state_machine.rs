//! Implements openraft's state machine: drives the application's state machine, keeps the cluster's
//! own metadata, and builds and installs snapshots.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use caprock_model::marks;
use caprock_proto::caprock::raft as pb;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::MemberId;
use crate::compaction::deferral::Deferral;
use crate::compaction::log_sizes::LogSizes;
use crate::disk::blocking::blocking;
use crate::disk::identity::{FIRST_EPOCH, FORMAT, MemberIdentity};
use crate::engine::convert::{
    log_id_from_proto, log_id_to_proto, membership_to_proto, stored_membership_from_proto,
};
use crate::engine::types::{
    ClusterState, Command, LogId, Membership, Payload, Reply, SnapshotMeta, StoredMembership,
    TypeConfig,
};
use crate::faults::{self, Fault};
use crate::machine::{Committed, ErasedMachine, FrozenState};
use crate::simulation::World;
use crate::simulation::determinism;
use crate::snapshot::{Generation, Pace, SnapshotStore};

/// The engine, with this state machine.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateStore>;

/// The maximum number of commands and bytes that the machine applies in one batch.
const BATCH_COMMANDS: usize = 1024;
const BATCH_BYTES: usize = 4 * 1024 * 1024;

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Arc<Generation>>;
type Responder = Option<ApplyResponder<TypeConfig>>;

pub(crate) struct StateStore {
    // This is the application's state machine. The lock exists only because openraft requires
    // `Sync`, and is never contended. The value is `None` while another thread restores a snapshot,
    // and after a restore has failed.
    machine: Mutex<Option<Box<dyn ErasedMachine>>>,
    applied: Option<LogId>,
    membership: StoredMembership,
    cluster: watch::Sender<ClusterState>,
    snapshots: Arc<SnapshotStore>,
    identity: Arc<MemberIdentity>,
    sizes: Option<Arc<LogSizes>>,
    deferral: Option<Arc<Deferral>>,
    world: Option<Arc<dyn World>>,
    /// The state before the last command. It is used only in a build with injected faults.
    stale: Mutex<Option<Box<dyn FrozenState>>>,
}

impl StateStore {
    pub(crate) fn new(
        machine: Box<dyn ErasedMachine>,
        snapshots: Arc<SnapshotStore>,
        identity: Arc<MemberIdentity>,
    ) -> Self {
        Self {
            machine: Mutex::new(Some(machine)),
            applied: None,
            membership: StoredMembership::default(),
            cluster: watch::Sender::new(ClusterState::default()),
            snapshots,
            identity,
            sizes: None,
            deferral: None,
            world: None,
            stale: Mutex::new(None),
        }
    }

    /// Records the size of all commands that are applied from now on.
    pub(crate) fn record_sizes(&mut self, sizes: Arc<LogSizes>) {
        self.sizes = Some(sizes);
    }

    /// Lets `deferral` postpone the snapshots that the engine's policy asks for.
    pub(crate) fn defer_snapshots(&mut self, deferral: Arc<Deferral>) {
        self.deferral = Some(deferral);
    }

    /// Lets the simulator, if there is one, decide how long the sync of a received snapshot takes.
    pub(crate) fn simulate_syncs(&mut self, world: Option<Arc<dyn World>>) {
        self.world = world;
    }

    /// Watches the cluster metadata as of the applied log.
    pub(crate) fn watch_cluster(&self) -> watch::Receiver<ClusterState> {
        self.cluster.subscribe()
    }

    /// Returns the machine's first command. See `StateMachine::first_command`.
    pub(crate) fn first_command(&mut self) -> Option<Bytes> {
        let cluster_id = self.cluster.borrow().cluster_id.clone();
        let machine = self.machine().ok()?;
        machine.first_command(&cluster_id)
    }

    /// See `StateMachine::raise_command`.
    pub(crate) fn raise_command(&mut self, revision: u32) -> Option<Bytes> {
        self.machine().ok()?.raise_command(revision)
    }

    /// Returns the machine's revision, once the directory refuses binaries that lack it.
    async fn store_revision(&mut self) -> io::Result<u32> {
        let revision = self.machine()?.revision();
        let known = self.cluster.borrow().revision;
        if revision > known {
            let identity = self.identity.clone();
            blocking(move || identity.set_revision(revision)).await?;
            self.cluster
                .send_modify(|cluster| cluster.revision = revision);
        }
        Ok(revision)
    }

    fn machine(&mut self) -> io::Result<&mut Box<dyn ErasedMachine>> {
        let machine = self.machine.get_mut();
        machine.as_mut().ok_or_else(|| {
            io::Error::other("the state is unavailable after a failed snapshot restore")
        })
    }

    fn apply_batch(&mut self, batch: &mut Batch) -> io::Result<()> {
        if batch.commands.is_empty() {
            return Ok(());
        }
        self.inject_faults(batch)?;
        let outcomes = self.machine()?.apply(&batch.commands).map_err(|error| {
            let first = batch.commands[0].index.0;
            let last = batch.commands[batch.commands.len() - 1].index.0;
            io::Error::other(format!(
                "entries {first} to {last} cannot be applied: {error}"
            ))
        })?;
        if outcomes.len() != batch.commands.len() {
            return Err(io::Error::other(format!(
                "the state machine gave {} outcomes for {} commands",
                outcomes.len(),
                batch.commands.len()
            )));
        }
        // Outcomes are matched by position, so a proposer would receive another one's outcome.
        assert_eq!(
            batch.commands.len(),
            batch.responders.len(),
            "commands and responders differ in number"
        );
        for (responder, outcome) in batch.responders.drain(..).zip(outcomes) {
            if let Some(responder) = responder {
                responder.send(Reply::of(outcome));
            }
        }
        if let (Some(sizes), Some(last)) = (&self.sizes, batch.commands.last()) {
            sizes.note_applied(last.index.0, batch.bytes as u64);
        }
        batch.commands.clear();
        batch.bytes = 0;
        Ok(())
    }

    /// Does nothing, except in a build with injected faults.
    fn inject_faults(&mut self, batch: &mut Batch) -> io::Result<()> {
        let rare = || determinism::random().is_some_and(|number| number % 100 == 0);
        if faults::is(Fault::ApplySkipped) && rare() {
            batch.commands.pop();
            batch.responders.pop();
        }
        let has_two = batch.commands.len() > 1;
        if faults::is(Fault::CommandsSwapped) && has_two && rare() {
            let second = batch.commands[1].command.clone();
            batch.commands[1].command = std::mem::replace(&mut batch.commands[0].command, second);
        }
        if faults::is(Fault::OutcomesSwapped) && has_two && rare() {
            batch.responders.swap(0, 1);
        }
        if faults::is(Fault::SnapshotShort) {
            let stale = self.machine()?.freeze();
            self.stale = Mutex::new(Some(stale));
        }
        Ok(())
    }

    /// Stores the cluster's id. Only the first one counts, since two leaders in a row may each have
    /// proposed one.
    async fn apply_formed(&mut self, cluster_id: String) -> io::Result<()> {
        if !self.cluster.borrow().cluster_id.is_empty() {
            return Ok(());
        }
        self.note_cluster(&cluster_id, FIRST_EPOCH).await?;
        tracing::info!(cluster_id, "the cluster is formed");
        self.cluster.send_modify(|cluster| {
            cluster.cluster_id = cluster_id;
            cluster.epoch = FIRST_EPOCH;
        });
        Ok(())
    }

    fn apply_membership(&mut self, id: LogId, membership: Membership) {
        self.cluster.send_if_modified(|cluster| {
            let before = std::mem::take(&mut cluster.members);
            cluster.members = membership.nodes().map(|(id, _)| *id).collect();
            cluster.used.extend(&cluster.members);
            let nodes = membership.nodes();
            let evicted = nodes.filter(|(_, it)| it.intent.part == crate::Part::Evicted);
            cluster.evicted.extend(evicted.map(|(id, _)| *id));
            cluster.members != before
        });
        self.membership = StoredMembership::new(Some(id), membership);
    }

    /// Binds a member's id to a disk, unless it is bound already. Returns the disk that it is bound
    /// to.
    fn apply_bound(&mut self, member_id: u64, disk_id: String) -> String {
        let mut bound = disk_id.clone();
        self.cluster.send_if_modified(|cluster| {
            let before = cluster.disks.len();
            bound = cluster.disks.entry(member_id).or_insert(disk_id).clone();
            cluster.disks.len() != before
        });
        bound
    }

    async fn note_cluster(&self, cluster_id: &str, epoch: u64) -> io::Result<()> {
        let (identity, cluster_id) = (self.identity.clone(), cluster_id.to_owned());
        blocking(move || identity.set_cluster(&cluster_id, epoch)).await
    }

    async fn apply_other(&mut self, entry: Payload, id: LogId) -> io::Result<Reply> {
        match entry {
            EntryPayload::Normal(Command::Formed { cluster_id }) => {
                self.apply_formed(cluster_id).await?;
                Ok(Reply::none())
            }
            EntryPayload::Normal(Command::Bound { member_id, disk_id }) => {
                Ok(Reply::of(Box::new(self.apply_bound(member_id, disk_id))))
            }
            EntryPayload::Membership(membership) => {
                self.apply_membership(id, membership);
                Ok(Reply::none())
            }
            EntryPayload::Blank | EntryPayload::Normal(Command::User(_)) => Ok(Reply::none()),
        }
    }

    fn describe(&self) -> pb::SnapshotMeta {
        let cluster = self.cluster.borrow();
        pb::SnapshotMeta {
            format: FORMAT,
            last_log_id: self.applied.as_ref().map(log_id_to_proto),
            membership_log_id: self.membership.log_id().as_ref().map(log_id_to_proto),
            membership: Some(membership_to_proto(self.membership.membership())),
            cluster_id: cluster.cluster_id.clone(),
            disks: cluster.disks.clone(),
            epoch: cluster.epoch,
            revision: cluster.revision,
            used_members: cluster.used.iter().copied().collect(),
            evicted_members: cluster.evicted.iter().copied().collect(),
            ..pb::SnapshotMeta::default()
        }
    }
}

#[derive(Default)]
struct Batch {
    commands: Vec<Committed>,
    responders: Vec<Responder>,
    bytes: usize,
}

impl Batch {
    fn push(&mut self, id: LogId, command: Bytes, responder: Responder) {
        self.bytes += command.len();
        let term = id.committed_leader_id().term;
        self.commands.push(Committed {
            index: crate::LogIndex(id.index()),
            term,
            command,
        });
        self.responders.push(responder);
    }

    fn is_full(&self) -> bool {
        self.commands.len() >= BATCH_COMMANDS || self.bytes >= BATCH_BYTES
    }
}

impl RaftStateMachine<TypeConfig> for StateStore {
    type SnapshotData = Arc<Generation>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut batch = Batch::default();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let id = entry.log_id();
            assert!(
                self.applied.is_none_or(|last| last.index() < id.index()),
                "entry {id} is applied after entry {:?}",
                self.applied
            );
            if let EntryPayload::Normal(Command::User(command)) = entry.payload {
                batch.push(id, command, responder);
                if batch.is_full() {
                    self.apply_batch(&mut batch)?;
                }
            } else {
                self.apply_batch(&mut batch)?;
                let reply = self.apply_other(entry.payload, id).await?;
                if let Some(responder) = responder {
                    responder.send(reply);
                }
            }
            self.applied = Some(id);
        }
        self.apply_batch(&mut batch)?;
        self.store_revision().await.map(drop)
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if !force && self.deferral.as_ref().is_some_and(|it| it.defers()) {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let meta = self.describe();
        let machine = self.machine.get_mut();
        let frozen = machine.as_ref().map(|machine| machine.freeze());
        let stale = self.stale.get_mut().take();
        let frozen = stale.or(frozen);
        Builder {
            frozen: Mutex::new(frozen),
            meta,
            snapshots: self.snapshots.clone(),
            deferral: self.deferral.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Arc<Generation>,
    ) -> io::Result<()> {
        // The engine ignores a snapshot that is not newer than its committed entry.
        assert!(
            self.applied <= meta.last_log_id,
            "snapshot {:?} would undo the applied entry {:?}",
            meta.last_log_id,
            self.applied
        );
        let mut cluster = cluster_of(snapshot.meta());
        if !cluster.cluster_id.is_empty() {
            self.note_cluster(&cluster.cluster_id, cluster.epoch)
                .await?;
        }
        if let Some(world) = &self.world {
            let sync_time = world.sync_time();
            marks::reach_if("snapshot_arrives_at_a_hung_disk", sync_time.as_secs() > 0);
            tokio::time::sleep(sync_time).await;
        }
        let machine = self.machine.get_mut().take();
        let mut machine = machine.ok_or_else(|| {
            io::Error::other("the state is unavailable after a failed snapshot restore")
        })?;
        let snapshots = self.snapshots.clone();
        let (machine, snapshot) = blocking(move || {
            let snapshot = snapshots.adopt(snapshot)?;
            machine.restore(&mut snapshot.chunks())?;
            snapshots.commit(snapshot.clone())?;
            Ok((machine, snapshot))
        })
        .await?;
        *self.machine.get_mut() = Some(machine);
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        cluster.revision = self.store_revision().await?;
        self.cluster.send_replace(cluster);
        tracing::info!(
            index = meta.last_log_id.as_ref().map(|id| id.index()),
            chunks = snapshot.meta().chunk_count,
            bytes = snapshot.meta().byte_count,
            "a snapshot was restored"
        );
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshots.current().map(as_snapshot).transpose()
    }
}

/// Writes one snapshot on a thread of its own while entries are applied.
pub(crate) struct Builder {
    frozen: Mutex<Option<Box<dyn FrozenState>>>,
    meta: pb::SnapshotMeta,
    snapshots: Arc<SnapshotStore>,
    deferral: Option<Arc<Deferral>>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Arc<Generation>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let frozen = self.frozen.get_mut().take();
        let frozen =
            frozen.ok_or_else(|| io::Error::other("there is no state to take a snapshot of"))?;
        let (snapshots, meta) = (self.snapshots.clone(), self.meta.clone());
        let generation = blocking(move || {
            let mut writer = snapshots.begin();
            let mut pace = Pace::start();
            frozen.write(&mut |chunk| writer.push(&chunk).map(|()| pace.pause()))?;
            snapshots.commit(writer.finish(meta))
        })
        .await?;
        tracing::info!(
            index = generation.meta().last_log_id.as_ref().map(|id| id.index),
            chunks = generation.meta().chunk_count,
            bytes = generation.meta().byte_count,
            "a snapshot was written"
        );
        if let Some(deferral) = &self.deferral {
            deferral.note_written();
        }
        as_snapshot(generation)
    }
}

/// Returns a snapshot's cluster metadata. Older versions wrote neither the epoch nor the used IDs.
pub(crate) fn cluster_of(meta: &pb::SnapshotMeta) -> ClusterState {
    let formed = !meta.cluster_id.is_empty();
    let members = meta.membership.iter().flat_map(|m| m.addresses.keys());
    let members: BTreeSet<MemberId> = members.copied().collect();
    let used = meta.used_members.iter().chain(meta.disks.keys());
    ClusterState {
        cluster_id: meta.cluster_id.clone(),
        epoch: meta.epoch.max(if formed { FIRST_EPOCH } else { 0 }),
        disks: meta.disks.clone(),
        revision: meta.revision,
        used: used.chain(&members).copied().collect(),
        evicted: meta.evicted_members.iter().copied().collect(),
        members,
    }
}

fn as_snapshot(generation: Arc<Generation>) -> io::Result<Snapshot> {
    let meta = snapshot_meta(generation.meta()).map_err(io::Error::other)?;
    Ok(Snapshot {
        meta,
        snapshot: generation,
    })
}

/// Returns the engine's part of a snapshot's description.
pub(crate) fn snapshot_meta(
    meta: &pb::SnapshotMeta,
) -> Result<SnapshotMeta, crate::engine::convert::ConvertError> {
    Ok(SnapshotMeta {
        last_log_id: meta.last_log_id.as_ref().map(log_id_from_proto),
        last_membership: stored_membership_from_proto(
            meta.membership_log_id.as_ref(),
            meta.membership.as_ref(),
        )?,
    })
}
