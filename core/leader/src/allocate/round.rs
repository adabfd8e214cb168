//! Splits a run over many agents into slices. Making all offers at once would block the leader for
//! a second or more.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use caprock_model::AgentId;

use crate::agents::Agents;

/// The progress of a sliced run. Each slice continues after the previous one, so that no agent is
/// starved however often more work is added.
#[derive(Debug, Default)]
pub(super) struct Round {
    last: AgentId,
    /// The number of agents left in a pass over all of them.
    left: usize,
    /// Changed agents that did not fit into a run. They wait for the end of a full pass.
    deferred: BTreeSet<AgentId>,
}

impl Round {
    /// Starts a pass over all connected agents.
    pub fn begin(&mut self, agents: &Agents) {
        self.left = agents.connected().size();
        self.deferred.clear();
    }

    /// Moves all but `most` agents from a run to later slices.
    pub fn defer(&mut self, most: usize, run: &mut BTreeSet<AgentId>) {
        if let Some(first) = run.iter().nth(most).cloned() {
            self.deferred.extend(run.split_off(&first));
        }
    }

    pub fn is_finished(&self) -> bool {
        self.left == 0 && self.deferred.is_empty()
    }

    /// Adds the next agents to those of a run.
    pub fn add_slice(&mut self, agents: &Agents, most: usize, run: &mut BTreeSet<AgentId>) {
        let slice: Vec<AgentId> = if self.left > 0 {
            let count = self.left.min(most);
            self.left -= count;
            agents.around(&self.last).take(count).cloned().collect()
        } else {
            let after = (Excluded(&self.last), Unbounded);
            let after = self.deferred.range::<AgentId, _>(after);
            let before = self.deferred.range::<AgentId, _>(..=&self.last);
            after.chain(before).take(most).cloned().collect()
        };
        for agent in slice {
            self.deferred.remove(&agent);
            self.last = agent.clone();
            run.insert(agent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(letters: &str) -> BTreeSet<AgentId> {
        letters.chars().map(|it| it.to_string().into()).collect()
    }

    /// Returns the agents of a run of at most two changed and two deferred agents.
    fn run(round: &mut Round, changed: &str) -> String {
        let mut run = ids(changed);
        round.defer(2, &mut run);
        round.add_slice(&Agents::default(), 2, &mut run);
        run.iter().map(AgentId::as_str).collect()
    }

    #[test]
    fn burst_of_changes_visits_only_the_changed_agents() {
        let mut round = Round::default();
        let runs = ["abcdefg", "", ""].map(|changed| run(&mut round, changed));
        assert_eq!(runs, ["abcd", "ef", "g"]);
        assert!(round.is_finished());
    }

    #[test]
    fn repeated_bursts_do_not_starve_any_agent() {
        let mut round = Round::default();
        let runs = ["abcdefg"; 3].map(|changed| run(&mut round, changed));
        assert_eq!(runs, ["abcd", "abef", "abcg"]);
    }
}
