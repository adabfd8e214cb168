//! Promise: terms are monotone on each agent. What it has stored of them never goes back while
//! it has its disk, and an order of a leader of a lower one is fenced off.

use std::collections::BTreeMap;

use caprock_agent_core::Effect;
use caprock_agent_core::checkpoint::{Key, decode};
use caprock_proto::caprock::checkpoint::record::Record;
use caprock_proto::caprock::session::from_agent;

use super::property::TERMS;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Terms {
    /// By agent: what is on its disk, and what it has written and not synced.
    stored: BTreeMap<usize, u64>,
    unsynced: BTreeMap<usize, u64>,
    /// The term of the order that an agent is taking in.
    order: Option<u64>,
}

impl Terms {
    pub fn forget_unsynced(&mut self, agent: usize) {
        self.unsynced.remove(&agent);
    }

    /// Its disk is empty, or the record of its term is destroyed.
    pub fn forget(&mut self, agent: usize) {
        self.stored.remove(&agent);
        self.unsynced.remove(&agent);
    }

    /// The next step of an agent is because of an order of this term, or of something else.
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
                "agent {agent} has stored term {stored} and obeys term {order}"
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
                // It gives up everything that it knows.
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
