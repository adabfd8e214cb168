//! Finishes an interrupted change of voters.
//!
//! A change takes two entries: a joint configuration, in which the old and the new voters each need
//! a majority, and then the new voters alone. openraft writes the second entry only if the leader
//! is alive and the caller is still waiting when the first is committed. A cluster that stays in
//! the joint configuration still needs a majority of the old voters, so the current leader writes
//! the second entry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caprock_model::marks;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::MutexGuard;

use crate::MemberError;
use crate::engine::types::Metrics;
use crate::node::Node;

/// The time between two attempts to finish a change.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the voters after the change in progress, or `None` if there is no change.
fn pending_voters(metrics: &Metrics) -> Option<&BTreeSet<crate::MemberId>> {
    match metrics
        .membership_config
        .membership()
        .get_joint_config()
        .as_slice()
    {
        [_, .., last] => Some(last),
        _ => None,
    }
}

/// Finishes interrupted changes for as long as this member runs.
pub(crate) async fn run(node: Arc<Node>) {
    let mut status = node.published.watch_status();
    loop {
        let is_joint = pending_voters(&node.raft.metrics().borrow_watched()).is_some();
        if !is_joint {
            if status.changed().await.is_err() {
                return;
            }
            continue;
        }
        if node.leads() {
            // Wait for the lock, because the caller that started the change may be about to finish
            // it.
            let _turn = node.changing_members.lock().await;
            if let Err(error) = node.finish_change().await {
                tracing::debug!(%error, "the membership change has not finished yet");
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Node {
    /// Waits until no other membership change is in progress, and finishes an interrupted one,
    /// because the next change starts from its result.
    pub(crate) async fn begin_change(&self) -> Result<MutexGuard<'_, ()>, MemberError> {
        self.must_lead()?;
        let limit = Duration::from_millis(self.options.propose_timeout_ms);
        let turn = tokio::time::timeout(limit, self.changing_members.lock()).await;
        let turn = turn.map_err(|_| MemberError::InProgress)?;
        self.finish_change().await?;
        // A deposed leader must not refuse a change because of a stale list of members.
        let confirmed = Box::pin(self.ensure_linearizable()).await;
        self.must_lead()?;
        confirmed.map_err(|_| MemberError::NotLeader { leader: None })?;
        // The list includes a change as soon as it is proposed, but the next leader may discard it.
        // A repeated request must not take it as done.
        let is_committed =
            |metrics: &Metrics| *metrics.membership_config.log_id() <= metrics.last_applied;
        marks::reach_if(
            "change_follows_an_uncommitted_one",
            !is_committed(&self.metrics()),
        );
        let wait = self.raft.wait(Some(limit));
        let committed = wait.metrics(is_committed, "the previous change").await;
        committed.map_err(|_| MemberError::InProgress)?;
        self.must_lead()?;
        Ok(turn)
    }

    /// Ends a joint configuration, if there is one. The caller must hold the lock
    /// `changing_members`.
    async fn finish_change(&self) -> Result<(), MemberError> {
        let metrics = self.metrics();
        let Some(voters) = pending_voters(&metrics) else {
            return Ok(());
        };
        if !voters.contains(&self.id()) {
            // Finishing the change here would end this leadership and leave the cluster briefly
            // without a leader.
            tracing::info!(
                "this leader is being removed; its successor will finish the membership change"
            );
            let handed_over = self.transfer_leadership(None).await;
            return Err(MemberError::Unknown {
                reason: match handed_over {
                    Ok(leader) => {
                        format!("member {leader} is now the leader and will finish the change")
                    }
                    Err(error) => error.to_string(),
                },
            });
        }
        tracing::info!(?voters, "finishing an interrupted membership change");
        // An empty change makes openraft move from the joint configuration to the final one.
        self.change_members(ChangeMembers::AddVoterIds(BTreeSet::new()))
            .await
    }
}
