//! Stops and retries the tasks of a gang together.
//!
//! All tasks of one attempt have the same number. If any of them ends without success, or was never
//! launched because the leader failed between two entries, the others are evicted. The next attempt
//! starts when all runs are ready again.

use caprock_jobs::record::Key;
use caprock_jobs::timeline::EndReason;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::end::End;
use crate::cluster::Hosts;
use crate::faults::{self, Fault};
use crate::job::{Eviction, Job, Killed, Live, Outcome, Phase, Run};
use crate::runner::queue::Queue;
use crate::runner::{JobTable, Jobs, runs_of};

/// The latest attempt of a gang, as the records of its runs describe it.
#[derive(Debug)]
pub(crate) struct Attempt<'a> {
    /// The number of all of its tasks; 0 before the first attempt.
    pub number: u32,
    /// Its tasks that have not exited, with their agents.
    pub placement: Vec<&'a Live>,
    /// The agents on which a task of any attempt has failed.
    pub avoided: Vec<&'a str>,
    /// The first cause of its end, once that has been decided.
    pub cause: Option<&'a Eviction>,
}

impl Job {
    pub(crate) fn attempt(&self) -> Attempt<'_> {
        let evictions = self.runs.iter().filter_map(|run| run.eviction.as_ref());
        let numbers = self.runs.iter().map(|run| run.next_number() - 1);
        let number = evictions.clone().map(|it| it.number).chain(numbers).max();
        let failed_on = self.runs.iter().flat_map(|run| &run.failed_on);
        Attempt {
            number: number.unwrap_or(0),
            placement: self.live().collect(),
            avoided: failed_on.map(String::as_str).collect(),
            cause: evictions.into_iter().find(|it| Some(it.number) == number),
        }
    }

    /// Returns how a failed task of a gang counts as having ended if one of its peers is being
    /// killed, or is on an agent that is killing its tasks or is lost. That is the likely cause,
    /// although it is reported later.
    pub(crate) fn end_by_peer(&self, hosts: &Hosts, task: &Live, end: &End) -> Option<End> {
        let is_leaving = |peer: &Live| {
            let host = hosts.get(&peer.agent.id);
            peer.lost_since().is_some()
                || host.is_some_and(|it| it.kills_tasks() || it.silent_since.is_some())
        };
        let cause = match () {
            () if !self.spec.gang || end.state != TaskState::TaskFailed => return None,
            () if self.live().chain([task]).any(is_leaving) => {
                "an agent of the gang is draining or lost"
            }
            () if self.live().any(|peer| peer.killed.is_some()) => "a task of the gang was killed",
            () => return None,
        };
        Some(End {
            state: TaskState::TaskLost,
            cause: EndReason::Gang.into(),
            message: format!("{cause} ({})", end.message),
            ..end.clone()
        })
    }
}

/// Returns whether a run has neither a task nor a success, so that its attempt cannot succeed.
fn is_broken(run: &Run) -> bool {
    run.live().is_none() && run.outcome != Some(Outcome::Succeeded)
}

impl Queue {
    /// Returns whether no task of a gang is running or waiting for a retry.
    pub(crate) fn is_assembled(&self, job: &Job) -> bool {
        let is_delayed = |(index, run): (Index, &Run)| {
            (run.not_before).is_some_and(|at| self.delayed.contains(&(at, job.id, index)))
        };
        self.ready.range(runs_of(job.id)).count() == job.runs.len()
            && !Index::all().zip(&job.runs).any(is_delayed)
    }
}

impl JobTable {
    /// Returns whether the attempt of a gang cannot succeed because of a run other than this one.
    pub(crate) fn is_in_broken_gang(&self, id: JobId, index: Index) -> bool {
        let gang = self.get(&id).filter(|job| job.spec.gang);
        let is_decided =
            |job: &Job| job.has_rank_0_succeeded() || (job.spec.ends_with_rank_0 && index.0 == 0);
        let gang = gang.filter(|job| !is_decided(job));
        let mut runs = gang.into_iter().flat_map(|job| Index::all().zip(&job.runs));
        runs.any(|(other, run)| {
            faults::is(Fault::RepeatGangs) || (other != index && is_broken(run))
        })
    }

    /// Returns the other tasks of a gang, if a status reports the failure that would end it.
    pub(crate) fn peers_of_failure(&self, status: &TaskStatus) -> Vec<String> {
        let place = self.place(&status.task_id.value);
        let place = place.filter(|_| status.state() == TaskState::TaskFailed);
        let gang = place.and_then(|it| self.get(&it.job).filter(|job| job.spec.gang));
        let attempt = gang.map(Job::attempt).filter(|it| it.cause.is_none());
        let peers = attempt.into_iter().flat_map(|it| it.placement);
        peers
            .map(|it| it.task.clone())
            .filter(|it| *it != status.task_id.value)
            .collect()
    }
}

impl Jobs {
    /// Records that an operator has asked to kill a task.
    pub(crate) fn note_kill(&mut self, id: &str) {
        let run = self
            .jobs
            .place(id)
            .and_then(|place| self.jobs.run_mut(place.job, place.index));
        if let Some(live) = run.and_then(|run| run.tasks.live_mut().filter(|it| it.task == id)) {
            live.killed.get_or_insert(Killed::Replaced);
        }
    }

    /// Ends an attempt. The gang is queued again, unless it has used up its retries.
    pub(crate) fn stop_gang(&mut self, now: Millis, id: JobId, eviction: &Eviction) {
        let job = &self.jobs[&id];
        if job.phase != Phase::Active {
            return;
        }
        self.evictions.graces.remove(&id);
        if job.has_rank_0_succeeded() {
            return self.stop_other_ranks(now, id);
        }
        let has_failed = job
            .runs
            .iter()
            .any(|run| run.outcome == Some(Outcome::Failed));
        // After a restore, the missing tasks may have succeeded, or be on an agent that is late.
        if self.quarantine.is_quarantined(id) && !has_failed && !eviction.is_preemption() {
            return;
        }
        // If the remaining tasks finish before their signal, the attempt has succeeded after all.
        let is_lost = job.runs.iter().any(is_broken) || faults::is(Fault::RepeatGangs);
        let is_preempted = job.attempt().cause.unwrap_or(eviction).is_preemption();
        if !is_preempted {
            self.evictions.claimants.insert(id);
        }
        // Its tasks on silent agents are now given up sooner.
        self.hosts.have_changed = true;
        for index in self.jobs.indexes(id) {
            self.evict(id, index, eviction);
            let run = &mut self.jobs[(id, index)];
            if run.live().is_some() {
                continue;
            }
            match (run.outcome, has_failed) {
                (Some(Outcome::Succeeded), false) if is_lost => {
                    run.outcome = None;
                    self.make_ready(id, index);
                    self.changed.insert(Key::Run(id, index));
                }
                (None, true) => self.close_run(id, index, Outcome::Cancelled),
                _ => {}
            }
        }
        self.settle(now, id);
    }

    /// Stops the gangs of which only some tasks were launched.
    pub(crate) fn stop_partial_gangs(&mut self, now: Millis, ids: &[JobId]) {
        let is_missing = |run: &Run| run.live().is_none() && run.outcome.is_none();
        let has_started = |run: &Run| match run.live() {
            Some(live) => run.eviction_of(live).is_none(),
            None => run.outcome == Some(Outcome::Succeeded),
        };
        let partial = ids.iter().map(|id| &self.jobs[id]).filter(|job| {
            job.spec.gang && job.runs.iter().any(is_missing) && job.runs.iter().any(has_started)
        });
        let partial = partial.filter(|job| job.uncounted_failure().is_none());
        let partial: Vec<_> = partial.map(|job| (job.id, job.attempt().number)).collect();
        for (id, number) in partial {
            self.stop_gang(
                now,
                id,
                &stopped(number, "not all of its tasks were launched"),
            );
        }
    }
}

impl Eviction {
    /// Returns whether something else needs the resources, as opposed to a gang that stops itself.
    pub(crate) fn is_preemption(&self) -> bool {
        self.for_job.is_some() || self.by_agent || self.for_role.is_some()
    }
}

/// Describes the eviction of the tasks that remain of an attempt.
pub(crate) fn stopped(number: u32, cause: &str) -> Eviction {
    Eviction {
        number,
        reason: format!("the gang was stopped: {cause}"),
        for_job: None,
        for_role: None,
        by_agent: false,
    }
}
