//! Starts a member: opens its data directory, puts the parts together, and runs their tasks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use caprock_proto::caprock::raft::raft_server::RaftServer;
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use tonic::service::Routes;

use crate::disk::contradiction::Landmark;
use crate::disk::db::Db;
use crate::disk::free_space;
use crate::disk::identity::MemberIdentity;
use crate::election::leader_contact::Contact;
use crate::election::timeouts::Timeouts;
use crate::election::{early_election, timeouts};
use crate::engine::state_machine::{Raft, StateStore};
use crate::health::{monitor, supervision};
use crate::lease::heartbeat_pause;
use crate::lease::read_rounds::ReadRounds;
use crate::log::LogStore;
use crate::machine::ErasedMachine;
use crate::membership::epoch::Standing;
use crate::membership::{formation, joint_configuration, seats};
use crate::network::{MESSAGE_BYTES_MAX, Network, Service, Uplink};
use crate::node::Node;
use crate::node::lifecycle::Lifecycle;
use crate::node::published::Published;
use crate::node::shared_state::{Compaction, Followers, Integrity, Links};
use crate::node::storage::Storage;
use crate::node::writes::Writes;
use crate::peers::{polling, upgrade};
use crate::simulation::determinism;
use crate::snapshot::SnapshotStore;
use crate::{OpenError, Options};
use crate::{compaction, leadership, simulation};

/// How many steps a slow subscriber can lag behind. There are at most eight in a second.
const STEPS_KEPT: usize = 64;

/// The parts of an open data directory.
struct Opened {
    db: Weak<Db>,
    identity: Arc<MemberIdentity>,
    log: LogStore,
    landmark: Landmark,
    snapshots: Arc<SnapshotStore>,
    storage: Storage,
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
        let db = opened.db.clone();
        let node = Self::assemble(options, machine, opened).await?;
        node.publish_status();
        if let Err(error) = formation::check_with_peers(&node).await {
            node.shutdown().await;
            return Err(error);
        }
        node.spawn_tasks(db);
        Ok(node)
    }

    /// Creates the parts of the member, and starts the engine with them.
    async fn assemble(
        options: Options,
        machine: Box<dyn ErasedMachine>,
        opened: Opened,
    ) -> Result<Arc<Self>, OpenError> {
        let lifecycle = Lifecycle::begin();
        let links = Links::new(&options);
        let Opened {
            identity,
            log,
            landmark,
            snapshots,
            storage,
            ..
        } = opened;
        let integrity = Integrity::new(&identity, &log, &snapshots, landmark);
        let followers = Followers::new(&options);
        let compaction = Compaction::new(&options, &followers);
        let mut state = StateStore::new(machine, snapshots.clone(), identity.clone());
        state.record_sizes(compaction.log_sizes.clone());
        state.simulate_syncs(options.world.clone());
        state.defer_snapshots(compaction.deferral.clone());
        let cluster = state.watch_cluster();
        let inherited = Duration::from_millis(identity.value().guaranteed_ms);
        let timeouts = Arc::new(Timeouts::new(&options, inherited));
        let network = Network {
            identity: identity.clone(),
            channels: links.channels.clone(),
            addresses: links.addresses.clone(),
            cluster: cluster.clone(),
            lease: Duration::from_millis(options.lease_ms()),
            paused: followers.paused.clone(),
            acks: followers.acks.clone(),
            timeouts: timeouts.clone(),
            replicas: followers.replicas.clone(),
            keys: followers.keys.clone(),
            stops: followers.stops.clone(),
            rollback: integrity.rollback.clone(),
            differing: integrity.differing.clone(),
            uplink: Uplink::default(),
        };
        let started = start(&options, network, log, state).await;
        let raft = started.map_err(|error| damaged(&options, &snapshots).unwrap_or(error))?;
        Ok(Arc::new(Self {
            raft,
            identity,
            links,
            cluster,
            published: Published::default(),
            unstored_leader: Mutex::default(),
            changing_members: tokio::sync::Mutex::default(),
            steps: tokio::sync::broadcast::Sender::new(STEPS_KEPT),
            evicts: false.into(),
            takes_offers: false.into(),
            spare_delay_ms: options.spare_delay_ms.into(),
            removal_guard: None.into(),
            removal_preparation: None.into(),
            readiness_hold: None.into(),
            followers,
            contact: Arc::new(Contact::default()),
            timeouts,
            integrity,
            read_rounds: ReadRounds::default(),
            compaction,
            lifecycle,
            standing: Standing::new(&options),
            writes: Writes::new(&options),
            storage,
            options,
        }))
    }

    /// Starts the tasks that run until this member stops.
    fn spawn_tasks(self: &Arc<Self>, db: Weak<Db>) {
        self.spawn(monitor::publish_status(self.clone()));
        self.spawn(leadership::run(self.clone()));
        self.spawn(formation::run(self.clone()));
        self.spawn(early_election::run(self.clone()));
        self.spawn(timeouts::run(
            self.timeouts.clone(),
            self.raft.clone(),
            self.followers.acks.clone(),
        ));
        self.spawn(polling::run(self.clone()));
        self.spawn(joint_configuration::run(self.clone()));
        self.spawn(heartbeat_pause::run(self.clone()));
        self.spawn(free_space::run(self.clone()));
        self.spawn(supervision::stop_on_loss(self.clone()));
        self.spawn(monitor::track_replication(self.clone()));
        self.spawn(compaction::run(self.clone(), db));
        self.spawn(seats::run(self.clone()));
        if upgrade::is_unfinished(self) {
            self.spawn(upgrade::run(self.clone()));
        }
        if self.options.keys.is_some() {
            self.spawn(monitor::track_keys(self.clone()));
        }
    }

    pub(crate) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let task = supervision::run(self.clone(), task);
        self.lifecycle.add_task(tokio::spawn(task).abort_handle());
    }

    /// Returns the member-to-member service.
    pub(crate) fn routes(self: &Arc<Self>) -> Routes {
        let service = Service {
            raft: self.raft.clone(),
            identity: self.identity.clone(),
            snapshots: self.storage.snapshot_slot(),
            formation: self.clone(),
            reads: self.clone(),
            admitted: self.lifecycle.admitted_flag(),
            contact: self.contact.clone(),
            timeouts: self.timeouts.clone(),
            rollback: self.integrity.rollback.clone(),
            differing: self.integrity.differing.clone(),
            keys: self.followers.keys.clone(),
            stops: self.followers.stops.clone(),
            syncs: self.storage.syncs.clone(),
            log: self.storage.log.clone(),
            cluster: self.cluster.clone(),
            stopping: self.lifecycle.watch_stopping(),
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
    free_space::check(&options.data_dir)?;
    let (db, closed) = Db::open(&options.data_dir)?;
    let db = Arc::new(db);
    let identity = Arc::new(MemberIdentity::open(db.clone(), options.member_id)?);
    upgrade::check_directory(options, identity.value().revision)?;
    if let Some(world) = &options.world {
        world.disk_opened(simulation::Disk::new(&db));
    }
    let log = LogStore::open(db.clone(), options.world.clone());
    let log = log.map_err(|error| unusable(options, &error))?;
    let snapshots = SnapshotStore::open(db.clone()).map_err(|error| unusable(options, &error))?;
    let landmark = Landmark::read(&db, log.view()).map_err(|error| unusable(options, &error))?;
    let snapshots = Arc::new(snapshots);
    Ok(Opened {
        db: Arc::downgrade(&db),
        identity,
        storage: Storage::new(&db, closed, &log, snapshots.clone()),
        log,
        landmark,
        snapshots,
    })
}

fn config(options: &Options) -> Result<Config, OpenError> {
    let (election_timeout_min, election_timeout_max) = options.election_timeout_ms;
    let config = Config {
        cluster_name: "caprock".to_owned(),
        heartbeat_interval: options.heartbeat_ms,
        election_timeout_min,
        election_timeout_max,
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
