//! The public handle of a member. Only this file and `machine` are generic; neither uses the engine
//! directly.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caprock_quorum::epochs::{Claim, Ruling};
use caprock_quorum::{KeyId, MissingKey, Unusable};
use futures::stream::BoxStream;
use tokio::sync::{broadcast, watch};
use tonic::service::Routes;

use crate::machine::{AnyOutcome, Erased};
use crate::node::Node;
use crate::node::boxed_calls;
use crate::node::writes::{Applied, Author};
use crate::{
    Enrollment, Finding, Leadership, LeadershipId, LogIndex, MemberError, MemberId, NotReady,
    OpenError, Options, ProposeError, Resignation, StateMachine, Status, Step, TransferError,
    Waiting,
};

/// A proposal that is committed, and applied on this leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposed<O> {
    /// Its index in the log.
    pub index: LogIndex,
    /// The term of the leader that logged it.
    pub term: u64,
    /// The state machine's result.
    pub outcome: O,
}

/// A handle of one member's replicated log and state machine; cheap to clone.
pub struct Store<S> {
    node: Arc<Node>,
    _machine: PhantomData<fn() -> S>,
}

impl<S> Clone for Store<S> {
    fn clone(&self) -> Self {
        Self {
            node: self.node.clone(),
            _machine: PhantomData,
        }
    }
}

impl<S> fmt::Debug for Store<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("member_id", &self.node.id())
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> Store<S> {
    /// Opens the data directory, restores the state machine from the snapshot and log, and starts
    /// the member. Mount [`Store::routes`] immediately afterwards, so that the other members can
    /// reach it.
    ///
    /// A multi-member cluster forms in the background. Watch [`Store::status`], whose `failure`
    /// reports if the cluster rejects this member.
    pub async fn open(options: Options, machine: S) -> Result<Self, OpenError> {
        Ok(Self {
            node: boxed_calls::open(options, Box::new(Erased(machine))).await?,
            _machine: PhantomData,
        })
    }

    #[cfg(test)]
    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Proposes a command in the current leadership, or in the one that is being prepared. Returns
    /// once it is committed, and applied here.
    pub async fn propose(&self, command: Bytes) -> Result<Proposed<S::Outcome>, ProposeError> {
        downcast(boxed_calls::propose(&self.node, Author::CurrentLeadership, command).await?)
    }

    /// Proposes a command like `propose`, but only during the given leadership. Use it for commands
    /// that depend on the state of that leadership, or that it must carry out. The command is
    /// applied before the next leadership is [`Leadership::Ready`], or never.
    pub async fn propose_in(
        &self,
        leadership: LeadershipId,
        command: Bytes,
    ) -> Result<Proposed<S::Outcome>, ProposeError> {
        downcast(boxed_calls::propose(&self.node, Author::Leadership(leadership), command).await?)
    }
}

impl<S> Store<S> {
    /// Returns the member-to-member gRPC service, to be mounted on the member's one port.
    pub fn routes(&self) -> Routes {
        self.node.routes()
    }

    /// Returns this member's current status.
    pub fn status(&self) -> Status {
        self.node.current_status()
    }

    /// Watches the status.
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.node.published.watch_status()
    }

    /// Watches the leadership.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.node.published.watch_leadership()
    }

    /// Waits until `member` has fallen silent as this member's leader, and another one leads. A
    /// transfer of leadership does not count.
    pub async fn silent_leader_replaced(&self, member: MemberId) {
        crate::leadership::silent_leader_replaced(&self.node, member).await;
    }

    /// Returns this member's ID.
    pub fn id(&self) -> MemberId {
        self.node.id()
    }

    /// Watches the addresses of all members.
    pub fn member_addresses(&self) -> watch::Receiver<Vec<String>> {
        self.node.published.watch_member_addresses()
    }

    /// Succeeds if this member leads a majority that stores entries, or stores them and has a
    /// current state. It may still lack a key: see [`Store::why_not_usable`].
    pub fn readiness(&self) -> Result<(), NotReady> {
        self.node.readiness()
    }

    /// Returns the error of [`Store::readiness`], or else the key that this member lacks.
    pub fn why_not_usable(&self) -> Option<String> {
        self.node.why_not_usable()
    }

    /// Returns [`Store::why_not_usable`], or else the reason in [`Store::hold_readiness`].
    pub fn why_not_ready(&self) -> Option<String> {
        let unusable = self.node.why_not_usable();
        unusable.or_else(|| self.node.readiness_hold.lock().clone())
    }

    /// Sets or clears a further reason for [`Store::why_not_ready`]. It has no other effect.
    pub fn hold_readiness(&self, reason: Option<String>) {
        *self.node.readiness_hold.lock() = reason;
    }

    /// Succeeds if the seats of the quorum allow this member to be ready for the first time.
    pub fn check_seats(&self) -> Result<(), Waiting> {
        self.node.check_seats()
    }

    /// Returns the members that are not usable only because they lack a key. Empty on followers.
    pub fn missing_keys(&self) -> BTreeMap<MemberId, MissingKey> {
        let Some(survey) = self.node.survey() else {
            return BTreeMap::new();
        };
        let missing = |id: &MemberId| match survey.check(*id) {
            Err(Unusable::LacksKey(key)) => Some((*id, key)),
            _ => None,
        };
        survey.members.keys().filter_map(missing).collect()
    }

    /// Returns a key that this leader lacks, if a voter that has all keys could take over.
    pub fn key_that_leader_lacks(&self) -> Option<MissingKey> {
        self.node.survey()?.key_for_readiness(self.node.id())
    }

    /// Returns whether this leader knows that a majority of the voters has a key that is in use.
    pub fn majority_has_key(&self, id: &KeyId) -> bool {
        self.node.survey().is_some_and(|it| it.majority_has(id))
    }

    /// Returns the IDs of former members.
    pub fn removed_members(&self) -> Vec<MemberId> {
        let cluster = self.node.cluster.borrow();
        cluster.used.difference(&cluster.members).copied().collect()
    }

    /// Returns how many more voters can fail before the quorum is lost. Only the leader knows.
    pub fn failure_tolerance(&self) -> Option<u32> {
        let survey = self.node.survey().filter(|_| self.has_quorum_lease())?;
        Some(survey.failure_tolerance())
    }

    /// Returns the latest time at which this member is known to have applied all committed entries.
    pub fn current_as_of(&self) -> Option<tokio::time::Instant> {
        self.node.current_as_of()
    }

    /// Returns the index up to which this member would apply the log after a crash of its process,
    /// without a leader. It can lag behind the applied index, because no caller waits for a commit
    /// index to be written.
    pub fn recoverable_index(&self) -> LogIndex {
        let written = self.node.storage.log.written_committed();
        LogIndex(written.map_or(0, |id| id.index()))
    }

    /// Returns the members that have recently stored the end of the log, and whose state is not
    /// known to differ. Empty on followers.
    pub fn storing_members(&self) -> BTreeSet<MemberId> {
        let survey = self.node.survey();
        survey.map(|survey| survey.storing()).unwrap_or_default()
    }

    /// Returns those of [`Store::storing_members`] that also have the keys.
    pub fn usable_members(&self) -> BTreeSet<MemberId> {
        let survey = self.node.survey();
        survey.map(|survey| survey.usable()).unwrap_or_default()
    }

    /// Compares the digests of the members' states at one index. A member that differs from a
    /// majority of the voters marks its directory and stops, even if it is this one.
    pub fn compare_states(
        &self,
        index: LogIndex,
        digests: &BTreeMap<MemberId, Bytes>,
    ) -> BTreeMap<MemberId, Finding> {
        let membership = self.node.metrics().membership_config;
        let voters = membership.membership().get_joint_config();
        self.node
            .integrity
            .differing
            .compare(index.0, digests, voters)
    }

    /// Returns, by member, the index at which its state differed from that of a majority.
    pub fn differing_members(&self) -> BTreeMap<MemberId, u64> {
        self.node.integrity.differing.members()
    }

    /// Returns when and how this member last found its stored snapshot damaged. It then writes a
    /// new one from memory.
    pub fn snapshot_damage(&self) -> Option<(tokio::time::Instant, String)> {
        self.node.storage.snapshots()?.last_damage()
    }

    /// Returns whether another member has reported that its disk was rolled back.
    pub fn is_rolled_back(&self, member: MemberId) -> bool {
        self.node.integrity.rollback.is_reported(member)
    }

    /// Reports that the application is serving the leadership with this serial number. From then
    /// on, this member is published as the leader.
    pub fn serve(&self, serial: u64) {
        self.node.serve(serial);
    }

    /// Publishes `Leadership::Stopped`: this member neither leads nor follows from now on, since
    /// its process is about to stop.
    pub fn resign(&self) {
        self.node.resign();
    }

    /// Returns a resignation which, if delivered after this leader's process exits, lets the
    /// followers elect a new leader without waiting for the lease to expire. Returns `None` unless
    /// this member leads other members.
    pub fn resignation(&self) -> Option<Resignation> {
        self.node.resignation()
    }

    /// Returns how long this member took to catch up with the log after its last election.
    pub fn caught_up_in(&self) -> Duration {
        self.node.published.caught_up_in()
    }

    /// Returns when this member last received a message from another leader, and how that leader
    /// left.
    pub fn last_contact(&self) -> Option<crate::LastContact> {
        let contact = &self.node.contact;
        contact.departures.last(contact.silence())
    }

    /// Returns the cluster's ID, once the cluster is formed and this member knows it.
    pub fn cluster_id(&self) -> Option<String> {
        Some(self.node.identity.cluster_id()).filter(|id| !id.is_empty())
    }

    /// Returns the cluster's epoch, or 0 until the cluster is formed and this member knows it.
    pub fn epoch(&self) -> u64 {
        self.node.cluster.borrow().epoch
    }

    /// Returns what this member reports about its epoch to other masters, agents and clients.
    pub fn claim(&self) -> Claim {
        self.node.claim()
    }

    /// Returns another epoch of this cluster that masters or agents follow at the same time.
    pub fn other_epoch(&self) -> Option<u64> {
        match self.node.standing.ruling() {
            Ruling::Conflict(epoch) | Ruling::Wait(epoch) => Some(epoch),
            Ruling::Continue | Ruling::GiveWay(_) => None,
        }
    }

    /// Returns when a recovery or restore of this member's directory started the current epoch.
    pub fn epoch_began_ms(&self) -> Option<i64> {
        let began_ms = self.node.identity.with_epoch_record(|it| it.began_ms);
        Some(began_ms).filter(|ms| *ms != 0)
    }

    /// Returns the members that were removed, or dropped by a recovery or restore.
    pub fn former_members(&self) -> BTreeSet<MemberId> {
        let cluster = self.node.cluster.borrow();
        let used = cluster.used.iter().copied();
        used.filter(|id| !cluster.members.contains(id)).collect()
    }

    /// Returns whether a disk of this member has ever joined the cluster.
    pub fn has_joined(&self, member: MemberId) -> bool {
        self.node.cluster.borrow().disks.contains_key(&member)
    }

    /// Returns whether this member has applied the log as far as the entry that made it a member.
    pub fn has_applied_its_admission(&self) -> bool {
        self.node.cluster.borrow().used.contains(&self.node.id())
    }

    /// Returns [`Options::pinned_revision`].
    pub fn pinned_revision(&self) -> Option<u32> {
        self.node.options.pinned_revision
    }

    /// Returns the committed log revision. Until an upgrade is finished it is the older version's,
    /// and a leader must not propose commands that only newer versions can apply. On a leader that
    /// serves, it is at least [`Options::oldest_revision`].
    pub fn common_revision(&self) -> u32 {
        self.node.common_revision()
    }

    /// Returns the random ID that the data directory got when it was created.
    pub fn disk_id(&self) -> String {
        self.node.identity.disk_id()
    }

    /// Returns whether this member is the leader and a quorum acknowledged it within the lease, so
    /// that no other leader can exist. Any code that acts as the leader must check this.
    pub fn has_quorum_lease(&self) -> bool {
        self.node.has_quorum_lease()
    }

    /// Returns how long the current leader may be silent before an election starts.
    pub fn election_timeout(&self) -> Duration {
        self.node.timeouts.current(self.node.leads())
    }

    /// Returns the 99th percentile of log sync latency over the last ten seconds, or the elapsed
    /// time of the sync in flight if that is longer.
    pub fn fsync_p99(&self) -> Duration {
        self.node.storage.syncs.p99()
    }

    /// Confirms leadership with a quorum and waits until all committed entries are applied, so that
    /// subsequent reads are linearizable. Returns the applied index. It does not depend on clocks,
    /// and concurrent calls share one round of heartbeats.
    pub async fn ensure_linearizable(&self) -> Result<LogIndex, ProposeError> {
        boxed_calls::ensure_linearizable(&self.node).await
    }

    /// Does the same on a follower, with the leader's help. It fails quickly if this member lags or
    /// the leader does not confirm, and the read must then go to the leader.
    pub async fn ensure_current(&self) -> Result<LogIndex, ProposeError> {
        boxed_calls::ensure_current(&self.node).await
    }

    /// Transfers leadership before `shutdown`, so that followers do not wait for a timeout. Returns
    /// the new leader.
    pub async fn retire(&self) -> Result<MemberId, TransferError> {
        boxed_calls::retire(&self.node).await
    }

    /// Offers its own vote to a spare before `shutdown`, if [`Store::set_takes_offers`] allows
    /// that. It waits a few seconds at most, and not at all while this member leads.
    pub async fn offer_vote(&self) {
        boxed_calls::offer_vote(&self.node).await;
    }

    /// Transfers leadership to the given member, or to the most up-to-date voter, if it is usable.
    /// Returns the new leader.
    pub async fn transfer_leadership(
        &self,
        to: Option<MemberId>,
    ) -> Result<MemberId, TransferError> {
        boxed_calls::transfer_leadership(&self.node, to).await
    }

    /// Adds a learner. Only the leader can do this.
    pub async fn add_learner(&self, id: MemberId, address: String) -> Result<(), MemberError> {
        boxed_calls::add_learner(&self.node, id, address).await
    }

    /// Adds a member that the leaders give its part by themselves, once it is usable. Its process
    /// may be started before or after this call, which can be repeated. Only the leader can do
    /// this.
    pub async fn enroll(
        &self,
        id: MemberId,
        address: String,
        enrollment: Enrollment,
    ) -> Result<(), MemberError> {
        boxed_calls::enroll(&self.node, id, address, enrollment).await
    }

    /// Sets whether this member, while it leads, removes members that have failed. It does not at
    /// first.
    pub fn set_evicts(&self, evicts: bool) {
        self.node.evicts.store(evicts, Ordering::Relaxed);
    }

    /// Sets whether a voter that stops in order offers its vote, and whether this member, while it
    /// leads, takes such offers. It does not at first.
    pub fn set_takes_offers(&self, takes_offers: bool) {
        self.node
            .takes_offers
            .store(takes_offers, Ordering::Relaxed);
    }

    /// Replaces [`Options::spare_delay_ms`]. It also applies to outages that have begun.
    pub fn set_spare_delay(&self, delay_ms: u64) {
        self.node.spare_delay_ms.store(delay_ms, Ordering::Relaxed);
    }

    /// Sets what this member, while it leads, asks before any removal that is not forced. The
    /// guard runs on the threads of the log, so it must be quick.
    pub fn set_removal_guard(&self, guard: crate::RemovalGuard) {
        *self.node.removal_guard.lock() = Some(guard);
    }

    /// Sets what precedes each eviction or removal that the leader decides by itself.
    pub fn set_removal_preparation(&self, preparation: crate::RemovalPreparation) {
        *self.node.removal_preparation.lock() = Some(preparation);
    }

    /// Returns whether a leader has removed this member because it had failed. Unlike a member that
    /// an operator has removed, it is not told to stop, so that its machine can join again.
    pub fn was_evicted(&self, member: MemberId) -> bool {
        let cluster = self.node.cluster.borrow();
        cluster.evicted.contains(&member) && !cluster.members.contains(&member)
    }

    /// Returns an ID above all that this member knows to have been used.
    pub fn next_member_id(&self) -> MemberId {
        self.node.next_member_id()
    }

    /// Subscribes to the steps that this member takes as the leader towards the intended voters.
    pub fn steps(&self) -> broadcast::Receiver<Step> {
        self.node.steps.subscribe()
    }

    /// Returns the usable members, without those that are denied a vote. Only the leader knows.
    pub fn eligible_members(&self) -> Option<BTreeSet<MemberId>> {
        Some(&self.node.survey()?.usable() - &self.node.barred())
    }

    /// Promotes a usable learner if a majority of the resulting voters is usable. `force` skips
    /// these checks. Only the leader can do this.
    pub async fn promote(&self, id: MemberId, force: bool) -> Result<(), MemberError> {
        boxed_calls::promote(&self.node, id, force).await
    }

    /// Removes a member if that loses neither the quorum nor a key. `force` skips this check. Only
    /// the leader can do this, and it cannot remove itself.
    pub async fn remove(&self, id: MemberId, force: bool) -> Result<(), MemberError> {
        boxed_calls::remove(&self.node, id, force).await
    }

    /// Returns the time since each other member last responded to this leader. Empty on followers.
    pub fn contacts(&self) -> BTreeMap<MemberId, Duration> {
        self.node.contacts()
    }

    /// Returns how the log reaches each other member. Empty on followers.
    pub fn replication(&self) -> BTreeMap<MemberId, crate::Replication> {
        self.node.followers.replicas.reports()
    }

    /// Streams a snapshot file. It contains everything acknowledged before the call, which only the
    /// leader can guarantee. With `stale`, it contains what this member has applied.
    pub async fn save_snapshot(
        &self,
        stale: bool,
        saved_at_ms: i64,
        version: String,
    ) -> Result<BoxStream<'static, anyhow::Result<Bytes>>, ProposeError> {
        boxed_calls::save_snapshot(&self.node, stale, saved_at_ms, version).await
    }

    /// Requests a snapshot regardless of the policy. `Status::snapshot_index` shows when it is
    /// written.
    pub async fn take_snapshot(&self) {
        boxed_calls::take_snapshot(&self.node).await;
    }

    /// Waits until the store fails, and returns the cause with recovery advice.
    pub async fn failed(&self) -> String {
        let mut watch = self.watch();
        let failure = watch.wait_for(|status| status.failure.is_some()).await;
        let failure = failure.ok().and_then(|status| status.failure.clone());
        match failure {
            Some(failure) => failure,
            // The channel cannot close, because its sender lives as long as this handle.
            None => std::future::pending().await,
        }
    }

    /// Stops immediately and closes the data directory. Other handles return `Stopped` from then
    /// on.
    pub async fn shutdown(self) {
        boxed_calls::shutdown(&self.node).await;
    }
}

fn downcast<O: 'static>(applied: Applied) -> Result<Proposed<O>, ProposeError> {
    let outcome: Option<AnyOutcome> = applied.outcome;
    let outcome = outcome.and_then(|outcome| outcome.downcast::<O>().ok());
    let outcome = *outcome.expect("a command of the state machine gives its outcome");
    Ok(Proposed {
        index: applied.index,
        term: applied.term,
        outcome,
    })
}

#[cfg(test)]
impl<S> Store<S> {
    pub(crate) fn watch_cluster(&self) -> watch::Receiver<crate::engine::types::ClusterState> {
        self.node.cluster.clone()
    }

    pub(crate) async fn close_after_crash(self) {
        self.node.close_after_crash().await;
    }
}
