//! Launches, stops and retries the tasks of a gang together.
//!
//! All tasks of one attempt have the same number. If any of them ends without success, or was never
//! launched because the leader failed between two calls, the others are evicted. The next attempt
//! starts when all runs are ready again.

use std::collections::BTreeMap;

use caprock_model::Millis;
use caprock_model::faults::{self, Fault};
use caprock_proto::mesos::v1::TaskState;

use super::end::End;
use super::offers::Room;
use super::{Jobs, runs_of};
use crate::job::{Eviction, Job, JobId, Live, Outcome, Phase, Run};
use crate::record::Key;
use crate::task;

impl Job {
    /// Returns the number of a gang's latest attempt.
    pub(super) fn attempt(&self) -> u32 {
        let number = |run: &Run| {
            let evicted = run.eviction.as_ref().map_or(0, |it| it.number);
            evicted.max(run.next_number() - 1)
        };
        self.runs.iter().map(number).max().unwrap_or(0)
    }
}

impl Jobs {
    /// Returns whether no task of a gang is running or waiting for a retry.
    pub(super) fn is_assembled(&self, job: &Job) -> bool {
        self.ready.range(runs_of(job.id)).count() == job.runs.len()
    }

    /// Launches all tasks of a gang or none. `places` has the room of each task.
    pub(super) fn launch_gang(
        &mut self,
        now: Millis,
        id: JobId,
        places: &[usize],
        rooms: &mut [Room],
    ) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        // Every task has to know the ports of all others, so the resources are divided first.
        let (mut free, mut hosts, mut ports) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (run, place) in job.runs.iter().zip(places) {
            let free = free
                .entry(place)
                .or_insert_with(|| rooms[*place].free.clone());
            let Some(resources) = task::take(free, &job.spec, run.failures) else {
                return;
            };
            hosts.push(rooms[*place].host());
            ports.extend(task::first_port(&job.spec, &resources).map(|it| it.to_string()));
        }
        let variables = [
            ("CAPROCK_GANG_HOSTS", hosts.join(",")),
            ("CAPROCK_GANG_PORTS", ports.join(",")),
        ];
        let attempt = job.attempt();
        for run in &mut job.runs {
            run.ended = attempt;
        }
        let launches = places.len() - usize::from(faults::is(Fault::SplitGangs));
        for (index, place) in (0..).zip(places).take(launches) {
            self.launch(now, (id, index), &mut rooms[*place], &variables);
        }
    }

    /// Returns how a failed task of a gang counts as having ended if one of its peers is on an
    /// agent that is draining or lost. That is the likely cause, although it may be reported later.
    pub(super) fn end_by_peer(&self, id: JobId, task: &Live, end: &End) -> Option<End> {
        let job = self.jobs.get(&id).filter(|job| job.spec.gang)?;
        let is_leaving = |peer: &Live| peer.draining || peer.lost_since().is_some();
        let is_excused =
            end.state == TaskState::TaskFailed && job.live().chain([task]).any(is_leaving);
        is_excused.then(|| End {
            state: TaskState::TaskLost,
            message: format!("an agent of the gang is draining or lost ({})", end.message),
        })
    }

    /// Ends an attempt. The gang is queued again, unless it has used up its retries.
    pub(super) fn stop_gang(&mut self, now: Millis, id: JobId, eviction: &Eviction) {
        let Some(job) = self.jobs.get(&id).filter(|job| job.phase == Phase::Active) else {
            return;
        };
        let has_failed = job
            .runs
            .iter()
            .any(|run| run.outcome == Some(Outcome::Failed));
        for index in self.indexes(id) {
            self.evict(id, index, eviction);
            let Some(run) = self.run_mut(id, index).filter(|run| run.live.is_none()) else {
                continue;
            };
            match (run.outcome, has_failed) {
                (Some(Outcome::Succeeded), false) => {
                    run.outcome = None;
                    self.make_ready(id, index);
                }
                (None, true) => {
                    run.outcome = Some(Outcome::Cancelled);
                    self.dequeue(id, index);
                    if let Some(run) = self.run_mut(id, index) {
                        run.not_before = None;
                    }
                }
                _ => continue,
            }
            self.changed.insert(Key::Run(id, index));
        }
        self.settle(now, id);
    }

    /// Stops the gangs of which only some tasks were launched.
    pub(super) fn stop_partial_gangs(&mut self, now: Millis) {
        let is_missing = |run: &Run| run.live.is_none() && run.outcome.is_none();
        let has_started = |run: &Run| match &run.live {
            Some(live) => run.eviction_of(live).is_none(),
            None => run.outcome == Some(Outcome::Succeeded),
        };
        let partial = self.jobs.values().filter(|job| {
            job.spec.gang && job.runs.iter().any(is_missing) && job.runs.iter().any(has_started)
        });
        let partial: Vec<_> = partial.map(|job| (job.id, job.attempt())).collect();
        for (id, number) in partial {
            self.stop_gang(
                now,
                id,
                &stopped(number, "not all of its tasks were launched"),
            );
        }
    }
}

/// Describes the eviction of the tasks that remain of an attempt.
pub(super) fn stopped(number: u32, cause: &str) -> Eviction {
    Eviction {
        number,
        reason: format!("the gang was stopped: {cause}"),
        for_job: None,
        by_agent: false,
    }
}
