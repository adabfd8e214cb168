//! Chooses the finished job that loses its details next.
//!
//! It is one of the largest owner: an older successful run of a schedule, or else the oldest job.
//! The newest jobs, up to half of the limit, are charged to no owner. Among hundreds of owners, a
//! large array would otherwise lose its details at the moment that it fails.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;

use super::{Age, Line, Size};
use crate::job::{Job, Phase};

/// This many of the latest successful runs of a schedule count like any other job.
const LATEST_RUNS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Worth {
    OlderSuccess,
    Ordinary,
}

/// The finished jobs that have their details. Each is either in `newest` or in `charged`.
#[derive(Clone, Debug, Default)]
pub(super) struct Details {
    all: Line<Age>,
    /// The owner of each job, and its schedule if it has succeeded.
    origins: BTreeMap<Age, (String, Option<JobId>)>,
    newest: Line<Age>,
    charged: BTreeMap<String, Line<(Worth, Age)>>,
    /// The successful runs that are still ordinary, by schedule.
    successes: BTreeMap<JobId, BTreeSet<Age>>,
}

impl Details {
    pub fn insert(&mut self, age: Age, size: Size, job: &Job) {
        let schedule = job.started_by.filter(|_| job.phase == Phase::Succeeded);
        self.origins
            .insert(age, (job.owner().into_owned(), schedule));
        self.all.insert(age, size);
        self.newest.insert(age, size);
        if let Some(schedule) = schedule {
            self.successes.entry(schedule).or_default().insert(age);
        }
    }

    pub fn remove(&mut self, age: Age) {
        let Some((owner, schedule)) = self.origins.remove(&age) else {
            return;
        };
        self.all.remove(age);
        self.newest.remove(age);
        if let Some(own) = self.charged.get_mut(&owner) {
            own.remove((Worth::OlderSuccess, age));
            own.remove((Worth::Ordinary, age));
            if own.jobs.is_empty() {
                self.charged.remove(&owner);
            }
        }
        if let Some(schedule) = schedule
            && let Some(runs) = self.successes.get_mut(&schedule)
            && runs.remove(&age)
            && runs.is_empty()
        {
            self.successes.remove(&schedule);
        }
    }

    /// Returns a job that has to go, if the limit is exceeded. The last job to finish always stays.
    pub fn next_to_reduce(&mut self, limit: Size) -> Option<JobId> {
        let exceeded = self.all.excess(limit)?;
        let mut older = Vec::new();
        for runs in self.successes.values_mut() {
            while runs.len() > LATEST_RUNS {
                older.extend(runs.pop_first());
            }
        }
        for age in older {
            self.charge(age, Worth::OlderSuccess);
        }
        while self.newest.jobs.len() > 1 && self.newest.excess(limit.map(|it| it / 2)).is_some() {
            self.charge(self.newest.first()?, Worth::Ordinary);
        }
        let owners = self.charged.values();
        let largest = owners.max_by_key(|own| (own.size[exceeded], Reverse(own.first())))?;
        largest.first().map(|(_, (_, id))| id)
    }

    fn charge(&mut self, age: Age, worth: Worth) {
        let own = self
            .charged
            .entry(self.origins[&age].0.clone())
            .or_default();
        self.newest.remove(age);
        own.remove((Worth::Ordinary, age));
        own.insert((worth, age), self.all.jobs[&age]);
    }
}
