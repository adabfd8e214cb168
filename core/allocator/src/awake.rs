//! Tracks the agents on which a cycle could grant resources, so that the periodic allocation of an
//! idle cluster visits no agents.
//!
//! Shares and weights only order the frameworks. Whether any framework takes an agent depends on
//! the agent, the demand, the restrictions and quota. An agent that every framework has refused is
//! therefore skipped (it "sleeps") until one of these changes (it "wakes"). A smaller quota
//! allowance cannot wake an agent, because a framework that refuses some resources also refuses
//! every subset of them.

use std::collections::BTreeSet;

use caprock_model::{AgentId, Resources};

use crate::faults::{self, Fault};

/// The result of visiting an agent, which determines whether the next cycle must visit it again.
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
    /// The agents that cycles skip only until quota allows more.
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
            // A tighter quota turns part of an offer revocable, which a filter may not cover.
            _ if free.iter().any(|entry| entry.is_revocable()) => self.wake(agent),
            Prospect::Refused => {}
            Prospect::CutByQuota if !is_cut_at_random(free) => {
                self.cut_by_quota.insert(agent.clone());
            }
            Prospect::CutByQuota | Prospect::Granted => self.wake(agent),
        }
    }

    /// Returns the agents among `all` that a cycle must visit.
    pub(crate) fn among<'a>(
        &mut self,
        all: impl Iterator<Item = &'a AgentId>,
        is_quota_loosened: bool,
    ) -> &BTreeSet<AgentId> {
        if std::mem::take(&mut self.everything) {
            self.agents = all.cloned().collect();
        }
        if is_quota_loosened && !faults::is(Fault::SleepThroughQuota) {
            self.agents.append(&mut self.cut_by_quota);
        }
        &self.agents
    }
}

/// Returns whether several resource entries compete for one quota allowance. The choice among them
/// is random, so another cycle may offer different entries although nothing has changed.
fn is_cut_at_random(free: &Resources) -> bool {
    let mut names = BTreeSet::new();
    let mut charged = free.iter().filter(|entry| entry.counts_against_quota());
    !charged.all(|entry| names.insert(entry.name()))
}
