//! Stops the instances that a service no longer needs, after scaling down or a lower `count`.
//!
//! Their runs stay in the job until their tasks have exited. A surplus instance keeps serving while
//! the remaining instances cannot, and a single writer's successor can wait for its exit. Nothing
//! about this is stored: a new leader finds the tasks and decides again.

use std::collections::BTreeMap;

use caprock_jobs::record::Key;
use caprock_jobs::spec::INSTANCES_MAX;
use caprock_jobs::{Index, JobId};

use super::capacity::{Capacity, Room};
use crate::faults::{self, Fault};
use crate::job::{Counted, Job, Killed, Live, Phase, Run};
use crate::runner::limits::occupancy::Occupancy;
use crate::runner::{Changed, JobTable, Jobs, runs_of};

impl JobTable {
    /// Returns whether a service with `stop_first` has to wait for surplus instances, or for those
    /// of a cancelled service with the same name.
    pub(crate) fn waits_for_exits(&self, job: &Job) -> bool {
        if !job.stops_first() {
            return false;
        }
        let namesakes = self.named(&job.spec.qualified_name());
        let cancelled = namesakes.filter(|it| it.is_service() && it.phase == Phase::Cancelling);
        let surplus = job.surplus_runs().flat_map(|(_, run)| run.tasks());
        // An instance on a dead machine must not keep those with other indexes from starting.
        surplus
            .filter(|task| task.lost_since().is_none() || !job.is_surplus(task.index))
            .chain(cancelled.flat_map(Job::live))
            .any(|task| !task.overdue)
    }
}

impl Jobs {
    /// Makes sure that a service has a run with this index, even if it is beyond its count.
    pub(crate) fn add_surplus_run(&mut self, id: JobId, index: Index) {
        let job = self
            .jobs
            .get(&id)
            .filter(|_| self.services.ids().contains(&id));
        // Earlier releases give the old instance beside a canary a run beyond the count.
        if job.is_some_and(|job| !job.spec.every_agent) && index.0 < 2 * INSTANCES_MAX {
            self.jobs[&id].extend_runs(
                index.position() + 1,
                &mut self.occupancy,
                &mut self.changed,
            );
        }
    }

    pub(crate) fn stop_surplus(&mut self, id: JobId) {
        let job = self.jobs.get(&id);
        let Some(job) = job.filter(|_| !faults::is(Fault::KeepSurplus)) else {
            return;
        };
        let mut needed = needed_surplus(job);
        if !needed.is_empty()
            && let Some((_, waiting)) = self.queue.ready.range(runs_of(id)).next()
            && let Room::Behind(obstacle) = Capacity::new(self, job, waiting).room_beside(&needed)
        {
            needed.remove(&obstacle);
        }
        let kept = needed.iter().map(|(index, task)| (*index, task.number));
        let kept: Vec<(Index, u32)> = kept.collect();
        let runs = job
            .surplus_runs()
            .filter(|(_, run)| run.kept().next().is_some());
        let runs = runs
            .map(|(index, _)| index)
            .filter(|index| !needed.contains_key(index));
        for index in runs.collect::<Vec<_>>() {
            self.stop_previous(id, index);
            let run = self.jobs.run(id, index);
            let live = run.and_then(|run| run.live());
            let is_exclusive = self.jobs.get(&id).is_some_and(Job::stops_first)
                || live.is_some_and(|live| live.has_volumes);
            match is_exclusive && live.is_some_and(|live| !live.overdue) {
                true => self.kill_live(id, index, Killed::Replaced),
                false => self.stop_live(id, index),
            }
        }
        for (index, number) in kept {
            self.arrange(id, index, &[number], false);
        }
        self.jobs[&id].trim_runs(&mut self.occupancy, &mut self.changed);
    }
}

impl Job {
    /// Returns whether a run of a service with `stop_first` has to wait for an earlier task.
    pub(crate) fn waits_for_exit(&self, index: Index) -> bool {
        let run = self
            .runs
            .get(index.position())
            .filter(|_| self.stops_first());
        run.is_some_and(|run| run.tasks().any(Live::is_exiting))
    }

    /// Adds runs to an unfinished job until it has at least this many.
    pub(crate) fn extend_runs(
        &mut self,
        length: usize,
        occupancy: &mut Occupancy,
        changed: &mut Changed,
    ) {
        let (id, before) = (self.id, self.runs.len());
        if before >= length {
            return;
        }
        let fresh = Run {
            ended: self.number_floor,
            counted: Some(Counted::all(self.number_floor)),
            ..Run::default()
        };
        for _ in before..length {
            self.runs.push(fresh.clone());
        }
        occupancy.note(self);
        let added = Index::first(length).skip(before);
        changed.extend(added.map(|index| Key::Run(id, index)));
    }

    /// Removes the last runs if they are surplus and have no task.
    pub(crate) fn trim_runs(&mut self, occupancy: &mut Occupancy, changed: &mut Changed) {
        let id = self.id;
        let extra = self.runs.iter().skip(self.width());
        let highest = extra.map(|run| run.next_number() - 1).max();
        if let Some(highest) = highest.filter(|highest| *highest > self.number_floor) {
            self.number_floor = highest;
            changed.insert(Key::Job(id));
        }
        for index in Index::first(self.runs.len()).rev() {
            let is_surplus = self.is_surplus(index);
            let Some(run) = self.runs.pop_if(|it| is_surplus && it.tasks().count() == 0) else {
                break;
            };
            if self.timeline.keep(&run.attempts) {
                changed.insert(Key::Job(id));
            }
            changed.insert(Key::Run(id, index));
        }
        occupancy.note(self);
    }
}

/// Returns the surplus runs that keep serving for now, each with its task.
fn needed_surplus(job: &Job) -> BTreeMap<Index, &Live> {
    let rank = |task: &Live| {
        let is_promoted = job.is_promoted(task.version);
        (
            !task.is_healthy(),
            !is_promoted,
            !task.stable,
            task.draining,
        )
    };
    let surplus = job.surplus_runs().filter_map(|(index, run)| {
        let best = run
            .kept()
            .filter(|it| it.may_serve())
            .min_by_key(|task| rank(task));
        Some((index, best?))
    });
    let mut surplus: Vec<(Index, &Live)> = surplus.collect();
    if surplus.is_empty() || job.stops_first() {
        return BTreeMap::new();
    }
    let serves = |index: Index, run: &Run| {
        run.tasks().any(|task| {
            task.is_healthy()
                && (task.stable || run.failures == 0)
                && job.is_promoted(task.version)
                && task.index == index
        })
    };
    let unserved = job.used_runs().filter(|(index, run)| !serves(*index, run));
    // An instance with its own data cannot serve in the place of another one.
    let unserved = if job.spec.is_stateful() {
        0
    } else {
        unserved.count()
    };
    // A rollback finds the instances of the previous version as they were.
    let is_restorable = |index: Index, task: &Live| {
        let old = job.fallback.as_ref().filter(|_| !task.draining);
        old.is_some_and(|old| index.0 < old.spec.count && task.version == old.version)
    };
    surplus.sort_by_key(|(_, task)| rank(task));
    let ranked = surplus.into_iter().enumerate();
    let needed =
        ranked.filter(|(place, (index, task))| *place < unserved || is_restorable(*index, task));
    needed.map(|(_, run)| run).collect()
}
