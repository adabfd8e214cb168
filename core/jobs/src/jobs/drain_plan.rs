//! Predicts what the drain of an agent does to the jobs on it, with the simulation of a plan.

use std::collections::BTreeMap;

use caprock_leader::{AgentState, Stock, Supply};
use caprock_model::{Millis, team};

use super::plan::{STEPS_MIN, Tally, WORK_MAX};
use super::{Explainer, Jobs};
use crate::job::{Index, JobId};

/// Tasks of one job that have to leave an agent, and share a fate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Displaced {
    pub name: String,
    pub user: String,
    pub team: Option<String>,
    pub tasks: usize,
    pub fate: Fate,
}

/// What happens to a task when its agent is drained.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// The instance has persistent volumes on the agent, so it cannot run anywhere else.
    Tied,
    /// No other agent can take the instance now, for this reason.
    Unplaced(String),
    /// The instance belongs to this agent, because the service has `every_agent`.
    Dropped,
    /// The batch task starts again from its beginning.
    Repeated,
    /// The instance is replaced on another agent.
    Moved,
}

impl Jobs {
    /// Describes what draining an agent would do, the worst first. It consumes a clone of the
    /// runner.
    pub fn plan_drain(mut self, now: Millis, agent: &str) -> Vec<Displaced> {
        let mut places: Vec<(JobId, Index, bool)> = Vec::new();
        for job in self.jobs.values() {
            for (index, run) in job.used_runs() {
                let mut tasks = run.tasks();
                let task = tasks.find(|task| task.agent.id == agent && task.killed.is_none());
                places.extend(task.map(|task| (job.id, index, task.has_volumes)));
            }
        }
        let mut ids: Vec<JobId> = places.iter().map(|(id, ..)| *id).collect();
        ids.dedup();
        self.simulate_drain(now, agent, &ids);

        let explainer = Explainer::new(&self);
        let mut counts = BTreeMap::<(Fate, String, &str), usize>::new();
        for (id, index, has_volumes) in places {
            let Some(job) = self.jobs.get(&id) else {
                continue;
            };
            let fate = match () {
                () if has_volumes => Fate::Tied,
                () if !job.is_service() => Fate::Repeated,
                () if job.spec.every_agent => Fate::Dropped,
                () if self.queue.ready.contains(&(id, index)) => {
                    Fate::Unplaced(explainer.why_waiting(job).unwrap_or_default())
                }
                () => Fate::Moved,
            };
            let key = (fate, job.spec.qualified_name(), job.spec.user.as_str());
            *counts.entry(key).or_default() += 1;
        }
        let displaced = |((fate, name, user), tasks): ((Fate, String, &str), usize)| Displaced {
            name: team::split(&name).0.to_owned(),
            team: team::split(&name).1.map(str::to_owned),
            user: user.to_owned(),
            tasks,
            fate,
        };
        counts.into_iter().map(displaced).collect()
    }

    fn simulate_drain(&mut self, now: Millis, agent: &str, ids: &[JobId]) {
        self.begin_planning(now);
        if let Some(host) = self.hosts.get(agent) {
            let stock = Stock {
                state: AgentState::Draining,
                is_offerable: false,
                ..host.stock.clone()
            };
            let mut supply = Supply::clone(&self.hosts.supply);
            supply.set_stock(host.id, Some(stock));
            self.set_supply(supply.into());
        }
        let size = self.hosts.supply.agents.size() + self.unfinished_runs + 1;
        for _ in 0..(WORK_MAX / size).max(STEPS_MIN) {
            if !self.step(now, ids, &mut Tally::new(), &mut Tally::new()) {
                break;
            }
        }
    }
}
