//! Watches the engine's metrics, to publish this member's status and to track replication.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use crate::MemberId;
use crate::engine::types::{LogId, Vote};
use crate::health::{replication, supervision};
use crate::lease::lease_left;
use crate::node::Node;
use crate::status::{Role, Status};

/// How often the status is published while the leader is stable. Only the log indexes change then,
/// and they change several times per entry.
const STEADY_PACE: Duration = Duration::from_millis(20);

/// Publishes each change, and wakes up when the lease ends, which the engine does not report.
pub(crate) async fn publish_status(node: Arc<Node>) {
    let mut metrics = node.raft.metrics();
    let mut cluster = node.cluster.clone();
    let (mut before, mut was_followed) = (Status::default(), false);
    loop {
        metrics.borrow_and_update();
        let standing = Standing::of(&node);
        record_acknowledgements(&node);
        node.followers
            .replicas
            .note_log_end(&metrics.borrow_watched());
        let status = node.publish_status();
        log_changes(&before, &status);
        let is_followed = node.is_followed();
        if was_followed && !is_followed && status.is_leader() && !node.is_transferring() {
            tracing::warn!(
                member = status.member_id,
                term = status.term,
                "this leader has lost its quorum and stopped serving; check the other members"
            );
        }
        was_followed = is_followed;
        if status.role == Role::Stopped {
            if let Some(failure) = &status.failure {
                tracing::error!(
                    member = status.member_id,
                    failure,
                    "the replicated log stopped"
                );
            }
            return;
        }
        let follows = status.role == Role::Follower && status.leader.is_some();
        let is_steady = follows || (status.has_quorum_lease && status.is_ready_to_lead);
        let paused_until = Instant::now() + STEADY_PACE;
        let longest = node.timeouts.longest_lease();
        let acks = &node.followers.acks;
        let wake = match lease_left(&node.metrics(), acks, longest, Instant::now()) {
            Some(left) if status.has_quorum_lease => left,
            None if status.has_quorum_lease => STEADY_PACE,
            _ => Duration::from_secs(1),
        };
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() {
                supervision::engine_ended(&node).await;
                node.publish_status();
                return;
            },
            _ = cluster.changed() => {}
            () = tokio::time::sleep(wake) => {}
        }
        if is_steady && Instant::now() < paused_until {
            // A vote or a membership change ends the pause early.
            let _paused = tokio::time::timeout_at(paused_until, standing.ended(&node)).await;
        }
        before = status;
    }
}

/// The vote, role and membership of this member at one time.
#[derive(PartialEq)]
struct Standing(Vote, ServerState, Option<LogId>);

impl Standing {
    fn of(node: &Node) -> Self {
        let metrics = node.raft.server_metrics();
        let now = metrics.borrow_watched();
        Self(now.vote, now.state, *now.membership_config.log_id())
    }

    /// Waits until one of them has changed. The engine also reports every message from the leader.
    async fn ended(&self, node: &Node) {
        let mut metrics = node.raft.server_metrics();
        while *self == Self::of(node) && metrics.changed().await.is_ok() {}
    }
}

/// Logs elections.
fn log_changes(before: &Status, now: &Status) {
    let (member, term) = (now.member_id, now.term);
    if now.is_ready_to_lead && !before.is_ready_to_lead {
        tracing::info!(
            member,
            term,
            index = now.applied_index.0,
            "this member is now the leader"
        );
    }
    if before.is_leader() && !now.is_leader() {
        tracing::info!(member, term, "this member is no longer the leader");
    }
    match &now.leader {
        Some(leader) if before.leader.as_ref() != Some(leader) && !now.is_leader() => {
            tracing::info!(member, term, leader = leader.member_id, "following");
        }
        None if before.leader.is_some() => tracing::info!(member, term, "no leader is known"),
        _ => {}
    }
}

/// Records, on the leader, the committed entries that each member has acknowledged.
fn record_acknowledgements(node: &Node) {
    let receiver = node.raft.metrics();
    let (progress, committed) = {
        let metrics = receiver.borrow_watched();
        (metrics.replication.clone(), metrics.local_committed)
    };
    let (Some(progress), Some(committed)) = (progress, committed) else {
        return;
    };
    let bound: BTreeSet<MemberId> = node.cluster.borrow().disks.keys().copied().collect();
    for (member, matched) in progress {
        if bound.contains(&member) {
            let matched = matched.map_or(0, |id| id.index());
            node.integrity
                .rollback
                .note_matched(member, matched, committed.index());
        }
    }
}

/// Decides, while this member leads, which members are told that they lack a key.
pub(crate) async fn track_keys(node: Arc<Node>) {
    let keys = &node.followers.keys;
    loop {
        let _elapsed = tokio::time::timeout(replication::TICK, keys.changed.notified()).await;
        keys.judge(node.survey().as_ref());
    }
}

/// Updates the reports on the other members while this member leads.
pub(crate) async fn track_replication(node: Arc<Node>) {
    loop {
        tokio::time::sleep(replication::TICK).await;
        node.followers
            .replicas
            .tick(&node.metrics(), &node.contacts());
    }
}
