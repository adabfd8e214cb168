//! Transfers leadership to another member.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use crate::node::{FOLLOWED_POLL, Node};
use crate::types::Metrics;
use crate::{MemberId, TransferError};

impl Node {
    /// Transfers leadership before this member stops. A member that has just started does not vote
    /// until old leases expire. If the others have no quorum without that new member, this member
    /// remains the leader until the new member can vote.
    pub(crate) async fn retire(&self) -> Result<MemberId, TransferError> {
        let begun = Instant::now();
        let others = async {
            while self.leads() && !self.others_are_a_quorum_since(begun) {
                tokio::time::sleep(FOLLOWED_POLL).await;
            }
        };
        // A member that takes longer than this is assumed to be down instead of starting.
        let limit = Duration::from_millis(self.options.lease_ms() * 2);
        let _in_vain = tokio::time::timeout(limit, others).await;
        self.transfer_leadership(None).await
    }

    fn others_are_a_quorum_since(&self, begun: Instant) -> bool {
        let metrics = self.metrics();
        let voters = metrics.membership_config.membership().get_joint_config();
        let answered = (self.acks).of_quorum(metrics.current_term, None, voters, Instant::now());
        answered.is_some_and(|at| at >= begun)
    }

    /// Asks `to`, or the voter that is most caught up, to take over, and waits until another
    /// member leads.
    pub(crate) async fn transfer_leadership(
        &self,
        to: Option<MemberId>,
    ) -> Result<MemberId, TransferError> {
        if to.is_none() {
            self.wait_for_first_answer().await;
        }
        let metrics = self.metrics();
        if metrics.running_state.is_err() {
            return Err(TransferError::Stopped);
        }
        if metrics.state != ServerState::Leader {
            return Err(TransferError::NotLeader {
                leader: self.known_leader(),
            });
        }
        let target = match to {
            Some(to) => check_target(&metrics, to)?,
            None => most_caught_up(&metrics).ok_or(TransferError::NoCandidate)?,
        };
        tracing::info!(target, "transferring leadership");
        let term = metrics.current_term;
        self.transfer_term.store(term, Ordering::Release);
        self.publish_status();
        self.wait_for_other_leader(target, term).await
    }

    /// Waits for the first response of a follower. A newly elected leader has votes, but no
    /// acknowledged entries yet.
    async fn wait_for_first_answer(&self) {
        let expects_one = |metrics: &Metrics| {
            let mut voters = metrics.membership_config.voter_ids();
            metrics.state == ServerState::Leader
                && voters.any(|id| id != metrics.id)
                && most_caught_up(metrics).is_none()
        };
        let answered = async {
            while expects_one(&self.metrics()) {
                tokio::time::sleep(FOLLOWED_POLL).await;
            }
        };
        let lease = Duration::from_millis(self.options.lease_ms());
        let _in_vain = tokio::time::timeout(lease, answered).await;
    }

    async fn wait_for_other_leader(
        &self,
        target: MemberId,
        term: u64,
    ) -> Result<MemberId, TransferError> {
        let (_, upper) = self.options.election_timeout_ms;
        let limit = Duration::from_millis(upper * 10);
        // The request may be lost, so it is repeated.
        let ask_again = Duration::from_millis(upper);
        let me = self.id();
        let mut metrics = self.raft.metrics();
        let waited = tokio::time::timeout(limit, async {
            loop {
                // The target refuses the transfer as long as it lacks an entry. The leader accepts
                // no new entries now, so the target can catch up.
                let _late = tokio::time::timeout(ask_again, self.has_all(target)).await;
                let ask = self.raft.trigger().transfer_leader(target).await;
                ask.map_err(|_| TransferError::Stopped)?;
                let other = tokio::time::timeout(ask_again, async {
                    loop {
                        let (leader, now) = {
                            let metrics = metrics.borrow_and_update();
                            (metrics.current_leader, metrics.current_term)
                        };
                        match leader {
                            Some(leader) if leader != me && now > term => return Ok(leader),
                            // The engine campaigns if the target does not take over. Asking again
                            // would start one election after another.
                            Some(_) if now > term => return Err(TransferError::Reelected),
                            _ => metrics
                                .changed()
                                .await
                                .map_err(|_| TransferError::Stopped)?,
                        }
                    }
                });
                if let Ok(other) = other.await {
                    return other;
                }
            }
        });
        let timed_out = TransferError::TimedOut {
            waited_ms: upper * 10,
        };
        waited.await.unwrap_or(Err(timed_out))
    }

    /// Waits until `member` has acknowledged the whole log.
    async fn has_all(&self, member: MemberId) {
        let mut metrics = self.raft.metrics();
        loop {
            let (last, acknowledged) = {
                let metrics = metrics.borrow_and_update();
                let matched = metrics
                    .replication
                    .as_ref()
                    .and_then(|all| all.get(&member));
                let matched = matched.and_then(Option::as_ref).map(|entry| entry.index());
                (metrics.last_log_index, matched)
            };
            if acknowledged >= last || metrics.changed().await.is_err() {
                return;
            }
        }
    }
}

fn check_target(metrics: &Metrics, to: MemberId) -> Result<MemberId, TransferError> {
    let refuse = |reason: &str| {
        Err(TransferError::BadTarget {
            to,
            reason: reason.to_owned(),
        })
    };
    if to == metrics.id {
        return refuse("it is already the leader");
    }
    if !metrics.membership_config.voter_ids().any(|id| id == to) {
        return refuse("it is not a voter");
    }
    Ok(to)
}

/// Returns the voter with the most entries. Ties go to the one that responded last.
fn most_caught_up(metrics: &Metrics) -> Option<MemberId> {
    let matched = metrics.replication.as_ref()?;
    let answered = metrics.heartbeat.as_ref()?;
    metrics
        .membership_config
        .voter_ids()
        .filter(|id| *id != metrics.id)
        .filter(|id| answered.get(id).is_some_and(Option::is_some))
        .max_by_key(|id| {
            let index = matched
                .get(id)
                .and_then(|log_id| log_id.map(|log_id| log_id.index()));
            (index, answered.get(id).copied().flatten())
        })
}
