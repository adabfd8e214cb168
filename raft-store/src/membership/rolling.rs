//! A member's own part in a rolling update: a new one checks the seats before it is first ready,
//! and one that stops offers its vote. `seats` is the leader's part.

use std::sync::atomic::Ordering;
use std::time::Duration;

use caprock_quorum::Members;
use caprock_quorum::seats::{Lineup, Waiting};

use crate::MemberId;
use crate::engine::types::Metrics;
use crate::node::Node;

/// With fewer voters, a spare never gets a vote.
const VOTERS_MIN: usize = 3;

impl Node {
    /// Applies the rule for a newcomer. The leader's heartbeats report what each member has stored,
    /// and the latest membership is at least as new as the one that added this member.
    pub(crate) fn check_seats(&self) -> Result<(), Waiting> {
        let metrics = self.metrics();
        let stored = &metrics.membership_config;
        let index = stored.log_id().as_ref().map_or(0, |id| id.index());
        let acknowledged = self.integrity.rollback.acknowledged().into_iter();
        let confirmed: Members = acknowledged
            .filter_map(|(id, last)| (last >= index).then_some(id))
            .collect();
        let lineup = Lineup {
            voters: stored.membership().get_joint_config(),
            intents: &stored.nodes().map(|(id, it)| (*id, it.intent)).collect(),
            is_committed: *stored.log_id() <= metrics.last_applied,
            confirmed: &confirmed,
        };
        lineup.check(self.id())
    }

    /// Reports to every leader that this member is stopping, and waits until one has moved its vote
    /// or has recorded the offer. Without that, the vote moves after the usual delay.
    pub(crate) async fn offer_vote(&self) {
        if !self.takes_offers.load(Ordering::Relaxed) || self.voters().len() < VOTERS_MIN {
            return;
        }
        self.followers.stops.announce();
        let id = self.id();
        // The leader's first attempt takes a whole probe if its spare has just failed.
        let wait = self.raft.wait(Some(self.probe_timeout() * 2));
        let is_over = move |it: &Metrics| is_settled(it, id) || it.replication.is_some();
        // This happens when all masters stop.
        let leader_is_gone = Duration::from_millis(self.options.lease_ms() * 2);
        tokio::select! {
            _outcome = wait.metrics(is_over, "the offer") => {}
            () = self.contact.lost_for(leader_is_gone) => {}
        }
        if !is_settled(&self.metrics(), id) {
            tracing::info!("no leader has taken the offer of this member's vote");
        }
    }
}

/// Returns whether a committed membership has this member's offer, or gives it no vote.
fn is_settled(metrics: &Metrics, id: MemberId) -> bool {
    let stored = &metrics.membership_config;
    let [voters] = stored.membership().get_joint_config().as_slice() else {
        return false;
    };
    let offers = stored.get_node(&id).is_some_and(|it| it.intent.offers_vote);
    (offers || !voters.contains(&id)) && *stored.log_id() <= metrics.last_applied
}
