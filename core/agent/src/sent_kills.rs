//! Remembers which KILL events a custom executor has been sent for a task.
//!
//! The leader repeats kills and drains whenever the agent attaches, because it cannot know what has
//! arrived. Some executors take a second KILL as the order to stop without a clean shutdown, so the
//! agent drops these repetitions. A kill counts only once it is on the executor's stream. If it
//! counted earlier, a crash of the agent could lose it.

use caprock_proto::caprock::checkpoint::SentKill;
use caprock_proto::mesos::v1::KillPolicy;

/// The origin of a kill.
#[derive(Debug, Clone, Copy)]
pub(crate) enum KillSource {
    /// A request of a scheduler or an operator, with the `request_index` of the leader's order.
    Request(Option<u64>),
    /// The drain that began at this time.
    Drain { started_ms: i64 },
}

/// The latest request and the latest drain that have reached a task's executor.
#[derive(Debug, Clone, Default)]
pub(crate) struct SentKills {
    sent: Vec<SentKill>,
    /// The kills whose event is not on the executor's stream yet.
    pending: Vec<SentKill>,
}

impl SentKills {
    /// Returns whether a kill must be sent, which it must unless it is a repetition.
    pub fn admit(&mut self, source: KillSource, policy: Option<KillPolicy>) -> bool {
        let (by_drain, id) = match source {
            KillSource::Request(index) => (false, index),
            KillSource::Drain { started_ms } => (true, Some(started_ms.cast_unsigned())),
        };
        // A leader that has loaded the request from a snapshot sends the index 0. Only the policy
        // can then tell a new request from the previous one.
        let is_repeated = self.sent.iter().any(|sent| {
            (sent.by_drain, sent.policy) == (by_drain, policy)
                && id.is_some_and(|id| id == 0 || id == sent.id)
        });
        if !is_repeated {
            let kill = SentKill {
                by_drain,
                id: id.unwrap_or_default(),
                policy,
            };
            replace(&mut self.pending, kill);
        }
        !is_repeated
    }

    /// Notes that the pending kills are on the executor's stream.
    pub fn confirm(&mut self) {
        for kill in std::mem::take(&mut self.pending) {
            replace(&mut self.sent, kill);
        }
    }

    pub fn to_records(&self) -> Vec<SentKill> {
        self.sent.clone()
    }

    pub fn from_records(sent: Vec<SentKill>) -> Self {
        Self {
            sent,
            pending: Vec::new(),
        }
    }
}

fn replace(kills: &mut Vec<SentKill>, kill: SentKill) {
    kills.retain(|it| it.by_drain != kill.by_drain);
    kills.push(kill);
}
