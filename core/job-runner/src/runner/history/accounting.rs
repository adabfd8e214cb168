//! Enters each attempt into the usage totals exactly once.
//!
//! An attempt is entered in the write that records its end, and the record of its run says that it
//! was. A new leader enters the other terminal tasks that it finds in the registry. Running tasks
//! need no writes, because the registry has their launch times.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use caprock_jobs::record::Key;
use caprock_jobs::usage::{Allocated, Day, Ledger, Payer, Period};
use caprock_jobs::{Index, JobId};
use caprock_model::exit::Consumption;
use caprock_model::sizes::truncated;
use caprock_model::{Millis, account, team};
use caprock_registry::Feature;

use crate::job::{Counted, Job, Live, Run};
use crate::runner::{Changed, JobTable, Jobs};

/// A longer name is shortened, so that the size of a row is bounded.
const USER_BYTES_MAX: usize = 256;
/// A run waits for the ends of this many tasks that the runner does not know. They have usually
/// ended during a failover, but the registry may also have forgotten them.
const UNKNOWN_TASKS_MAX: usize = 8;

impl Job {
    /// Returns the user that is charged for the tasks that start now.
    pub(crate) fn paying_user(&self) -> String {
        let user = account::owner(None, self.principal.as_deref(), &self.spec.user);
        truncated(&user, USER_BYTES_MAX).into_owned()
    }

    /// Returns who is charged for a task with this [`Live::payer`].
    fn payer(&self, of_task: Option<&str>) -> Payer {
        let of_task = of_task.map(|user| truncated(user, USER_BYTES_MAX).into_owned());
        Payer {
            team: self.spec.team().unwrap_or(team::DEFAULT).to_owned(),
            user: of_task.unwrap_or_else(|| self.paying_user()),
        }
    }
}

impl Run {
    /// Returns whether a task is in the totals. One that was given up as lost is, even if it
    /// returns.
    fn has_counted(&self, number: u32) -> bool {
        let counted = self.counted.as_ref();
        counted.is_some_and(|it| number <= it.up_to && !it.except.contains(&number))
    }

    /// Returns whether a terminal task that the runner does not know still has to be counted.
    pub(crate) fn has_missed(&self, number: u32) -> bool {
        match self.counted {
            Some(_) => !self.has_counted(number),
            // The tasks up to `ended` are from before the totals existed.
            None => number > self.ended,
        }
    }

    fn mark_counted(&mut self, number: u32) {
        let running = self.tasks().map(|task| task.number);
        let running: Vec<u32> = running.filter(|it| !self.has_counted(*it)).collect();
        let Counted { up_to, mut except } = self.counted.take().unwrap_or(Counted::all(self.ended));
        except.retain(|it| !running.contains(it));
        except.drain(..except.len().saturating_sub(UNKNOWN_TASKS_MAX));
        except.extend(running);
        let up_to = up_to.max(number);
        except.retain(|it| *it != number && *it <= up_to);
        self.counted = Some(Counted { up_to, except });
    }
}

/// Adds the records of the totals to the next write.
pub(crate) fn store_totals(ledger: &mut Ledger, table: &JobTable, changed: &mut Changed) {
    // A new leader knows what a surplus run has counted only if that run has a record.
    let jobs = changed.range(Key::Job(JobId::MIN)..=Key::Job(JobId::MAX));
    let jobs = jobs.filter_map(|key| match key {
        Key::Job(id) => table.get(id),
        _ => None,
    });
    let surplus = jobs.flat_map(|job| job.surplus_runs().map(|it| Key::Run(job.id, it.0)));
    let surplus: Vec<Key> = surplus.collect();
    changed.extend(surplus);
    let rows = ledger.take_changed();
    changed.extend(rows.into_iter().map(Key::Totals));
}

impl Jobs {
    /// Returns the totals of some days, including the tasks that are running.
    pub fn usage_totals(&self, now: Millis, days: &RangeInclusive<Day>) -> Ledger {
        let services = self.services.ids().iter();
        let instances = services.flat_map(|id| self.jobs.indexes(*id).map(|index| (*id, index)));
        let batch = self
            .live
            .batch_tasks(&self.jobs)
            .map(|(job, index, _)| (job.id, index));
        let mut by_job: BTreeMap<_, Vec<(Millis, Allocated)>> = BTreeMap::new();
        for (id, index) in instances.chain(batch) {
            let run = &self.jobs[(id, index)];
            for task in run.tasks().filter(|task| !run.has_counted(task.number)) {
                let tasks = by_job.entry((id, task.payer.as_deref())).or_default();
                tasks.push((
                    self.clock.wall_time(task.launched_at),
                    Allocated::of(&task.resources),
                ));
            }
        }
        let mut running: BTreeMap<Payer, Vec<_>> = BTreeMap::new();
        for ((id, user), tasks) in by_job {
            let payer = self.jobs[&id].payer(user);
            running.entry(payer).or_default().extend(tasks);
        }
        self.ledger
            .with_running(days, self.clock.wall_time(now), running)
    }

    /// Enters a task that has ended or is given up, unless that has been done.
    pub(crate) fn count_attempt(
        &mut self,
        ended_at: Millis,
        (id, index): (JobId, Index),
        task: &Live,
        mut used: Consumption,
    ) {
        if !Feature::GpuMemory.is_in(self.mode.revision()) {
            used.gpu_mem_mb_ms = None;
        }
        let period = Period::new(
            self.clock.wall_time(task.launched_at),
            self.clock.wall_time(ended_at),
        );
        let job = &mut self.jobs[&id];
        let payer = job.payer(task.payer.as_deref());
        let run = job.runs.get_mut(index.position());
        if let Some(run) = run.filter(|run| !run.has_counted(task.number)) {
            run.mark_counted(task.number);
            self.ledger
                .add_attempt(&payer, Allocated::of(&task.resources), period, used);
            self.changed.insert(Key::Run(id, index));
        }
    }
}
