//! Promises about a full cluster: under the fair policy, a user without usage goes before one who
//! has a running task, and usage is in the log. A task is evicted only with consent, and for a
//! waiting job that has precedence and can run.

use std::collections::{BTreeMap, BTreeSet};

use caprock_job_runner::Jobs;
use caprock_jobs::changes::{Change, JobChange};
use caprock_jobs::view::{Detail, RolloutState, RunState, State};
use caprock_jobs::{JobId, Order, Spec};
use caprock_leader::JobCall;
use caprock_model::{Millis, marks};
use caprock_proto::mesos::v1::TaskInfo;
use caprock_registry::Registry;

use super::{JOBS, parse};
use crate::jobs::TOO_MANY_PORTS;
use crate::jobs::short_tasks::BRIEF;
use crate::lending::OWNER;
use crate::world::World;

/// The tasks that get the room which was freed for their role's guarantee. That room is booked
/// against all jobs, also against those of a user who arrives while the victims exit.
#[derive(Clone, Debug, Default)]
pub(super) struct Heirs {
    /// The number of further tasks of each job for which its victims have made room.
    room: BTreeMap<JobId, u32>,
    tasks: BTreeSet<String>,
}

impl Heirs {
    fn note_eviction(&mut self, victim: &Spec, (id, heir): (JobId, &Spec)) {
        if heir.role.as_deref() == Some(OWNER) && victim.role != heir.role {
            *self.room.entry(id).or_default() += victim.ports.div_ceil(heir.ports.max(1));
        }
    }

    /// Returns whether a launch takes such room. A refused claim repeats its launches.
    fn inherits(&mut self, task: &str) -> bool {
        let room = parse(task).and_then(|(_, (id, _))| self.room.get_mut(&id));
        if let Some(room) = room.filter(|it| **it > 0) {
            *room -= u32::from(self.tasks.insert(task.to_owned()));
        }
        self.tasks.contains(task)
    }
}

pub(super) fn details(jobs: &Jobs) -> Vec<Detail> {
    let all = jobs.list(true).into_iter();
    all.filter_map(|job| jobs.detail(&job.id.to_string()).ok())
        .collect()
}

/// Returns a job that the fair policy should have started before this task.
fn passed_over<'a>(jobs: &'a [Detail], task: &str) -> Option<&'a Detail> {
    let (_, (id, _)) = parse(task)?;
    let started = &jobs.iter().find(|job| job.summary.id == id)?.spec;
    let runs_of = |user: &'a str| {
        let own = jobs.iter().filter(move |job| job.spec.user == user);
        own.flat_map(|job| &job.runs)
    };
    runs_of(&started.user).find(|run| run.state == RunState::Running)?;
    // A waiting job holds room against later jobs, except against those that it can evict.
    let is_held_only_against = |job: &Spec| {
        jobs.iter().any(|holder| {
            let evicts = |it: &Spec| it.preemptible && it.priority < holder.spec.priority;
            holder.summary.tasks.waiting > 0
                && holder.spec.ports != TOO_MANY_PORTS
                && holder.spec.name != job.name
                && holder.spec.priority >= job.priority
                && evicts(started)
                && !evicts(job)
        })
    };
    jobs.iter().find(|job| {
        job.summary.state == State::Queued
            && !job.spec.gang
            && job.spec.role == started.role
            && job.spec.mem.0 <= started.mem.0
            && job.spec.priority >= started.priority
            && job.spec.ports <= started.ports
            && runs_of(&job.spec.user).all(|run| run.id.is_none())
            && !is_held_only_against(&job.spec)
    })
}

impl World {
    /// Records the jobs that a runner's claims launch on revocable resources.
    pub fn note_borrowers(&mut self, claims: &[JobCall]) {
        let borrows = |task: &&TaskInfo| task.resources.iter().any(|it| it.revocable.is_some());
        let borrowers = claims.iter().flat_map(JobCall::tasks).filter(borrows);
        let names = borrowers.filter_map(|it| Some(parse(&it.task_id.value)?.0.to_owned()));
        self.oracles.jobs.borrowers.extend(names);
    }

    /// Checks the evictions that a runner is about to write.
    pub fn judge_evictions(&mut self, member: usize, changes: &[JobChange]) {
        let state = &self.members[member];
        let Some(jobs) = state.runner.as_ref().map(|runner| &runner.core.jobs) else {
            return;
        };
        let mut heirs = std::mem::take(&mut self.oracles.jobs.heirs);
        let violation = changes.iter().find_map(|job| {
            let Change::Evicted { for_job, .. } = job.change else {
                return None;
            };
            let victim = self.planned_job(&job.name)?;
            marks::reach_if("short_task_is_evicted", victim.command.starts_with(BRIEF));
            let waiting = jobs.detail(&for_job?.to_string()).ok()?;
            heirs.note_eviction(victim, (waiting.summary.id, &waiting.spec));
            // The victim has none of these grounds against the waiting job at the same time.
            let is_owner = |job: &Spec| job.role.as_deref() == Some(OWNER);
            let is_final = !waiting.spec.preemptible
                || (victim.role != waiting.spec.role && victim.priority == waiting.spec.priority);
            let has_precedence = victim.priority < waiting.spec.priority
                || (is_owner(&waiting.spec) && !is_owner(victim))
                || (self.oracles.jobs.borrowers.contains(&victim.name) && is_final);
            // The room of a successor is freed while its predecessor still runs.
            let rollout = waiting.rollout.as_ref();
            let is_replacing = rollout.is_some_and(|it| it.state != RolloutState::Complete);
            let needs_room = waiting.summary.tasks.waiting > 0 || is_replacing;
            let flaw = if !victim.preemptible {
                "without consent"
            } else if !has_precedence {
                "without precedence, which could repeat indefinitely,"
            } else if !needs_room || waiting.spec.ports == TOO_MANY_PORTS {
                "without benefit"
            } else {
                return None;
            };
            Some(format!("{} is evicted {flaw} for {waiting:?}", victim.name))
        });
        self.oracles.jobs.heirs = heirs;
        if let Some(text) = violation {
            self.fail(JOBS, text);
        }
    }

    pub(super) fn judge_fairness(&mut self, member: usize, call: &JobCall) {
        let runner = self.members[member].runner.as_ref();
        let Some(jobs) = runner.map(|runner| &runner.core.jobs) else {
            return;
        };
        // A single user cannot be passed over, and listing the jobs is expensive.
        let users: BTreeSet<_> = self.case.planned_jobs().map(|job| &job.user).collect();
        // Backfill may pass over a job whose duration is unknown.
        if call.tasks().next().is_none()
            || users.len() < 2
            || jobs.rules().order != Order::Fair
            || jobs.rules().backfill
        {
            return;
        }
        let jobs = details(jobs);
        // A low quota evicts finished jobs, and their users then only appear to have no usage.
        let is_stored = |id| jobs.iter().any(|job| job.summary.id == id);
        if !self.oracles.jobs.evictable.iter().copied().all(is_stored) {
            return;
        }
        // A task on revocable resources passes the jobs that cannot use them.
        let regular = call
            .tasks()
            .filter(|task| task.resources.iter().all(|it| it.revocable.is_none()));
        let regular = regular.map(|task| task.task_id.value.as_str());
        let mut regular = regular.filter(|task| !self.oracles.jobs.heirs.inherits(task));
        if let Some((task, job)) = regular.find_map(|it| Some((it, passed_over(&jobs, it)?))) {
            let name = &job.spec.name;
            self.fail(
                JOBS,
                format!("{task} starts before {name}, whose user has no usage"),
            );
        }
    }
}

/// Checks that the next leader would know the usage of every user who has had a task.
pub(super) fn check_stored_usage(jobs: &Jobs, registry: &Registry) -> Result<(), String> {
    if jobs.rules().order != Order::Fair {
        return Ok(());
    }
    let records = registry.job_records().map(|(key, value)| (key, &value[..]));
    let restored = Jobs::restore(Millis(0), records).map_err(|error| error.to_string())?;
    let (usage, all) = (restored.queue().usage, jobs.list(true));
    let mut served = all.iter().filter(|job| job.tasks.succeeded > 0);
    match served.find(|job| !usage.contains_key(&job.user)) {
        Some(job) => Err(format!("the usage of {} is not in the log", job.user)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_room_that_was_freed_for_a_guarantee_excuses_passing_a_new_user() {
        let job = |role: &str| Spec {
            role: Some(role.to_owned()),
            ports: 10,
            ..Spec::new("rival", "succeed")
        };
        let mut heirs = Heirs::default();
        heirs.note_eviction(&job("other"), (JobId(1), &job(OWNER)));
        heirs.note_eviction(&job(OWNER), (JobId(2), &job(OWNER)));
        let tasks = ["rival.2.0.1", "rival.1.4.1", "rival.1.4.1", "rival.1.5.1"];
        assert_eq!(
            tasks.map(|it| heirs.inherits(it)),
            [false, true, true, false]
        );
    }

    #[test]
    fn only_a_preemptible_task_may_pass_a_job_that_waits_behind_a_hold() {
        for (preemptible, expected) in [(true, None), (false, Some("waiting"))] {
            let job = |name: &str| Spec {
                user: name.to_owned(),
                ..Spec::new(name, "true")
            };
            let (mut started, mut holder) = (job("started"), job("holder"));
            (started.count, started.preemptible) = (2, preemptible);
            (holder.count, holder.gang, holder.priority) = (2, true, 1);
            let submission = caprock_job_runner::Submission {
                specs: vec![started, holder, job("waiting")],
                ..Default::default()
            };
            let mut runner = Jobs::default();
            let ids = runner.submit(Millis(0), submission).unwrap();
            let detail = |id: &JobId| runner.detail(&id.to_string()).unwrap();
            let mut jobs = Vec::from_iter(ids.iter().map(detail));
            jobs[0].summary.state = State::Running;
            jobs[0].runs[0].state = RunState::Running;

            let passed = passed_over(&jobs, &format!("started.{}.1.1", ids[0]));
            assert_eq!(passed.map(|it| it.spec.name.as_str()), expected);
        }
    }
}
