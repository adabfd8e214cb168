//! Decides when an instance may stop although its successor does not run yet.
//!
//! Most instances stop only after their successor is ready (`lineup`). Where the two cannot run
//! together (`overlap`), every update, rollback, restart, move and drain asks [`Jobs::clear_stop`].
//! Cancelling and scaling down have no successor, and maintenance waits for none. All of these
//! stops are ordinary kills, so the task gets its stop delay, its signal and its grace period.

use std::sync::Arc;

use caprock_jobs::spec::Spec;
use caprock_jobs::timeline::EndReason;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::AgentState;
use caprock_model::{DurationMs, Millis};

use crate::faults::{self, Fault};
use crate::job::{Job, Killed, Live, StopWait};
use crate::runner::Jobs;
use crate::runner::services::successors::SuccessorCheck;

/// How often a stop asks again, because other jobs change without waking the service.
const RETRY_INTERVAL: DurationMs = DurationMs::from_secs(1);

/// The request to replace the instance of a run.
pub(super) struct Stop {
    pub index: Index,
    /// The definition and the version of the successor.
    pub successor: (Arc<Spec>, u32),
    /// Whether the stop would take one more instance down.
    pub needs_turn: bool,
}

/// How much of `parallel` a service has used.
pub(super) struct Turns {
    pub parallel: usize,
    /// The number of runs that are down or being replaced.
    pub busy: usize,
}

impl Turns {
    pub fn has_free(&self) -> bool {
        self.busy < self.parallel || faults::is(Fault::IgnoreParallel)
    }
}

impl Jobs {
    /// Returns whether an instance may stop now. The place of its successor is then secured, unless
    /// it cannot leave a draining agent or the update is forced. Otherwise the job records what the
    /// stop waits for.
    pub(super) fn clear_stop(
        &mut self,
        now: Millis,
        id: JobId,
        stop: &Stop,
        turns: &Turns,
    ) -> bool {
        let Some(wait) = self.obstacle_to_stop(now, id, stop, turns) else {
            self.jobs[&id].progress.stop_waits.remove(&stop.index);
            return true;
        };
        let job = &mut self.jobs[&id];
        job.progress.stop_waits.insert(stop.index, wait);
        if wait != StopWait::Minimum {
            self.services.wake_at(job, now + RETRY_INTERVAL);
        }
        false
    }

    fn obstacle_to_stop(
        &mut self,
        now: Millis,
        id: JobId,
        stop: &Stop,
        turns: &Turns,
    ) -> Option<StopWait> {
        if stop.needs_turn && !turns.has_free() {
            return Some(StopWait::Minimum);
        }
        let (job, index, (spec, version)) = (&self.jobs[&id], stop.index, &stop.successor);
        if job.forces_update() && *version == job.version {
            return None;
        }
        if let Some(task) = self.jobs[(id, index)]
            .kept()
            .max_by_key(|it| it.may_serve())
        {
            // Nothing is lost with such a task, and it must delay neither a drain nor a rollback.
            let is_abandoned = *version == job.proven().1 && task.version != *version;
            if !task.may_serve() && (task.draining || is_abandoned) {
                return None;
            }
            if task.draining && self.is_immovable(job, index, task) {
                return (self.has_earlier_stops(id, task)).then_some(StopWait::OtherInstances);
            }
        }
        // Each request collects room, which is wasted on a run that could not use it yet.
        let asking = job.runs_without_a_place().filter(|it| *it != index);
        let is_draining = |at: Index| self.jobs[(id, at)].kept().any(|it| it.draining);
        // An update that does not fit must not hold up a drain.
        let asking = asking.filter(|it| is_draining(*it) == is_draining(index));
        let may_ask = asking.take(turns.parallel).count() < turns.parallel || job.has_joined(index);
        (!may_ask || !self.secure_place(now, id, index, spec)).then_some(StopWait::Place)
    }

    /// Returns whether an instance that stops first could run on no other agent, even an empty one.
    fn is_immovable(&self, job: &Job, index: Index, task: &Live) -> bool {
        job.never_overlaps(index, task)
            && (self.pin(job, index).is_some()
                || !SuccessorCheck::new(self, job, job.goal(index).0).could_leave(task))
    }

    /// Returns whether the drain of a task's agent still waits for a batch task or another service.
    /// Either may need the task, and stopping it earlier would not shorten the drain.
    fn has_earlier_stops(&self, id: JobId, task: &Live) -> bool {
        let mut awaited = self.live.tasks_that_drains_await(&self.jobs);
        if awaited.any(|(_, it)| it.agent.id == task.agent.id) {
            return true;
        }
        let others = self.services.all(&self.jobs);
        let mut others = others.filter(|job| job.id != id && !job.spec.every_agent);
        others.any(|job| {
            Index::all().zip(&job.runs).any(|(index, run)| {
                let mut here = run.tasks().filter(|it| it.agent.id == task.agent.id);
                here.any(|it| !self.is_immovable(job, index, it))
            })
        })
    }

    /// Stops the tasks of a run whose machine is down for maintenance. The operator has forced
    /// that, so only a successor that must not overlap waits, for the exit.
    pub(crate) fn stop_for_maintenance(&mut self, id: JobId, index: Index) {
        let hosts = &self.hosts;
        let is_due = |task: &Live| {
            let host = hosts.get(&task.agent.id).filter(|_| task.killed.is_none());
            host.is_some_and(|it| it.stock.state == AgentState::Down)
        };
        let Some(run) = self.jobs.run(id, index) else {
            return;
        };
        if !run.tasks().any(|it| it.draining && is_due(it)) {
            return;
        }
        let (job, live) = (&self.jobs[&id], run.live().filter(|it| is_due(it)));
        let awaits_exit = live.map(|it| !job.is_service() || job.never_overlaps(index, it));
        let run = &mut self.jobs[(id, index)];
        for task in run.tasks_mut().filter(|it| is_due(it)) {
            task.stop.get_or_insert(Box::new(EndReason::Drain.into()));
        }
        let due = run.previous().iter().filter(|it| is_due(it));
        for task in Vec::from_iter(due.map(|it| it.task.clone())) {
            self.stop(id, index, &task);
        }
        match awaits_exit {
            Some(true) => self.kill_live(id, index, Killed::Replaced),
            Some(false) => {
                self.stop_live(id, index);
                self.enqueue(id);
            }
            None => {}
        }
    }
}

impl Job {
    /// Returns the runs that keep their instance, because its successor has no place yet.
    pub(crate) fn runs_without_a_place(&self) -> impl Iterator<Item = Index> {
        let waits = self.progress.stop_waits.iter();
        waits.filter_map(|(index, wait)| (*wait == StopWait::Place).then_some(*index))
    }
}
