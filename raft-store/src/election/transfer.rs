//! Transfers leadership to another member.

use std::time::Duration;

use caprock_model::marks;
use caprock_quorum::{Survey, Unusable};
use openraft::async_runtime::watch::WatchReceiver;

use crate::node::Node;
use crate::{MemberId, TransferError};

impl Node {
    /// Transfers leadership before this member stops. A member that has just started does not vote
    /// until old leases expire. If the others have no quorum without that new member, this member
    /// remains the leader until the new member can vote.
    pub(crate) async fn retire(&self) -> Result<MemberId, TransferError> {
        self.check_target(None)?;
        // A member that takes longer than this is assumed to be down instead of starting.
        let limit = Duration::from_millis(self.options.lease_ms() * 2);
        let survey = self.probe(limit, Survey::can_commit_without_leader).await;
        match survey.and_then(|survey| survey.successor(None)) {
            Some(target) => self.transfer_to(target).await,
            None => self.transfer_leadership(None).await,
        }
    }

    /// Asks `to`, or the voter that is most caught up, to take over, and waits until another
    /// member leads. A leader stops serving when a transfer begins, so it first makes sure that the
    /// target is usable.
    pub(crate) async fn transfer_leadership(
        &self,
        to: Option<MemberId>,
    ) -> Result<MemberId, TransferError> {
        self.check_target(to)?;
        // The target also needs the votes of a majority, and a vote is written to the disk.
        let successor = |survey: &Survey| survey.successor(to).filter(|_| survey.can_commit());
        let is_enough = |survey: &Survey| successor(survey).is_some();
        let survey = self.probe(self.probe_timeout(), is_enough).await;
        let survey = survey.ok_or_else(|| self.cannot_transfer())?;
        let refuse = |to, reason| Err(TransferError::BadTarget { to, reason });
        let Some(target) = successor(&survey) else {
            let lacks_key = |id: &MemberId| {
                *id != survey.leader && matches!(survey.check(*id), Err(Unusable::LacksKey(_)))
            };
            let to = to.or_else(|| survey.voters.last()?.iter().copied().find(lacks_key));
            return match to.map(|to| (to, survey.check(to))) {
                Some((to, Err(problem))) => refuse(
                    to,
                    format!("it {problem}, so the leader stays; see `caprock quorum status`"),
                ),
                Some((_, Ok(()))) | None => Err(TransferError::NoCandidate),
            };
        };
        match self.transfer_to(target).await? {
            leader if to.is_some_and(|to| to != leader) => refuse(
                target,
                format!("it did not take over in time, and member {leader} was elected"),
            ),
            leader => Ok(leader),
        }
    }

    /// Fails if this member does not lead, or if `to`, or else every member, is not another voter.
    fn check_target(&self, to: Option<MemberId>) -> Result<(), TransferError> {
        if !self.leads() || self.is_stopped() {
            return Err(self.cannot_transfer());
        }
        let membership = self.metrics().membership_config;
        let mut others = membership.voter_ids().filter(|id| *id != self.id());
        let (to, reason) = match to {
            _ if others.any(|id| to.is_none_or(|to| to == id)) => return Ok(()),
            None => return Err(TransferError::NoCandidate),
            Some(to) if to == self.id() => (to, "it is already the leader".to_owned()),
            Some(to) => (to, "it is not a voter".to_owned()),
        };
        Err(TransferError::BadTarget { to, reason })
    }

    fn cannot_transfer(&self) -> TransferError {
        match self.is_stopped() {
            true => TransferError::Stopped,
            false => TransferError::NotLeader {
                leader: self.known_leader(),
            },
        }
    }

    async fn transfer_to(&self, target: MemberId) -> Result<MemberId, TransferError> {
        tracing::info!(target, "transferring leadership");
        let term = self.metrics().current_term;
        self.followers.acks.release(term);
        self.publish_status();
        self.wait_for_other_leader(target, term).await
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
                // The engine would apply the request to a later term of this member too.
                if self.metrics().current_term == term {
                    let ask = self.raft.trigger().transfer_leader(target).await;
                    ask.map_err(|_| TransferError::Stopped)?;
                } else {
                    marks::reach("transfer_outlasts_its_term");
                }
                let other = tokio::time::timeout(ask_again, async {
                    loop {
                        metrics.borrow_and_update();
                        let (leader, now) = {
                            let metrics = self.metrics_with_newest_leader();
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
