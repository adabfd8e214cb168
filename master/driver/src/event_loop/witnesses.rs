//! A follower that has lost the other masters asks some agents whether they still have a leader.

use caprock_leader::AgentSessionId;
use caprock_master_state::published::WITNESS_AGE_MIN_MS;
use caprock_model::{DurationMs, Millis};
use caprock_process::{clock, pauses};
use caprock_proto::caprock::session::{Ping, from_agent, from_master};

use super::Driver;

const INTERVAL: DurationMs = DurationMs(500);
const AGENTS_PER_ROUND: usize = 32;

/// When the next round is due, and the session with which it starts.
#[derive(Debug, Default)]
pub(super) struct Witnesses {
    due_at: Millis,
    next: u64,
}

impl Driver {
    pub(super) fn ask_witnesses(&mut self) {
        let now = pauses::running();
        if now < self.witnesses.due_at || self.published.age_ms() < WITNESS_AGE_MIN_MS {
            return;
        }
        // A Mesos agent connects only to the leader.
        let registry = self.published.registry_to_keep();
        let has_agents = registry
            .agents()
            .any(|it| it.is_reachable() && !it.is_mesos());
        self.published
            .evidence()
            .note_question(clock::now(), has_agents);
        let sessions = self
            .agents
            .sessions_from(AgentSessionId(self.witnesses.next));
        let sessions: Vec<_> = sessions.take(AGENTS_PER_ROUND).collect();
        self.witnesses = Witnesses {
            due_at: now + INTERVAL,
            next: sessions.get(AGENTS_PER_ROUND - 1).map_or(0, |it| it.0 + 1),
        };
        for session in sessions {
            // With `attached`, the ping asks nothing of an agent but its answer.
            let ping = from_master::Message::Ping(Ping {
                sequence: 0,
                attached: true,
            });
            if !self.agents.send(session, self.stamp(), ping) {
                self.agent_closed(session);
            }
        }
    }

    pub(super) fn hear_witness(&self, message: &from_agent::Message) {
        if let from_agent::Message::Pong(pong) = message {
            let (now, age_ms) = (clock::now(), self.published.age_ms());
            let mut evidence = self.published.evidence();
            evidence.note_answer(now, pong.leader_silence_ms, age_ms);
        }
    }
}
