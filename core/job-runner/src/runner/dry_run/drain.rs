//! Predicts what the drain of an agent does to the jobs on it, with the simulation of a dry run.

use std::collections::BTreeMap;

use caprock_jobs::{Index, JobId};
use caprock_leader_api::{AgentState, Stock, Supply};
use caprock_model::Millis;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::{STEPS_MIN, Simulation, Tally, WORK_MAX};
use crate::job::{Job, Live, Outcome, Run, StopWait};
use crate::runner::view::reason::Reader;
use crate::runner::{Explainer, Jobs};

/// Tasks of one job that a drain affects, and that share a fate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Displaced {
    pub name: String,
    pub user: String,
    pub team: Option<String>,
    /// The number of these tasks on the drained agent.
    pub tasks: usize,
    /// The number of its other tasks whose work is lost as a consequence.
    pub elsewhere: usize,
    pub fate: Fate,
    /// Set for a service that does not run on every agent.
    pub availability: Option<Availability>,
}

/// What a service has without the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Availability {
    /// The number of instances on other agents that are ready now.
    pub ready: usize,
    pub count: usize,
    /// Whether its instances on the agent stop without waiting for their successors.
    pub stops_first: bool,
    /// Whether a drain would wait for its other instances before it stops those.
    pub is_at_minimum: bool,
}

impl Availability {
    fn of(job: &Job, agent: &str) -> Option<Self> {
        if !job.is_service() || job.spec.every_agent {
            return None;
        }
        let runs = job.used_runs();
        let tasks = runs.flat_map(|(index, run)| run.kept().map(move |task| (index, task)));
        let here: Vec<_> = tasks.filter(|(_, task)| task.agent.id == agent).collect();
        let stopped = here.iter().filter(|(at, it)| job.never_overlaps(*at, it));
        let stopped = stopped.count();
        let is_blocked = |(at, it): &(Index, &Live)| job.run_that_blocks_drain(*at, it).is_some();
        Some(Self {
            ready: job.ready_instances(Some(agent)),
            count: job.used_runs().count(),
            stops_first: stopped > 0,
            is_at_minimum: here.iter().any(is_blocked)
                || (job.spec.is_stateful() && stopped > job.allowed_down()),
        })
    }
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
    /// The drain waits until the batch task has finished.
    Awaited,
    /// The batch task starts again from its beginning.
    Repeated,
    /// The task runs on another agent, and is evicted to make room for a displaced one.
    Evicted,
    /// The instance is replaced on another agent.
    Moved,
}

/// Returns the number of a run's task that is not being stopped, or has succeeded.
fn progress(run: &Run) -> Option<u32> {
    match run.live() {
        Some(live) if live.killed.is_none() && run.eviction_of(live).is_none() => Some(live.number),
        Some(_) => None,
        None => (run.outcome == Some(Outcome::Succeeded)).then_some(run.ended),
    }
}

impl Jobs {
    /// Describes what draining an agent would do, the worst first. It consumes a clone of the
    /// runner.
    pub fn dry_run_drain(self, now: Millis, agent: &str) -> Vec<Displaced> {
        Simulation::new(self, now).dry_run_drain(Reader::Cluster, now, agent, true)
    }
}

impl Simulation {
    /// Only a drain `is_graceful`: a removal or maintenance kills every batch task.
    pub(crate) fn dry_run_drain(
        mut self,
        reader: Reader<'_>,
        now: Millis,
        agent: &str,
        is_graceful: bool,
    ) -> Vec<Displaced> {
        let mut counts = BTreeMap::<(Fate, JobId), (usize, usize)>::new();
        let mut places: Vec<(JobId, Index, bool)> = Vec::new();
        let (mut kills, mut others) = (Vec::new(), Vec::new());
        for job in self.runner.jobs.unfinished() {
            for (index, run) in job.used_runs() {
                let mut tasks = run.tasks();
                let task = tasks.find(|task| task.agent.id == agent && task.killed.is_none());
                let Some(task) = task else {
                    others.extend(progress(run).map(|number| (job.id, index, number)));
                    continue;
                };
                if is_graceful && !job.is_service() && !job.spec.preemptible {
                    counts.entry((Fate::Awaited, job.id)).or_default().0 += 1;
                    continue;
                }
                places.push((job.id, index, task.has_volumes));
                kills.extend((!job.is_service()).then(|| task.task.clone()));
            }
        }
        let mut ids: Vec<JobId> = places.iter().map(|(id, ..)| *id).collect();
        ids.dedup();
        let before = |id: &JobId| Some((*id, Availability::of(&self.runner.jobs[id], agent)?));
        let mut before: BTreeMap<JobId, Availability> = ids.iter().filter_map(before).collect();

        self.begin_drain(now, agent, kills);
        others.retain(|(id, index, number)| {
            let is_spared = self.runner.jobs.run(*id, *index).and_then(progress) == Some(*number);
            if !is_spared && ids.contains(id) {
                counts.entry((Fate::Repeated, *id)).or_default().1 += 1;
            }
            is_spared
        });
        self.finish_drain(now, &ids);
        for (id, index, number) in others {
            let eviction = self
                .runner
                .jobs
                .run(id, index)
                .and_then(|run| run.eviction.as_ref());
            let claimant = eviction
                .filter(|it| it.number == number)
                .and_then(|it| it.for_job);
            if claimant.is_some_and(|it| ids.contains(&it)) {
                counts.entry((Fate::Evicted, id)).or_default().1 += 1;
            }
        }

        let explainer = Explainer::new(&self.runner).for_reader(reader);
        for (id, index, has_volumes) in places {
            let job = &self.runner.jobs[&id];
            let wait = job.progress.stop_waits.get(&index);
            if let Some(availability) = before.get_mut(&id) {
                availability.stops_first &= wait != Some(&StopWait::Place);
            }
            let fate = match () {
                () if has_volumes => Fate::Tied,
                () if !job.is_service() => Fate::Repeated,
                () if job.spec.every_agent => Fate::Dropped,
                () if self.runner.queue.ready.contains(&(id, index)) => {
                    Fate::Unplaced(explainer.why_waiting(job).unwrap_or_default())
                }
                () if wait.is_some_and(|it| *it != StopWait::Minimum) => {
                    Fate::Unplaced(explainer.why_no_place(job, index))
                }
                () => Fate::Moved,
            };
            counts.entry((fate, id)).or_default().0 += 1;
        }
        self.by_name(counts, &before)
    }

    /// Merges the jobs with one name, such as the runs of a schedule.
    fn by_name(
        &self,
        counts: BTreeMap<(Fate, JobId), (usize, usize)>,
        before: &BTreeMap<JobId, Availability>,
    ) -> Vec<Displaced> {
        let mut merged = BTreeMap::<(Fate, String, &str), Displaced>::new();
        for ((fate, id), (tasks, elsewhere)) in counts {
            let spec = &self.runner.jobs[&id].spec;
            let key = (fate.clone(), spec.qualified_name(), spec.user.as_str());
            let row = merged.entry(key).or_insert_with(|| Displaced {
                name: spec.name.clone(),
                team: spec.team().map(str::to_owned),
                user: spec.user.clone(),
                tasks: 0,
                elsewhere: 0,
                availability: before.get(&id).copied(),
                fate,
            });
            row.tasks += tasks;
            row.elsewhere += elsewhere;
        }
        merged.into_values().collect()
    }

    /// Marks the agent as draining, and reports the kills of its batch tasks as the leader would.
    fn begin_drain(&mut self, now: Millis, agent: &str, kills: Vec<String>) {
        if let Some(host) = self.runner.hosts.get(agent) {
            let stock = Stock {
                state: AgentState::Draining,
                is_offerable: false,
                ..host.stock.clone()
            };
            let mut supply = Supply::clone(&self.runner.hosts.supply);
            supply.set_stock(host.id, Some(stock));
            self.runner.set_supply(supply.into());
        }
        for task in kills {
            let status = TaskStatus {
                task_id: task.into(),
                state: TaskState::TaskKilled as i32,
                ..TaskStatus::default()
            };
            self.runner.update(now, &status);
        }
    }

    fn finish_drain(&mut self, now: Millis, ids: &[JobId]) {
        let size = self.runner.hosts.supply.agents.size() + self.runner.occupancy.runs() + 1;
        for _ in 0..(WORK_MAX / size).max(STEPS_MIN) {
            if !self.step(now, ids, &mut Tally::new(), &mut Tally::new()) {
                break;
            }
        }
    }
}
