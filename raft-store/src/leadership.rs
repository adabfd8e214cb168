//! Publishes the current leader. All layers above the log rely on this one value.
//!
//! ```text
//!   elected ──► Preparing ──► Ready ──► (the application calls `Store::serve`) ──► Leading
//!               catches up with the log
//! ```
//!
//! A leader that is without its lease for a while ends its leadership. If its followers return
//! without an election, it resumes: it prepares another leadership in the same term.

use std::sync::Arc;
use std::time::Duration;

use caprock_model::marks;
use tokio::time::Instant;

use crate::faults::{self, Fault};
use crate::membership::{epoch, formation};
use crate::node::Node;
use crate::node::writes::Author;
use crate::peers::upgrade;
use crate::status::{Role, Status};
use crate::{Leader, Leadership, MemberId, ProposeError};

/// How often a member without a working leader checks whether it has one again.
const TICK: Duration = Duration::from_millis(20);
/// The number of lease periods without a lease of its own, or without a message from the leader,
/// after which a member publishes that no leader is known.
const LEASES: u32 = 4;
/// A leader that has missed this many heartbeats before an election was lost, and has not stepped
/// down. The adaptive timeout is longer.
const HEARTBEATS_MISSED: u32 = 3;

/// Publishes leadership changes until this member stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut status = node.published.watch_status();
    let mut without_lease_since = None;
    let (mut serial, mut last_term) = (0, None);
    while *node.published.leadership() != Leadership::Stopped {
        let now = node.current_status();
        node.contact.catch_up.note_applied(now.applied_index);
        if node.has_leader() {
            node.standing.note_leader();
        }
        if now.role != Role::Leader {
            without_lease_since = None;
            node.published.set_leadership(as_follower(&node, now));
        } else if !now.has_quorum_lease {
            let since: Instant = *without_lease_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= grace(&node) {
                node.published.set_leadership(Leadership::Unknown);
            }
        } else if now.cluster_id.is_empty() {
            node.published.set_leadership(Leadership::Preparing);
        } else {
            without_lease_since = None;
            let led = node.published.leadership().own().map(|own| own.term);
            if led != Some(now.term) {
                marks::reach_if(
                    "leader_resumes_before_its_log_is_committed",
                    last_term == Some(now.term) && now.last_log_index > now.committed_index,
                );
                node.published.set_leadership(Leadership::Preparing);
                match prepare(&node, now.term).await {
                    Ok(true) => {}
                    Ok(false) => continue,
                    Err(error) => {
                        tracing::info!(%error, "not ready to lead yet");
                        tokio::time::sleep(TICK).await;
                        continue;
                    }
                }
                serial += 1;
                let term = now.term;
                last_term = Some(term);
                node.published
                    .set_leadership(Leadership::Ready { term, serial });
            }
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(next_check(&node)) => {}
        }
    }
}

/// See [`crate::Store::silent_leader_replaced`].
pub(crate) async fn silent_leader_replaced(node: &Node, member: MemberId) {
    let mut leadership = node.published.watch_leadership();
    let is_followed =
        |now: &Leadership| matches!(now, Leadership::Following(it) if it.member_id == member);
    let is_replaced = |now: &Leadership| now.leader().is_some_and(|it| it.member_id != member);
    let silence = Duration::from_millis(node.options.heartbeat_ms) * HEARTBEATS_MISSED;
    // The sender lives as long as the node.
    loop {
        drop(leadership.wait_for(is_followed).await);
        tokio::select! {
            biased;
            _ = leadership.wait_for(|now| !is_followed(now)) => continue,
            () = node.contact.lost_for(silence) => {}
        }
        let replaced = tokio::time::timeout(grace(node), leadership.wait_for(is_replaced));
        if replaced.await.is_ok() {
            return;
        }
    }
}

/// Returns how long the published value stays valid if the status does not change.
fn next_check(node: &Node) -> Duration {
    let follows = matches!(*node.published.leadership(), Leadership::Following(_));
    let leads = node.published.leadership().own().is_some();
    if follows {
        grace(node).saturating_sub(node.contact.silence())
    } else if leads && node.has_quorum_lease() {
        Duration::from_millis(node.options.lease_ms())
    } else {
        TICK
    }
}

fn grace(node: &Node) -> Duration {
    Duration::from_millis(node.options.lease_ms()) * LEASES
}

fn as_follower(node: &Node, status: Status) -> Leadership {
    if status.role == Role::Stopped {
        return Leadership::Stopped;
    }
    match status.leader {
        // After a longer silence the leader is reported as unknown, because a quorum would have
        // elected another one by then.
        Some(leader) if leader.member_id != node.id() && node.contact.silence() < grace(node) => {
            Leadership::Following(leader)
        }
        _ => Leadership::Unknown,
    }
}

/// Waits until this member has applied its whole log, proposes the first command of a new cluster,
/// and commits at least the oldest revision that this version writes.
/// Returns whether the member may serve, which another epoch can prevent.
async fn prepare(node: &Node, term: u64) -> Result<bool, ProposeError> {
    let begun = Instant::now();
    Box::pin(catch_up(node, term)).await?;
    let first = node
        .raft
        .with_state_machine(|state| {
            let first = state.first_command();
            Box::pin(std::future::ready(first))
        })
        .await;
    let first = first.map_err(|_| ProposeError::Stopped)?;
    if !Box::pin(epoch::admit_leader(node, first.is_some())).await {
        return Ok(false);
    }
    let is_new_cluster = first.is_some();
    if let Some(command) = first {
        Box::pin(formation::wait_for_late_members(node)).await;
        Box::pin(node.propose(Author::StoreInTerm(term), command)).await?;
    }
    Box::pin(upgrade::raise(node, term, is_new_cluster)).await?;
    node.published.set_caught_up_in(begun.elapsed());
    Ok(true)
}

/// Confirms this leader with a quorum, and waits until it has applied its whole log.
///
/// After an election, the log ends with the first entry of the term, for which the confirmation
/// waits anyway. A leader that resumes may have entries that are not committed yet. If the new
/// leadership began before they are, it would not carry them out.
async fn catch_up(node: &Node, term: u64) -> Result<(), ProposeError> {
    let end = while_leased(node, term, node.end_of_log()).await??;
    node.ensure_linearizable().await?;
    if faults::is(Fault::ResumedEarly) {
        return Ok(());
    }
    let wait = node.raft.wait(None);
    let applied = wait.applied_index_at_least(end, "the end of the log");
    let applied = while_leased(node, term, applied).await?;
    applied.map(drop).map_err(|_| ProposeError::Stopped)
}

/// Runs `work` until this member loses the term or its lease, which [`run`] must then publish.
async fn while_leased<T>(
    node: &Node,
    term: u64,
    work: impl Future<Output = T>,
) -> Result<T, ProposeError> {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(TICK, &mut work).await {
            return Ok(result);
        }
        let now = node.current_status();
        if now.role != Role::Leader || now.term != term || !now.has_quorum_lease {
            return Err(ProposeError::NotLeader { leader: None });
        }
    }
}

impl Node {
    /// Publishes this member as the leader, if it still holds the leadership with this serial
    /// number.
    pub(crate) fn serve(&self, serial: u64) {
        let leader = Leader {
            member_id: self.id(),
            address: self.options.address.clone(),
        };
        self.published.serve(leader, serial);
    }
}
