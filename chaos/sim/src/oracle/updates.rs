//! Property: a terminal update is resent until it is acknowledged, and not afterwards. An agent
//! sends no update whose acknowledgement it has stored, and its scheduler receives every terminal
//! state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caprock_agent_core::{Effect, Key};
use caprock_model::task::is_terminal;
use caprock_proto::caprock::session::from_agent;
use caprock_proto::mesos::v1::TaskStatus;

use super::property::UPDATES;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Updates {
    /// The acknowledgements on each agent's disk.
    stored: BTreeSet<(usize, Bytes)>,
    unsynced: BTreeMap<usize, Vec<Bytes>>,
    /// The stored acknowledgements that a power loss may still erase.
    cached: BTreeMap<usize, Vec<Bytes>>,
    /// The acknowledgement that an agent is handling.
    taking: Option<Bytes>,
    /// The updates in flight, by agent.
    sent: BTreeSet<(usize, Bytes)>,
    /// The framework and task of each terminal state that a scheduler has received from an agent.
    heard: BTreeSet<(String, String)>,
}

impl Updates {
    pub fn forget_unsynced(&mut self, agent: usize) {
        self.unsynced.remove(&agent);
    }

    pub fn forget_cached(&mut self, agent: usize) {
        for uuid in self.cached.remove(&agent).unwrap_or_default() {
            self.stored.remove(&(agent, uuid));
        }
    }

    /// Returns whether the scheduler has received the task's terminal state from the agent.
    pub fn has_received(&self, framework: &str, task: &str) -> bool {
        let key = (framework.to_owned(), task.to_owned());
        self.heard.contains(&key)
    }

    pub fn expect(&mut self, acknowledged: Option<Bytes>) {
        self.taking = acknowledged;
    }
}

impl World {
    pub fn judge_updates(&mut self, agent: usize, effects: &[Effect]) {
        let updates = &mut self.oracles.updates;
        let taken = updates.taking.take();
        let writes = effects.iter().filter_map(|effect| match effect {
            Effect::Checkpoint(writes) => Some(writes),
            _ => None,
        });
        let mut writes = writes.flatten();
        let noted = writes.any(|write| matches!(write.key, Key::Update(..)));
        if let Some(uuid) = taken.filter(|_| noted)
            && updates.sent.contains(&(agent, uuid.clone()))
        {
            updates.unsynced.entry(agent).or_default().push(uuid);
        }
        let mut again = None;
        for effect in effects {
            let Effect::ToMaster { message, .. } = effect else {
                continue;
            };
            let from_agent::Message::Update(update) = &**message else {
                continue;
            };
            let Some(uuid) = update
                .status
                .as_ref()
                .and_then(|status| status.uuid.clone())
            else {
                continue;
            };
            if updates.stored.contains(&(agent, uuid.clone())) {
                again = Some(format!(
                    "agent {agent} sends again what was acknowledged: {update:?}"
                ));
            }
            updates.sent.insert((agent, uuid));
        }
        if let Some(text) = again {
            self.fail(UPDATES, text);
        }
    }

    pub fn updates_written(&mut self, agent: usize, is_synced: bool) {
        let updates = &mut self.oracles.updates;
        for uuid in updates.unsynced.remove(&agent).unwrap_or_default() {
            updates.stored.insert((agent, uuid.clone()));
            updates.cached.entry(agent).or_default().push(uuid);
        }
        if is_synced {
            updates.cached.remove(&agent);
        }
    }

    /// Observes an update that a scheduler receives.
    pub fn observe_received(&mut self, number: usize, status: &TaskStatus) {
        self.judge_received_size(number, status);
        let framework = self.frameworks[number].id.clone().unwrap_or_default();
        if status.uuid.is_some() && is_terminal(status.state()) {
            let task = status.task_id.value.clone();
            self.oracles.updates.heard.insert((framework, task));
        }
    }

    /// Checks that every terminal state was received.
    pub fn check_received(&mut self) {
        for number in self.case.frameworks.clone() {
            let framework = &self.frameworks[number];
            let Some(id) = framework.id.clone() else {
                continue;
            };
            let silent = framework.tasks.iter().find(|(task, state)| {
                let checkpoint = framework.info.checkpoint();
                let harmed = self.oracles.harm.may_lose(&state.agent, checkpoint);
                let ran = self.was_started(&id, task);
                ran && !harmed && !self.oracles.updates.has_received(&id, task)
            });
            if let Some((task, state)) = silent {
                let text = format!("{id} did not receive the terminal state of {task}: {state:?}");
                return self.fail(UPDATES, text);
            }
        }
    }
}
