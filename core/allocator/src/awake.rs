//! Tracks the agents that a cycle could grant something on, so that the periodic allocation of an
//! idle cluster visits none.
//!
//! Shares and weights only order the frameworks. Whether any framework takes an agent depends on
//! the agent, the demand, the restrictions and quota. An agent that every framework has refused
//! therefore sleeps until one of these changes. Less quota cannot wake it: a framework that refuses
//! some resources also refuses every part of them.

use std::collections::BTreeSet;

use caprock_model::faults::{self, Fault};
use caprock_model::{AgentId, Resources};

/// What a cycle has found out about the next visit to an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prospect {
    /// Every framework refused the agent's free resources.
    Refused,
    /// Every framework refused the part that quota allows, and might take more.
    CutByQuota,
    /// Something was granted.
    Granted,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Awake {
    agents: BTreeSet<AgentId>,
    /// The agents that sleep only until quota accounts change.
    cut_by_quota: BTreeSet<AgentId>,
    everything: bool,
}

impl Awake {
    pub(crate) fn wake(&mut self, agent: &AgentId) {
        self.agents.insert(agent.clone());
    }

    pub(crate) fn wake_all(&mut self) {
        self.everything = true;
    }

    pub(crate) fn forget(&mut self, agent: &AgentId) {
        self.agents.remove(agent);
        self.cut_by_quota.remove(agent);
    }

    /// Records the result of a visit that has left these resources free.
    pub(crate) fn visited(&mut self, agent: &AgentId, prospect: Prospect, free: &Resources) {
        self.forget(agent);
        match prospect {
            _ if free.is_empty() => {}
            Prospect::Refused => {}
            Prospect::CutByQuota if !is_cut_at_random(free) => {
                self.cut_by_quota.insert(agent.clone());
            }
            Prospect::CutByQuota | Prospect::Granted => self.wake(agent),
        }
    }

    /// Returns those of `all` agents that are awake.
    pub(crate) fn among<'a>(
        &mut self,
        all: impl Iterator<Item = &'a AgentId>,
        has_quota_changed: bool,
    ) -> &BTreeSet<AgentId> {
        if std::mem::take(&mut self.everything) {
            self.agents = all.cloned().collect();
        }
        if has_quota_changed && !faults::is(Fault::SleepThroughQuota) {
            self.agents.append(&mut self.cut_by_quota);
        }
        &self.agents
    }
}

/// Returns whether several entries compete for one allowance. Another cycle may then offer other
/// entries, although nothing has changed.
fn is_cut_at_random(free: &Resources) -> bool {
    let mut names = BTreeSet::new();
    let mut charged = free.iter().filter(|entry| entry.counts_against_quota());
    !charged.all(|entry| names.insert(entry.name()))
}
