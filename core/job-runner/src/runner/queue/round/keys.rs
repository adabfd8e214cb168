//! The order of the runs within a role. Rounds and the positions that users see both follow it.

use std::cmp::Reverse;

use caprock_jobs::queue::Order;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};

use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::queue::fairness::Shares;
use crate::runner::queue::need::Need;
use crate::runner::{Jobs, runs_of};

/// The place of a run. Earlier fields weigh more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub priority: Reverse<i32>,
    is_batch: bool,
    /// Its user's usage, or its duration.
    by_policy: u64,
    pub job: JobId,
    index: Index,
}

impl Key {
    /// Returns the key that stands for the whole job.
    pub fn of_job(self) -> Self {
        let index = Index::MIN;
        Self { index, ..self }
    }
}

/// What the policy knows at one time.
pub(crate) struct Keys<'a> {
    jobs: &'a Jobs,
    shares: Option<Shares<'a>>,
    /// The duration of the jobs that have no estimate, if the policy needs it.
    typical: DurationMs,
}

impl<'a> Keys<'a> {
    pub fn new(jobs: &'a Jobs, now: Millis) -> Self {
        let typical = match jobs.rules().order {
            Order::Sjf => jobs.queue.estimates.typical(),
            Order::Fcfs | Order::Fair => DurationMs::ZERO,
        };
        Self {
            jobs,
            shares: Shares::of(jobs, now),
            typical,
        }
    }

    /// Skips measuring the usage and the durations, for a caller that compares no keys.
    pub(super) fn without_policy(jobs: &'a Jobs) -> Self {
        Self {
            jobs,
            shares: None,
            typical: DurationMs::ZERO,
        }
    }

    pub fn of(&mut self, job: &'a Job, index: Index) -> Key {
        let by_policy = match (self.jobs.rules().order, &mut self.shares) {
            (Order::Sjf, _) if !job.is_service() => {
                let expected = self.jobs.queue.estimates.expected(job);
                expected.unwrap_or(self.typical).0.unsigned_abs()
            }
            // The bits of numbers that are not negative have the same order as the numbers.
            (Order::Fair, Some(_)) if !faults::is(Fault::IgnoreUsage) => self.usage(job).to_bits(),
            _ => 0,
        };
        Key {
            priority: Reverse(job.target(index).0.priority),
            is_batch: !job.is_service(),
            by_policy,
            job: job.id,
            index,
        }
    }

    /// Returns the recent usage of a job's user. It is zero unless the policy is fair.
    pub fn usage(&mut self, job: &'a Job) -> f64 {
        self.shares.as_mut().map_or(0.0, |shares| {
            let user = shares.owner(job.member());
            shares.share(user).abs()
        })
    }

    /// Counts one batch task towards its user under the fair policy.
    pub(super) fn note_launch(&mut self, need: &Need<'a>) {
        if let Some(shares) = &mut self.shares {
            let user = shares.owner(need.job.member());
            shares.note_launch(user, &need.demand);
        }
    }

    /// Returns the keys of the waiting jobs of a role, in order. It looks at one job of each lane.
    pub fn order_of(&mut self, role: &str) -> Vec<Key> {
        let (jobs, mut keys) = (self.jobs, Vec::new());
        for job in jobs.ready_services() {
            let first = jobs.queue.ready.range(runs_of(job.id)).next();
            let here = first.filter(|(_, index)| jobs.roles.role_of(job.target(*index).0) == role);
            keys.extend(here.map(|(_, index)| self.of(job, index).of_job()));
        }
        for lane in jobs
            .queue
            .batch_in(role, &jobs.roles)
            .flat_map(|it| it.lanes.positions(jobs.rules().order))
        {
            let Some((_, own, first)) = lane.first() else {
                continue;
            };
            let first = self.of(&jobs.jobs[first], Index::MIN);
            let of_lane = first.by_policy.saturating_sub(own.0.unsigned_abs());
            keys.extend(lane.iter().map(|(priority, own, job)| Key {
                priority: *priority,
                by_policy: of_lane + own.0.unsigned_abs(),
                job: *job,
                ..first
            }));
        }
        keys.sort();
        keys
    }
}
