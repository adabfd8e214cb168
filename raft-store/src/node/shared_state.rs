//! The state that a member shares with the engine's network and state machine, grouped by subject.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use caprock_proto::caprock::raft::raft_client::RaftClient;
use tonic::transport::{Channel, Error};

use crate::Options;
use crate::compaction::deferral::Deferral;
use crate::compaction::log_sizes::LogSizes;
use crate::disk::contradiction::Landmark;
use crate::disk::identity::MemberIdentity;
use crate::disk::rollback::Rollback;
use crate::health::divergence::Differing;
use crate::health::replication::Replicas;
use crate::lease::acks::Acks;
use crate::log::LogStore;
use crate::network::{Channels, Lane};
use crate::peers::addresses::Addresses;
use crate::peers::keys::KeyReports;
use crate::peers::revisions::Revisions;
use crate::peers::stops::Stops;
use crate::snapshot::SnapshotStore;

/// How the other members are reached, and which entries they understand.
pub(crate) struct Links {
    pub(crate) channels: Arc<Channels>,
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) revisions: Revisions,
}

impl Links {
    pub(crate) fn new(options: &Options) -> Self {
        let lease = Duration::from_millis(options.lease_ms());
        let channels = Channels::new(lease, options.tls.as_ref(), options.world.clone());
        Self {
            channels: Arc::new(channels),
            addresses: Arc::default(),
            revisions: Revisions::default(),
        }
    }

    /// Returns a client for requests that must not queue behind entries.
    pub(crate) fn control_client(&self, address: &str) -> Result<RaftClient<Channel>, Error> {
        self.channels.client(address, Lane::Control)
    }
}

/// The replication from this member to its followers, while it leads.
pub(crate) struct Followers {
    /// While set, this leader sends neither heartbeats nor entries: during a `heartbeat_pause`, and
    /// once it stops.
    pub(crate) paused: Arc<AtomicBool>,
    /// When each follower last acknowledged this leader.
    pub(crate) acks: Arc<Acks>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) keys: Arc<KeyReports>,
    pub(crate) stops: Arc<Stops>,
}

impl Followers {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            paused: Arc::default(),
            acks: Arc::default(),
            replicas: Arc::new(Replicas::new(options.recently())),
            keys: Arc::new(KeyReports::new(options.keys.clone())),
            stops: Arc::default(),
        }
    }
}

/// The checks that detect a member whose log or state cannot be trusted.
pub(crate) struct Integrity {
    pub(crate) rollback: Arc<Rollback>,
    pub(crate) differing: Arc<Differing>,
    pub(crate) landmark: Landmark,
}

impl Integrity {
    pub(crate) fn new(
        identity: &Arc<MemberIdentity>,
        log: &LogStore,
        snapshots: &SnapshotStore,
        landmark: Landmark,
    ) -> Self {
        let rollback = Rollback::new(identity.clone(), log.highest_index(), log.view());
        let rollback = Arc::new(rollback);
        let differing = Arc::new(Differing::new(identity.clone(), rollback.clone()));
        let snapshot_end = snapshots.current().and_then(|it| it.meta().last_log_id);
        rollback.note_snapshot(snapshot_end.map_or(0, |id| id.index));
        Self {
            rollback,
            differing,
            landmark,
        }
    }
}

/// What `compaction` needs to decide when a snapshot is taken.
pub(crate) struct Compaction {
    pub(crate) deferral: Arc<Deferral>,
    pub(crate) log_sizes: Arc<LogSizes>,
}

impl Compaction {
    pub(crate) fn new(options: &Options, followers: &Followers) -> Self {
        Self {
            deferral: Arc::new(Deferral::new(followers.replicas.clone())),
            log_sizes: Arc::new(LogSizes::new(options.snapshot_every_bytes)),
        }
    }
}
