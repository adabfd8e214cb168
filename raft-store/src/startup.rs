//! Starts a member: opens its data directory, puts the parts together, and runs their tasks.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use caprock_proto::caprock::raft::raft_server::RaftServer;
use openraft::{Config, SnapshotPolicy};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tonic::service::Routes;

use crate::acks::Acks;
use crate::addresses::Addresses;
use crate::contact::Contact;
use crate::contradiction::Landmark;
use crate::db::Db;
use crate::deferral::Deferral;
use crate::differing::Differing;
use crate::identity::MemberIdentity;
use crate::log::LogStore;
use crate::log_sizes::LogSizes;
use crate::machine::ErasedMachine;
use crate::network::{Channels, MESSAGE_BYTES_MAX, Network, Service};
use crate::node::Node;
use crate::read_rounds::Rounds;
use crate::replication::Replicas;
use crate::revisions::Revisions;
use crate::rollback::Rollback;
use crate::snapshot::SnapshotStore;
use crate::state::{Raft, StateStore};
use crate::status::Status;
use crate::timeouts::Timeouts;
use crate::{OpenError, Options};
use crate::{
    compaction, determinism, early_election, formation, heartbeat_pause, joint, leadership,
    monitor, peers, simulation, space, supervision, timeouts,
};

/// The parts of an open data directory.
struct Opened {
    db: Weak<Db>,
    identity: Arc<MemberIdentity>,
    disk_full: Arc<AtomicBool>,
    log: LogStore,
    landmark: Landmark,
    snapshots: Arc<SnapshotStore>,
    closed: watch::Receiver<()>,
}

impl Node {
    pub(crate) async fn open(
        options: Options,
        machine: Box<dyn ErasedMachine>,
    ) -> Result<Arc<Self>, OpenError> {
        options.validate()?;
        crate::offline::check_finished(&options.data_dir)?;
        let disk = options.clone();
        let opened = if determinism::is_simulated() {
            open_disk(&disk)?
        } else {
            let opened = tokio::task::spawn_blocking(move || open_disk(&disk)).await;
            opened.map_err(|error| unusable(&options, &error))??
        };
        // Leases are counted from this moment, because another process may have used the directory
        // until now.
        let opened_at = Instant::now();
        let lease = Duration::from_millis(options.lease_ms());
        let channels = Arc::new(Channels::new(
            lease,
            options.tls.as_ref(),
            options.world.clone(),
        ));
        let Opened {
            db,
            identity,
            disk_full,
            log,
            landmark,
            snapshots,
            closed,
        } = opened;
        let rollback = Arc::new(Rollback::new(
            identity.clone(),
            log.highest_index(),
            log.view(),
        ));
        let differing = Arc::new(Differing::new(identity.clone(), rollback.clone()));
        let snapshot_end = snapshots.current().and_then(|it| it.meta().last_log_id);
        rollback.note_snapshot(snapshot_end.map_or(0, |id| id.index));
        let sizes = Arc::new(LogSizes::new(options.snapshot_every_bytes));
        let mut state = StateStore::new(machine, snapshots.clone(), identity.clone());
        state.record_sizes(sizes.clone());
        state.simulate_syncs(options.world.clone());
        let replicas = Arc::new(Replicas::new(options.recently()));
        let deferral = Arc::new(Deferral::new(replicas.clone()));
        state.defer_snapshots(deferral.clone());
        let cluster = state.watch_cluster();
        let paused = Arc::new(AtomicBool::new(false));
        let acks = Arc::new(Acks::default());
        let inherited = Duration::from_millis(identity.value().guaranteed_ms);
        let timeouts = Arc::new(Timeouts::new(&options, inherited));
        let addresses = Arc::new(Addresses::default());
        let network = Network {
            identity: identity.clone(),
            channels: channels.clone(),
            addresses: addresses.clone(),
            cluster: cluster.clone(),
            lease,
            paused: paused.clone(),
            acks: acks.clone(),
            timeouts: timeouts.clone(),
            replicas: replicas.clone(),
            rollback: rollback.clone(),
            differing: differing.clone(),
        };
        let (syncs, view) = (log.syncs(), log.view());
        let started = start(&options, network, log, state).await;
        let raft = started.map_err(|error| damaged(&options, &snapshots).unwrap_or(error))?;
        let node = Arc::new(Self {
            raft,
            identity,
            channels,
            addresses,
            revisions: Revisions::default(),
            cluster,
            opened_at,
            admitted: Arc::new(AtomicBool::new(false)),
            status: watch::Sender::new(Status::default()),
            leadership: watch::Sender::default(),
            member_addresses: watch::Sender::default(),
            caught_up_in_us: AtomicU64::new(0),
            refusal: OnceLock::new(),
            unstored_leader: Mutex::default(),
            changing_members: tokio::sync::Mutex::default(),
            paused,
            acks,
            contact: Arc::new(Contact::default()),
            timeouts,
            rollback,
            differing,
            landmark,
            replicas,
            follower_rounds: Rounds::default(),
            read_rounds: Rounds::default(),
            deferral,
            log: view,
            log_sizes: sizes,
            syncs,
            disk_full,
            stopping: watch::Sender::new(false),
            snapshots: Arc::new(Mutex::new(Some(snapshots))),
            proposals: Semaphore::new(options.max_in_flight_proposals),
            waiting_writes: tokio::sync::Mutex::default(),
            tasks: Mutex::new(Vec::new()),
            closed,
            options,
        });
        node.publish_status();
        if let Err(error) = formation::check_with_peers(&node).await {
            node.shutdown().await;
            return Err(error);
        }
        node.spawn(monitor::publish_status(node.clone()));
        node.spawn(leadership::run(node.clone()));
        node.spawn(formation::run(node.clone()));
        node.spawn(early_election::run(node.clone()));
        node.spawn(timeouts::run(
            node.timeouts.clone(),
            node.raft.clone(),
            node.acks.clone(),
        ));
        node.spawn(peers::run(node.clone()));
        node.spawn(joint::run(node.clone()));
        node.spawn(heartbeat_pause::run(node.clone()));
        node.spawn(space::run(node.clone()));
        node.spawn(supervision::stop_on_loss(node.clone()));
        node.spawn(monitor::track_replication(node.clone()));
        node.spawn(compaction::run(node.clone(), db));
        Ok(node)
    }

    pub(crate) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let task = supervision::run(self.clone(), task);
        let handle = tokio::spawn(task).abort_handle();
        self.tasks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(handle);
    }

    /// Returns the member-to-member service.
    pub(crate) fn routes(self: &Arc<Self>) -> Routes {
        let service = Service {
            raft: self.raft.clone(),
            identity: self.identity.clone(),
            snapshots: self.snapshots.clone(),
            formation: self.clone(),
            reads: self.clone(),
            admitted: self.admitted.clone(),
            contact: self.contact.clone(),
            timeouts: self.timeouts.clone(),
            rollback: self.rollback.clone(),
            differing: self.differing.clone(),
            syncs: self.syncs.clone(),
            log: self.log.clone(),
            cluster: self.cluster.clone(),
            stopping: self.stopping.subscribe(),
            warned: Default::default(),
        };
        let server = RaftServer::new(service)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Routes::new(server)
    }
}

fn unusable(options: &Options, error: &impl std::fmt::Display) -> OpenError {
    OpenError::Unusable {
        path: options.data_dir.clone(),
        reason: format!("{error:#}"),
    }
}

/// Returns the error for a snapshot that could not be restored because it is damaged.
fn damaged(options: &Options, snapshots: &SnapshotStore) -> Option<OpenError> {
    Some(OpenError::Damaged {
        path: options.data_dir.clone(),
        reason: format!("in its snapshot: {}", snapshots.current()?.damage()?),
    })
}

fn open_disk(options: &Options) -> Result<Opened, OpenError> {
    space::check(&options.data_dir)?;
    let (db, closed) = Db::open(&options.data_dir)?;
    let db = Arc::new(db);
    let identity = Arc::new(MemberIdentity::open(db.clone(), options.member_id)?);
    if let Some(world) = &options.world {
        world.disk_opened(simulation::Disk::new(&db));
    }
    let disk_full = db.disk_full();
    let log = LogStore::open(db.clone(), options.world.clone());
    let log = log.map_err(|error| unusable(options, &error))?;
    let snapshots = SnapshotStore::open(db.clone()).map_err(|error| unusable(options, &error))?;
    let landmark = Landmark::read(&db, log.view()).map_err(|error| unusable(options, &error))?;
    Ok(Opened {
        db: Arc::downgrade(&db),
        identity,
        disk_full,
        log,
        landmark,
        snapshots: Arc::new(snapshots),
        closed,
    })
}

fn config(options: &Options) -> Result<Config, OpenError> {
    let (election_timeout_min, election_timeout_max) = options.election_timeout_ms;
    let config = Config {
        cluster_name: "caprock".to_owned(),
        heartbeat_interval: options.heartbeat_ms,
        election_timeout_min,
        election_timeout_max,
        install_snapshot_timeout: options.install_snapshot_timeout_ms,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(compaction::staggered(
            options.snapshot_every_entries,
            options.member_id,
        )),
        max_in_snapshot_log_to_keep: options.keep_entries_after_snapshot,
        purge_batch_size: 1,
        max_payload_entries: 1024,
        // The default allows tens of thousands of queued requests. A semaphore bounds our
        // proposals.
        api_channel_size: Some(4096),
        enable_pre_vote: Some(true),
        // Elections are enabled once the member is admitted.
        enable_elect: false,
        // Each leadership is a new term: agents and schedulers rely on it.
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        ..Config::default()
    };
    config.validate().map_err(|error| OpenError::Options {
        reason: error.to_string(),
    })
}

async fn start(
    options: &Options,
    network: Network,
    log: LogStore,
    state: StateStore,
) -> Result<Raft, OpenError> {
    let config = Arc::new(config(options)?);
    let raft = Raft::new(options.member_id, config, network, log, state);
    Box::pin(raft)
        .await
        .map_err(|error| unusable(options, &error))
}
