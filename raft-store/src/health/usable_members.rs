//! Collects, on the leader, the facts from which `caprock_quorum` decides which members are usable.

use std::time::Duration;

use caprock_quorum::{Member, Survey};
use tokio::time::Instant;

use crate::health::replication::duration_ms;
use crate::node::{FOLLOWED_POLL, Node};

/// The least time that members get to store the entry of a probe.
const PROBE_MIN: Duration = Duration::from_secs(2);

impl Node {
    /// Returns what this leader knows about the members, or `None` if it does not lead.
    pub(crate) fn survey(&self) -> Option<Survey> {
        let metrics = self.metrics();
        let stored = metrics.replication.as_ref()?;
        let (contacts, differing) = (self.contacts(), self.integrity.differing.members());
        let member = |id| Member {
            stored: stored.get(&id).copied().flatten().map(|it| it.index()),
            silence: match id == self.id() {
                true => Some(duration_ms(Duration::ZERO)),
                false if self.followers.keys.is_pending(id) => None,
                false => contacts.get(&id).copied().map(duration_ms),
            },
            differs: differing.contains_key(&id) || self.integrity.rollback.is_reported(id),
            is_starved: self.followers.replicas.is_starved(id),
        };
        let membership = metrics.membership_config.membership();
        Some(Survey {
            leader: self.id(),
            voters: membership.get_joint_config().clone(),
            members: membership
                .nodes()
                .map(|(id, _)| (*id, member(*id)))
                .collect(),
            due: self.followers.replicas.due(&metrics),
            silence_max: duration_ms(self.options.recently()),
            keys: self.followers.keys.facts(self.id()),
        })
    }

    /// Returns how long a probe usually waits.
    pub(crate) fn probe_timeout(&self) -> Duration {
        PROBE_MIN.max(Duration::from_millis(self.options.lease_ms()))
    }

    /// Returns a survey in which only members that have stored a new entry are usable, as soon as
    /// it `is_enough` or `limit` has passed. Use it before relying on a member: while the log is
    /// idle, nothing else shows that a disk hangs.
    pub(crate) async fn probe(
        &self,
        limit: Duration,
        is_enough: impl Fn(&Survey) -> bool,
    ) -> Option<Survey> {
        let end = || self.storage.log.bounds().last.map_or(0, |id| id.index());
        let (due, deadline) = (end() + 1, Instant::now() + limit);
        let heartbeat = Duration::from_millis(self.options.heartbeat_ms);
        loop {
            if end() < due {
                // The survey shows the result. A leader without a lease refuses, and tries again.
                let _outcome = tokio::time::timeout(heartbeat, self.raft.write_blank()).await;
            }
            let survey = self.survey().filter(|_| !self.is_stopped())?;
            let survey = Survey { due, ..survey };
            if is_enough(&survey) || Instant::now() >= deadline {
                return Some(survey);
            }
            tokio::time::sleep(FOLLOWED_POLL).await;
        }
    }
}
