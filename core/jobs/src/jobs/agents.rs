//! Reacts to changes of agents: lost contact, drains, and services that run on every agent.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{DurationMs, Millis, Quantities};
use caprock_proto::mesos::v1::TaskState;

use super::Jobs;
use super::end::End;
use crate::check::COUNT_MAX;
use crate::cluster::{Host, HostState, Quota};
use crate::constraint::Constraints;
use crate::job::{Index, Job, JobId, Live, Outcome, Phase};
use crate::record::Key;

/// The default values of `lost_after`.
const LOST_AFTER: DurationMs = DurationMs::from_secs(10 * 60);
const SERVICE_LOST_AFTER: DurationMs = DurationMs::from_secs(60);

impl Jobs {
    /// Replaces all agents with active ones that have these resources and no attributes.
    pub fn set_agents(&mut self, agents: BTreeMap<String, Quantities>) {
        let removed = self.hosts.keys().filter(|id| !agents.contains_key(*id));
        let removed: Vec<_> = removed.map(|id| (id.clone(), None)).collect();
        let present = agents.into_iter();
        let present = present.map(|(id, total)| (id, Some(Host::with_resources(total))));
        self.update_hosts(present.chain(removed));
    }

    /// Adds, changes or removes agents. The first call has to list all of them.
    pub fn update_hosts(&mut self, changes: impl IntoIterator<Item = (String, Option<Host>)>) {
        self.hosts_changed |= !std::mem::replace(&mut self.hosts_known, true);
        for (id, host) in changes {
            self.hosts_changed |= match (self.hosts.get(&id), &host) {
                (Some(old), Some(new)) => {
                    (old.state, old.silent_since) != (new.state, new.silent_since)
                        || old.conditions != new.conditions
                        || old.attributes != new.attributes
                        || old.volumes != new.volumes
                        || (new.state == HostState::Draining && old.is_shared() != new.is_shared())
                }
                (old, new) => old.is_some() != new.is_some(),
            };
            match host {
                Some(host) => self.hosts.insert(id, host),
                None => self.hosts.remove(&id),
            };
        }
    }

    /// Sets the quotas of all roles.
    pub fn set_quotas(&mut self, quotas: impl IntoIterator<Item = Quota>) {
        let quotas = quotas.into_iter();
        self.quotas = quotas.map(|quota| (quota.role.clone(), quota)).collect();
    }

    /// Copies the state of each agent to its tasks, and replaces the tasks that are lost.
    pub(super) fn review_agents(&mut self, now: Millis) {
        (self.hosts_changed, self.next_lost) = (false, None);
        self.review_claims(false);
        let with_tasks = self.live.iter().map(|(id, _)| *id);
        let ids: BTreeSet<JobId> = with_tasks.chain(self.services.iter().copied()).collect();
        for id in ids {
            for index in self.indexes(id) {
                self.review_run(now, id, index);
            }
            self.wake_service(id);
            self.settle(now, id);
        }
    }

    fn review_run(&mut self, now: Millis, id: JobId, index: Index) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let timeout = lost_after(job);
        let keeps_lost = job.is_service() && job.phase == Phase::Active && !job.spec.every_agent;
        let waits_for_agent = keeps_lost && job.target(index).0.is_stateful();
        let Some(run) = job.runs.get_mut(index as usize) else {
            return;
        };
        for task in run.tasks_mut() {
            let host = self.hosts.get(&task.agent.id);
            task.silent_since = host.and_then(|host| host.silent_since);
            task.draining = host.is_some_and(|host| host.state == HostState::Draining);
            let deadline = task.lost_since().map(|since| since + timeout + self.paused);
            task.overdue = deadline.is_some_and(|deadline| deadline <= now);
            let next = deadline.filter(|_| !task.overdue).into_iter();
            self.next_lost = next.chain(self.next_lost).min();
        }
        // A killed task on a lost agent is killed again if the agent returns.
        let is_lost = |task: &mut Live| task.lost_since().is_some();
        let lost = run.stopping.extract_if(.., is_lost).map(|task| task.number);
        if let Some(number) = lost.max().filter(|number| *number > run.ended) {
            run.ended = number;
            self.changed.insert(Key::Run(id, index));
        }
        let lost = run
            .live
            .as_ref()
            .filter(|live| !(waits_for_agent && live.has_volumes));
        let Some(is_killed) = lost.filter(|it| it.overdue).map(|it| it.killed.is_some()) else {
            return;
        };
        if keeps_lost && run.previous.is_none() && !is_killed {
            self.start_replacement(now, id, index);
        } else if let Some(live) = run.live.take() {
            self.live.remove(&(id, index));
            self.kill(&live.task, &live.agent.id);
            let end = End {
                state: TaskState::TaskUnreachable,
                message: format!("its agent was unreachable for {timeout}"),
            };
            self.task_ended(now, id, index, &live, &end);
        }
    }

    /// Gives a service with `every_agent` one run for each matching agent.
    pub(super) fn pin_to_agents(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        if !job.spec.every_agent || !self.hosts_known {
            return;
        }
        let constraints = Constraints::of(&job.spec.constraints);
        let mut pins = job.pins.clone();
        let busy = OnceCell::new();
        let is_needed = |live: &Live, host: &Host| {
            let busy = busy.get_or_init(|| self.busy_draining_agents());
            // A task without the label postpones the kills of batch tasks and other frameworks.
            match (busy.get(live.agent.id.as_str()), live.drains_last) {
                (has_services, false) => has_services == Some(&true),
                (has_services, true) => has_services.is_some() || host.is_shared(),
            }
        };
        for (agent, run) in pins.iter_mut().zip(&job.runs) {
            let keeps = self.hosts.get(agent.as_str()).is_some_and(|host| {
                let keeps_task = run
                    .live
                    .as_ref()
                    .is_some_and(|live| host.state != HostState::Draining || is_needed(live, host));
                constraints.matches(&host.attributes) && (host.accepts_tasks() || keeps_task)
            });
            if !keeps {
                agent.clear();
            }
        }
        let pinned: BTreeSet<String> = pins.iter().cloned().collect();
        let mut unpinned = self.hosts.iter().filter_map(|(agent, host)| {
            let is_wanted = host.accepts_tasks() && constraints.matches(&host.attributes);
            (is_wanted && !pinned.contains(agent)).then(|| agent.clone())
        });
        for pin in pins.iter_mut().filter(|pin| pin.is_empty()) {
            *pin = unpinned.next().unwrap_or_default();
        }
        let room = (COUNT_MAX as usize).saturating_sub(pins.len());
        pins.extend(unpinned.take(room));
        if pins != job.pins {
            self.repin(id, &pins);
        }
    }

    /// Returns the draining agents that run tasks of jobs without `every_agent`, each with whether
    /// any of those belongs to a service.
    fn busy_draining_agents(&self) -> BTreeMap<&str, bool> {
        let with_tasks = self.live.iter().map(|(id, _)| id);
        let ids: BTreeSet<&JobId> = with_tasks.chain(&self.services).collect();
        let jobs = ids.into_iter().filter_map(|id| self.jobs.get(id));
        let mut busy = BTreeMap::new();
        for job in jobs.filter(|job| !job.spec.every_agent) {
            for task in job.live().filter(|task| task.draining) {
                *busy.entry(task.agent.id.as_str()).or_default() |= job.is_service();
            }
        }
        busy
    }

    fn repin(&mut self, id: JobId, pins: &[String]) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let old = std::mem::replace(&mut job.pins, pins.to_vec());
        self.changed.insert(Key::Job(id));
        for (index, (old, new)) in (0..).zip(old.iter().zip(pins)) {
            if old == new {
                continue;
            }
            self.dequeue(id, index);
            self.stop_live(id, index);
            self.stop_previous(id, index);
            if let Some(run) = self.run_mut(id, index) {
                (run.failures, run.not_before) = (0, None);
                run.outcome = new.is_empty().then_some(Outcome::Cancelled);
                self.changed.insert(Key::Run(id, index));
            }
        }
        self.resize(id);
    }
}

fn lost_after(job: &Job) -> DurationMs {
    match (job.spec.lost_after, job.is_service()) {
        (Some(timeout), _) => timeout.0,
        (None, true) => SERVICE_LOST_AFTER,
        (None, false) => LOST_AFTER,
    }
}
