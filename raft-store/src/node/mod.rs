//! A running member, which owns the engine. Nothing here is generic, so that the crates that use
//! this one do not compile it again.

pub(crate) mod boxed_calls;
pub(crate) mod lifecycle;
pub(crate) mod published;
pub(crate) mod shared_state;
pub(crate) mod startup;
pub(crate) mod storage;
pub(crate) mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caprock_model::marks;
use caprock_quorum::revision::Report;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

use crate::disk::identity::MemberIdentity;
use crate::election::leader_contact::Contact;
use crate::election::timeouts::Timeouts;
use crate::engine::state_machine::Raft;
use crate::engine::types::{ClusterState, Metrics};
use crate::faults::{self, Fault};
use crate::lease::read_rounds::ReadRounds;
use crate::lease::{followed_at, lease_left};
use crate::membership::changes::{RemovalGuard, RemovalPreparation};
use crate::membership::epoch::Standing;
use crate::node::lifecycle::{Lifecycle, Refusal};
use crate::node::published::Published;
use crate::node::shared_state::{Compaction, Followers, Integrity, Links};
use crate::node::storage::Storage;
use crate::node::writes::Writes;
use crate::status::{self, Role, Status};
use crate::{Leader, Leadership, MemberId, OpenError, Options, Step};

/// How long `shutdown` waits for the database to be closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks for acknowledgements from followers.
pub(crate) const FOLLOWED_POLL: Duration = Duration::from_millis(2);

pub(crate) struct Node {
    pub(crate) options: Options,
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) links: Links,
    pub(crate) cluster: watch::Receiver<ClusterState>,
    pub(crate) published: Published,
    /// The newest term and leader that were seen while a sync hung. They are kept after that sync,
    /// because the reported term must not decrease.
    pub(crate) unstored_leader: Mutex<Option<(u64, MemberId)>>,
    /// Locked during a change of members, so that there is only one at a time.
    pub(crate) changing_members: tokio::sync::Mutex<()>,
    /// Announces the steps that this member has taken towards the intended voters.
    pub(crate) steps: broadcast::Sender<Step>,
    /// Whether this member evicts failed members while it leads.
    pub(crate) evicts: AtomicBool,
    /// Whether a member that stops in order offers its vote, and a leader takes the offer.
    pub(crate) takes_offers: AtomicBool,
    /// The current value of `Options::spare_delay_ms`.
    pub(crate) spare_delay_ms: AtomicU64,
    pub(crate) removal_guard: Mutex<Option<RemovalGuard>>,
    pub(crate) removal_preparation: Mutex<Option<RemovalPreparation>>,
    /// Why the application reports this member as not ready, although it may be usable.
    pub(crate) readiness_hold: Mutex<Option<String>>,
    pub(crate) followers: Followers,
    pub(crate) contact: Arc<Contact>,
    pub(crate) timeouts: Arc<Timeouts>,
    pub(crate) integrity: Integrity,
    pub(crate) read_rounds: ReadRounds,
    pub(crate) compaction: Compaction,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) standing: Standing,
    pub(crate) writes: Writes,
    pub(crate) storage: Storage,
}

impl Node {
    pub(crate) fn id(&self) -> MemberId {
        self.options.member_id
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft.is_leader()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.lifecycle.is_stopping() || self.raft.metrics().borrow_watched().running_state.is_err()
    }

    /// Takes a snapshot now, regardless of the snapshot policy.
    pub(crate) async fn take_snapshot(&self) {
        self.compaction.deferral.demand();
        if let Err(error) = self.raft.trigger().snapshot().await {
            tracing::warn!(%error, "cannot take a snapshot: Raft has stopped");
        }
    }

    /// Stops this member because of this error.
    pub(crate) async fn refuse(&self, error: anyhow::Error) {
        let reason = format!("{error:#}");
        let is_permanent = error.downcast_ref().is_some_and(OpenError::is_permanent);
        tracing::error!(member = self.id(), reason, "stopping this member");
        self.lifecycle.refuse(Refusal {
            reason,
            is_permanent,
        });
        self.resign();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        self.publish_status();
    }

    pub(crate) async fn shutdown(&self) {
        self.begin_to_stop();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        self.close().await;
    }

    /// Closes the store like `shutdown`, for an engine that was dropped together with its runtime.
    #[cfg(test)]
    pub(crate) async fn close_after_crash(&self) {
        self.begin_to_stop();
        self.close().await;
    }

    fn begin_to_stop(&self) {
        self.lifecycle.set_stopping();
        self.resign();
        self.lifecycle.set_admitted(false);
        self.lifecycle.abort_tasks();
        self.followers.paused.store(true, Ordering::Relaxed);
    }

    async fn close(&self) {
        self.storage.release_snapshots();
        self.identity.close();
        self.publish_status();
        let closed = tokio::time::timeout(CLOSE_TIMEOUT, self.storage.closed());
        if closed.await.is_err() {
            tracing::warn!(
                waited_s = CLOSE_TIMEOUT.as_secs(),
                "the database is still in use, for example by a sync that hangs; it will be \
                 released when the process exits"
            );
        }
    }
}

// The following methods derive this member's view of the cluster, and publish it.
impl Node {
    /// Returns a copy of the latest metrics, because borrowing them would block openraft.
    pub(crate) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns the metrics. If the disk hangs, they name the newest leader that has made contact.
    /// The engine reports a term only after storing it, so it would name the old leader forever.
    pub(crate) fn metrics_with_newest_leader(&self) -> Metrics {
        let mut metrics = self.metrics();
        let lease = Duration::from_millis(self.options.lease_ms());
        let mut unstored = self.unstored_leader.lock();
        let in_flight = self.storage.syncs.in_flight();
        let hangs = in_flight.is_some_and(|took| took >= lease);
        if hangs {
            let newest = self.contact.departures.last(Duration::ZERO);
            *unstored = newest.map(|it| (it.term, it.leader));
        }
        if let Some((term, leader)) = unstored.filter(|(term, _)| *term > metrics.current_term) {
            marks::reach("unstored_term_is_reported");
            marks::reach_if("unstored_term_is_reported_between_two_syncs", !hangs);
            (metrics.current_term, metrics.current_leader) = (term, Some(leader));
            if matches!(metrics.state, ServerState::Leader | ServerState::Candidate) {
                (metrics.state, metrics.replication) = (ServerState::Follower, None);
            }
        }
        metrics
    }

    pub(crate) fn known_leader(&self) -> Option<Leader> {
        status::leader(&self.metrics_with_newest_leader(), &self.links.addresses)
    }

    /// Returns the leader, unless it is this member.
    pub(crate) fn other_leader(&self) -> Option<Leader> {
        let leader = self.known_leader();
        leader.filter(|leader| leader.member_id != self.id())
    }

    pub(crate) fn contacts(&self) -> BTreeMap<MemberId, Duration> {
        let heard = self.metrics().heartbeat.unwrap_or_default();
        let heard = heard.into_iter().filter(|(id, _)| *id != self.id());
        heard
            .filter_map(|(id, at)| Some((id, at?.elapsed())))
            .collect()
    }

    pub(crate) fn has_quorum_lease(&self) -> bool {
        if faults::is(Fault::LeaseForever) && self.leads() {
            return true;
        }
        let world = self.options.world.as_ref();
        let missed = world.map_or(Duration::ZERO, |world| world.missed_time());
        !self.is_stopped()
            && !self.is_transferring()
            && lease_left(
                &self.raft.metrics().borrow_watched(),
                &self.followers.acks,
                self.timeouts.longest_lease(),
                Instant::now() - missed,
            )
            .is_some()
    }

    /// Returns whether a quorum has acknowledged this leader so recently that an expired lease will
    /// probably be renewed. That is enough to accept a proposal, which is safe without a lease.
    pub(crate) fn is_followed(&self) -> bool {
        let now = Instant::now();
        let at = followed_at(
            &self.raft.metrics().borrow_watched(),
            &self.followers.acks,
            now,
        );
        let stated = Duration::from_millis(self.timeouts.stated_ms());
        let is_recent = at.is_some_and(|at| now < at + self.timeouts.longest_lease().max(stated));
        (is_recent && !self.is_transferring()) || self.has_quorum_lease()
    }

    /// Returns whether this leader has started a leadership transfer in this term. Its lease is
    /// then invalid, because the target may be elected at any time. Even if the transfer fails,
    /// openraft accepts no proposals until the next election.
    pub(crate) fn is_transferring(&self) -> bool {
        let term = self.raft.metrics().borrow_watched().current_term;
        self.followers.acks.is_released(term)
    }

    /// Recomputes the status.
    pub(crate) fn current_status(&self) -> Status {
        let metrics = self.metrics_with_newest_leader();
        let mut status = status::describe(
            &metrics,
            &self.links.addresses,
            &self.cluster.borrow().clone(),
            self.has_quorum_lease(),
        );
        status.disk_full = self.storage.is_disk_full();
        if self.lifecycle.is_stopping() {
            // openraft's final metrics may still show this member as the leader.
            status.role = Role::Stopped;
            status.leader = None;
            status.is_ready_to_lead = false;
            if let Some(refusal) = self.lifecycle.refusal() {
                status.failure = Some(refusal.reason.clone());
                status.is_failure_permanent = refusal.is_permanent;
            }
        }
        status
    }

    pub(crate) fn publish_status(&self) -> Status {
        let status = self.current_status();
        self.published.set_status(&status);
        status
    }

    /// Returns the committed log revision, which is the one that a leader writes, or 0.
    pub(crate) fn common_revision(&self) -> u32 {
        self.cluster.borrow().revision
    }

    /// Returns the log revisions that this member reports to the others.
    pub(crate) fn revisions(&self) -> Report {
        let supported = self.options.revision;
        Report {
            allowed: supported.min(self.options.pinned_revision.unwrap_or(u32::MAX)),
            supported,
            // The identity has it even before the log is replayed.
            committed: self.identity.value().revision,
            oldest: self.options.oldest_revision,
        }
    }

    /// Publishes that this member neither leads nor follows from now on.
    pub(crate) fn resign(&self) {
        self.published.set_leadership(Leadership::Stopped);
    }
}
