//! Property: terms are monotonic on each agent. Its stored term never decreases while it has its
//! disk, and it rejects orders from a lower term.

use std::collections::BTreeMap;

use caprock_agent_core::Effect;
use caprock_agent_core::checkpoint::{Key, decode};
use caprock_proto::caprock::checkpoint::record::Record;
use caprock_proto::caprock::session::from_agent;

use super::property::TERMS;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Terms {
    /// By agent, the term on its disk, and the term that is written but not synced.
    stored: BTreeMap<usize, u64>,
    unsynced: BTreeMap<usize, u64>,
    /// The term of the order that an agent is handling.
    order: Option<u64>,
}

impl Terms {
    pub fn forget_unsynced(&mut self, agent: usize) {
        self.unsynced.remove(&agent);
    }

    /// Forgets an agent whose disk is empty or whose term record is destroyed.
    pub fn forget(&mut self, agent: usize) {
        self.stored.remove(&agent);
        self.unsynced.remove(&agent);
    }

    /// Records the term of the order that causes the agent's next step, if an order does.
    pub fn expect(&mut self, order: Option<u64>) {
        self.order = order;
    }
}

fn is_fenced_off(effect: &Effect) -> bool {
    let message = match effect {
        Effect::ToMaster { message, .. } => &**message,
        _ => return false,
    };
    matches!(message, from_agent::Message::Fenced(_))
}

impl World {
    pub fn judge_terms(&mut self, agent: usize, effects: &[Effect]) {
        let terms = &mut self.oracles.terms;
        let order = terms.order.take();
        let stored = terms.stored.get(&agent).copied().unwrap_or(0);
        let mut found = None;
        if let Some(order) = order
            && order < stored
            && !effects.is_empty()
            && !effects.iter().any(is_fenced_off)
        {
            found = Some(format!(
                "agent {agent} has stored term {stored} but applies an order of term {order}"
            ));
        }
        let writes = effects.iter().filter_map(|effect| match effect {
            Effect::Checkpoint(writes) => Some(writes),
            _ => None,
        });
        for write in writes.flatten().filter(|write| write.key == Key::Fence) {
            let record = write.value.as_ref().and_then(|value| decode(value).ok());
            match record {
                Some(Record::Fence(fence)) if fence.highest_term >= stored => {
                    terms.unsynced.insert(agent, fence.highest_term);
                }
                Some(Record::Fence(fence)) => {
                    found = Some(format!(
                        "agent {agent} had stored term {stored} and stores {}",
                        fence.highest_term
                    ));
                }
                // The agent discards all its state.
                _ => terms.forget(agent),
            }
        }
        if let Some(text) = found {
            self.fail(TERMS, text);
        }
    }

    pub fn terms_synced(&mut self, agent: usize) {
        let terms = &mut self.oracles.terms;
        if let Some(term) = terms.unsynced.remove(&agent) {
            terms.stored.insert(agent, term);
        }
    }
}
