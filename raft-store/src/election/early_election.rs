//! Starts an election as soon as the leader's lease expires, without waiting for the rest of the
//! random election timeout.
//!
//! A leader whose process has died closes its connections; a leader whose machine has died or hangs
//! sends no heartbeats. The followers then start elections one after another. If the leader is in
//! fact alive, nothing happens: each election starts with a pre-vote, which a member rejects if it
//! has received a message from the leader within the lease. Only a `resignation` ends the lease
//! early.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use caprock_proto::caprock::raft as pb;
use tokio::sync::watch;
use tonic::Streaming;

use crate::election::departure::Departure;
use crate::network::{Lane, header};
use crate::node::Node;
use crate::{Leader, Status};

/// A margin that is added to the lease, so that it has expired on the other members too.
const MARGIN: Duration = Duration::from_millis(10);
/// The delay between the elections of two followers, about the duration of an election on a busy
/// machine. Concurrent candidates split the vote, which costs another election timeout.
const STAGGER: Duration = Duration::from_millis(80);
/// The delay between a timeout and the election. A process that has just resumed needs it to read
/// its sockets and to notice its own stall.
const SETTLE: Duration = Duration::from_millis(2);
/// The number of heartbeat intervals after which a follower probes a silent leader.
const HEARTBEATS_BEFORE_PROBE: u32 = 2;
/// The delay between attempts to connect to the leader.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A follower's view at one point in time.
#[derive(Debug, Clone, Copy)]
struct Moment {
    heard: u64,
    term: u64,
}

impl Moment {
    fn now(node: &Node) -> Self {
        Self {
            heard: node.contact.count(),
            term: node.metrics().current_term,
        }
    }

    /// Returns whether no leader has sent a message and no other election has started since
    /// `before`. A follower that has just voted for another candidate must not campaign, or both
    /// would fail.
    fn calls_for_election_since(self, before: Self) -> bool {
        self.heard == before.heard && self.term == before.term
    }
}

pub(crate) async fn run(node: Arc<Node>) {
    // Both run concurrently, because an election after a resignation can fail like any other.
    tokio::join!(after_leases(&node), after_resignations(&node));
}

async fn after_resignations(node: &Node) {
    let mut resigned = node.contact.resignations();
    while resigned.changed().await.is_ok() {
        let term = *resigned.borrow_and_update();
        if term == node.metrics().current_term
            && let Some(leader) = node.other_leader()
        {
            tracing::info!(leader = leader.member_id, "the leader's process has ended");
            ask_for_election(node, &leader, MARGIN).await;
        }
    }
}

async fn after_leases(node: &Node) {
    let mut status = node.published.watch_status();
    loop {
        let Ok(leader) = other_leader(node, &mut status).await else {
            return;
        };
        let lease = Duration::from_millis(node.options.lease_ms());
        let has_changed = |status: &Status| status.leader.as_ref() != Some(&leader);
        let rest_of_lease = tokio::select! {
            _ = status.wait_for(has_changed) => continue,
            // A large process may close its connections long after it sent its last message.
            () = departure(node, &leader) => {
                node.contact.departures.left(leader.member_id, Departure::Disconnected);
                node.timeouts.disconnected();
                time_left(node, lease) + MARGIN
            }
            () = timeout(node) => SETTLE,
            never = probe(node, &leader) => match never {},
        };
        node.links.channels.forget(&leader.address, Lane::Control);
        ask_for_election(node, &leader, rest_of_lease).await;
        // Wait before retrying, because the other members may still reach the leader.
        let _elected = tokio::time::timeout(lease, status.wait_for(has_changed)).await;
    }
}

/// Returns the remaining time of an adaptive timeout, or else of the `fixed` one.
fn time_left(node: &Node, fixed: Duration) -> Duration {
    let left = node.timeouts.promise_left();
    left.unwrap_or_else(|| fixed.saturating_sub(node.contact.silence()))
}

/// Waits until the leader has been silent for the election timeout.
async fn timeout(node: &Node) {
    loop {
        let left = time_left(node, node.timeouts.fixed());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left).await;
    }
}

/// Extends a short timeout if the silent leader's process still answers requests. The leader's Raft
/// threads may be applying a large entry, which no earlier measurement could predict.
async fn probe(node: &Node, leader: &Leader) -> Infallible {
    let heartbeat = Duration::from_millis(node.options.heartbeat_ms);
    loop {
        let overdue = heartbeat * HEARTBEATS_BEFORE_PROBE;
        node.contact.lost_for(overdue).await;
        if node.timeouts.is_short() && node.links.channels.answers(&leader.address).await {
            node.timeouts.leader_is_alive();
        }
        tokio::time::sleep(heartbeat).await;
    }
}

/// Waits until another member leads.
async fn other_leader(
    node: &Node,
    status: &mut watch::Receiver<Status>,
) -> Result<Leader, watch::error::RecvError> {
    let me = node.id();
    let is_other = |status: &Status| status.leader.as_ref().is_some_and(|l| l.member_id != me);
    let known = status.wait_for(is_other).await?;
    Ok(known.leader.clone().expect("that is what was waited for"))
}

/// Returns when an open connection to the leader breaks. A connection that cannot be opened proves
/// nothing: the leader's messages may still arrive.
async fn departure(node: &Node, leader: &Leader) {
    loop {
        if let Some(mut presence) = watch_leader(node, leader).await {
            // Any message or error counts as the end of the connection.
            let _gone = presence.message().await;
            return;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

async fn watch_leader(node: &Node, leader: &Leader) -> Option<Streaming<pb::Gone>> {
    let mut client = node.links.control_client(&leader.address).ok()?;
    let header = header(&node.identity, leader.member_id);
    let limit = Duration::from_millis(node.options.lease_ms());
    let presence = tokio::time::timeout(limit, client.presence(header))
        .await
        .ok()?;
    Some(presence.ok()?.into_inner())
}

async fn ask_for_election(node: &Node, leader: &Leader, rest_of_lease: Duration) {
    let before = Moment::now(node);
    let membership = node.metrics().membership_config;
    let mut others = membership.voter_ids().filter(|id| *id != leader.member_id);
    let Some(rank) = others.position(|id| id == node.id()) else {
        return;
    };
    let rank = u32::try_from(rank).unwrap_or(u32::MAX);
    tokio::time::sleep(rest_of_lease + STAGGER.saturating_mul(rank)).await;
    loop {
        if !Moment::now(node).calls_for_election_since(before) || node.is_stopped() {
            return;
        }
        // A stall of this process may have extended its promise not to vote (see `timeouts`).
        match node.timeouts.promise_left().filter(|left| !left.is_zero()) {
            Some(left) => tokio::time::sleep(left).await,
            None => break,
        }
    }
    if !node.timeouts.may_vote(before.term + 1) {
        return;
    }
    tracing::info!(
        member = node.id(),
        leader = leader.member_id,
        "leader is unreachable; starting an election"
    );
    if let Err(error) = node.timeouts.end_engine_lease(&node.raft).await {
        tracing::debug!(%error, "Raft is shutting down");
    } else if let Err(error) = node.raft.trigger().elect(true).await {
        tracing::debug!(%error, "Raft is shutting down");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_does_not_campaign_after_a_heartbeat_or_a_vote() {
        let before = Moment { heard: 7, term: 3 };
        assert!(before.calls_for_election_since(before));
        let heard = Moment { heard: 8, ..before };
        assert!(!heard.calls_for_election_since(before));
        let voted = Moment { term: 4, ..before };
        assert!(!voted.calls_for_election_since(before));
    }
}
