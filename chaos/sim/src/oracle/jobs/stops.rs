//! Properties of stops: a single writer never runs twice, and an instance gets its whole grace
//! period. Neither holds on an agent that was removed by force. A silent agent excuses a second
//! copy only in a job that has set `lost_after`.

use std::collections::{BTreeMap, BTreeSet};

use caprock_agent_core::{Effect, Signal};
use caprock_jobs::Spec;
use caprock_model::DurationMs;
use caprock_model::job_task::JobTask;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::remove_agent::Removal;
use caprock_proto::mesos::v1::TaskInfo;

use super::{JOBS, Slot, parse};
use crate::world::World;

/// How much longer than the grace period maintenance waits for an agent that does not report.
const MAINTENANCE_MARGIN_MS: i64 = 60_000;
/// The cause of a removal by maintenance.
const MACHINE_DOWN: &str = "Machine DOWN";

#[derive(Debug, Default)]
pub(super) struct Stops {
    /// The grace period of each instance, unless it has the agent's default.
    graces: BTreeMap<String, Option<i64>>,
    /// When an agent first decided to send each task its stop signal.
    signalled_at: BTreeMap<String, i64>,
    /// The shortest `max_grace_period` with which each agent was drained.
    limits: BTreeMap<String, i64>,
    /// When the maintenance of each agent first began.
    down_since: BTreeMap<String, i64>,
    /// The agents that nothing but maintenance has removed, each with how long that had waited.
    vacated: BTreeMap<String, i64>,
    /// The agents that an operator has removed, or that a new agent at their address has replaced.
    removed: BTreeSet<String>,
}

impl Stops {
    pub fn note_launch(&mut self, task: &TaskInfo) {
        if JobTask::decode(task.labels.as_ref()).is_instance() {
            let grace = task.kill_policy.and_then(|it| it.grace_period);
            let grace = grace.map(|it| DurationMs::from(&it).0);
            self.graces.insert(task.task_id.value.clone(), grace);
        }
    }

    /// Returns whether maintenance has removed an agent to which nothing else has happened.
    pub fn was_vacated(&self, agent: &str) -> bool {
        self.vacated.contains_key(agent)
    }

    pub fn had_maintenance(&self, agent: &str) -> bool {
        self.down_since.contains_key(agent)
    }
}

/// Returns whether an instance of a job must never run beside its successor.
pub(super) fn is_single_writer(spec: &Spec) -> bool {
    let stops_first = spec.service.as_ref().is_some_and(|it| it.stop_first);
    (stops_first || spec.is_stateful()) && !spec.every_agent
}

impl World {
    /// Records what operators do to agents, before a removal counts as harm.
    pub(in crate::oracle) fn note_forced_stops(&mut self, member: usize, command: &Command) {
        let (stops, registry) = (&mut self.oracles.jobs.stops, &self.members[member].registry);
        if let Command::RemoveAgent(removal) = command
            && (removal.removal() != Removal::Unregistered || removal.cause.contains(MACHINE_DOWN))
        {
            stops.removed.insert(removal.agent_id.clone());
        }
        match command {
            Command::DrainAgent(drain) => {
                if let Some(limit) = drain.config.and_then(|it| it.max_grace_period) {
                    let known = stops.limits.entry(drain.agent_id.clone());
                    let known = known.or_insert(i64::MAX);
                    *known = DurationMs::from(&limit).0.min(*known);
                }
            }
            Command::StartMaintenance(start) => {
                for agent in registry.agents() {
                    if (start.machines.iter()).any(|it| it.hostname() == agent.info.hostname) {
                        let since = stops.down_since.entry(agent.id.to_string());
                        since.or_insert(self.now);
                    }
                }
            }
            Command::RemoveAgent(removal) if removal.cause.contains(MACHINE_DOWN) => {
                let id = &removal.agent_id;
                if let Some(since) = stops.down_since.get(id)
                    && !self.oracles.harm.may_lose(id, true)
                {
                    stops.vacated.insert(id.clone(), self.now - since);
                }
            }
            _ => {}
        }
    }

    /// Returns whether the cluster has given up the agent of a task without waiting for the task.
    fn is_abandoned(&self, task: &str) -> bool {
        let history = &self.oracles.jobs;
        let grace = history.stops.graces.get(task).copied().flatten();
        let agent = history.agents.get(task);
        agent.is_some_and(|agent| match history.stops.vacated.get(agent) {
            Some(waited) => *waited >= grace.unwrap_or(0) + MAINTENANCE_MARGIN_MS,
            None => self.oracles.harm.may_lose(agent, true),
        })
    }

    pub(super) fn judge_single_writer(&mut self, task: &str, name: &str, slot: Slot) {
        let is_exclusive = |job: &&Spec| is_single_writer(job) || job.overlap == Some(false);
        let Some(job) = self.planned_job(name).filter(is_exclusive) else {
            return;
        };
        let history = &self.oracles.jobs;
        let is_lost = |it: &str| match job.lost_after {
            Some(_) => self.is_abandoned(it) || history.overdue.contains(it),
            None => (history.agents.get(it)).is_some_and(|it| history.stops.removed.contains(it)),
        };
        if is_lost(task) {
            return;
        }
        // A batch job waits for all tasks of its predecessor, whatever their indexes.
        let excludes = |at: Slot| at.1 == slot.1 || (job.service.is_none() && at.0 != slot.0);
        let containers = self.agents.iter().flat_map(|host| host.containers.values());
        let alive = containers.filter(|it| it.is_alive());
        let twin = alive.filter_map(|it| it.task.as_deref()).find(|other| {
            let is_twin = parse(other).is_some_and(|(its, at)| its == name && excludes(at));
            is_twin && *other != task && !is_lost(other)
        });
        if let Some(twin) = twin {
            let text = format!("a single writer runs twice: {task} starts beside {twin}");
            self.fail(JOBS, text);
        }
    }

    /// Checks the signals that an agent decides to send.
    pub(in crate::oracle) fn judge_grace(&mut self, machine: usize, effects: &[Effect]) {
        for effect in effects {
            let Effect::Signal { container, signal } = effect else {
                continue;
            };
            let container = self.agents[machine].containers.get(container);
            let alive = container.filter(|it| it.is_alive());
            let Some(task) = alive.and_then(|it| it.task.clone()) else {
                continue;
            };
            if matches!(signal, Signal::Terminate) {
                let signalled_at = &mut self.oracles.jobs.stops.signalled_at;
                signalled_at.entry(task).or_insert(self.now);
            } else if matches!(signal, Signal::Kill)
                && let Some(left @ 1..) = self.grace_left(machine, &task)
                && !self.is_abandoned(&task)
            {
                self.fail(
                    JOBS,
                    format!("the grace of {task} is cut short by {left} ms"),
                );
            }
        }
    }

    fn grace_left(&self, machine: usize, task: &str) -> Option<i64> {
        let (history, default) = (
            &self.oracles.jobs,
            self.agents[machine].config.kill_grace_period,
        );
        let grace = history.stops.graces.get(task)?.unwrap_or(default.0);
        let limit = history.stops.limits.get(history.agents.get(task)?);
        let grace = limit.map_or(grace, |it| grace.min(*it));
        Some(history.stops.signalled_at.get(task)? + grace - self.now)
    }
}
