//! The job runner's demand, and its turns on agents.
//!
//! A cycle leaves an agent free if waiting jobs come before the framework that wants it. That turn
//! lasts until the runner has seen the agent. The next cycle then ignores the jobs on this agent.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::AgentId;

use super::Demand;
use crate::input::SessionId;

#[derive(Debug, Default)]
pub(crate) struct WaitingJobs {
    pub demand: Demand,
    /// The runner's stream, with which the demand ends.
    pub stream: Option<SessionId>,
    /// Whether the runner was told that the supply has changed since its demand.
    is_notified: bool,
    /// The agents on which it is the jobs' turn, each with the first supply that shows it.
    turns: BTreeMap<AgentId, u64>,
    /// The agents on which the jobs have had their turn.
    pub passed: BTreeSet<AgentId>,
    /// Whether the supply lacks a change that the runner must see before its next step.
    pub is_supply_outdated: bool,
}

impl WaitingJobs {
    /// Replaces the demand, and returns the agents that may now be offered.
    pub fn replace(&mut self, stream: Option<SessionId>, demand: Demand) -> Vec<AgentId> {
        let is_over =
            |_: &AgentId, since: &mut u64| *since <= demand.seen || demand.roles.is_empty();
        let ended = self.turns.extract_if(.., is_over);
        let mut released: Vec<AgentId> = ended.map(|(agent, _)| agent).collect();
        self.passed.extend(released.iter().cloned());
        let booked = self.demand.booked.iter();
        let changed = booked.filter(|(agent, before)| demand.booked.get(*agent) != Some(*before));
        released.extend(changed.map(|(agent, _)| agent.clone()));
        (self.stream, self.demand, self.is_notified) = (stream, demand, false);
        released
    }

    /// Lets the next cycle on these agents ignore the jobs.
    pub fn pass<'a>(&mut self, agents: impl Iterator<Item = &'a AgentId>) {
        self.passed.extend(agents.cloned());
    }

    /// Ends the turns on the `visited` agents, or on all, except those that a cycle has just
    /// `given`. `serial` is the supply that shows those. Returns the agents whose turn has ended.
    pub fn follow_cycle(
        &mut self,
        visited: Option<&BTreeSet<AgentId>>,
        given: BTreeSet<AgentId>,
        serial: u64,
    ) -> Vec<AgentId> {
        let mut ended: Vec<AgentId> = match visited {
            Some(visited) => {
                let had_turn =
                    |id: &&AgentId| self.passed.contains(*id) || self.turns.contains_key(*id);
                visited.iter().filter(had_turn).cloned().collect()
            }
            None => self
                .passed
                .iter()
                .chain(self.turns.keys())
                .cloned()
                .collect(),
        };
        ended.retain(|agent| !given.contains(agent));
        for agent in &ended {
            self.passed.remove(agent);
            self.turns.remove(agent);
        }
        for agent in given {
            self.turns.entry(agent).or_insert(serial);
        }
        ended
    }

    /// Returns the runner's stream once if its waiting jobs have not seen this supply.
    pub fn stream_to_notify(&mut self, serial: u64) -> Option<SessionId> {
        let is_due =
            !self.is_notified && !self.demand.roles.is_empty() && serial > self.demand.seen;
        self.is_notified |= is_due;
        self.stream.filter(|_| is_due)
    }
}
