//! Keeps the ready batch jobs sorted for each policy.
//!
//! SJF reorders the queue when a duration is measured, and the fair policy when usage changes. A
//! lane holds jobs whose order among each other stays the same, so the next run to place is always
//! at the head of a lane. Under FCFS, the whole queue is one lane.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::queue::Order;
use caprock_model::DurationMs;

use super::estimates;
use crate::job::Job;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    All,
    /// The jobs whose expected duration comes from their specification.
    Declared,
    /// The jobs that are expected to take as long as earlier jobs of this name.
    Measured(String),
    /// The jobs without an expected duration.
    Unknown,
    Owner(String),
}

/// The priority, the duration if it differs within the lane, and the ID.
pub(crate) type Position = (Reverse<i32>, DurationMs, JobId);

/// The lanes of all policies, so that the policy can change at any time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lanes(BTreeMap<Lane, BTreeSet<Position>>);

impl Lanes {
    /// Adds a job, or moves it after a measurement for its name was added or forgotten.
    pub fn insert(&mut self, job: &Job, is_measured: bool) {
        self.remove(job);
        for (lane, position) in places(job, is_measured) {
            self.0.entry(lane).or_default().insert(position);
        }
    }

    pub fn remove(&mut self, job: &Job) {
        for (lane, position) in places(job, false).into_iter().chain(places(job, true)) {
            if let Some(members) = self.0.get_mut(&lane)
                && members.remove(&position)
                && members.is_empty()
            {
                self.0.remove(&lane);
            }
        }
    }

    /// Returns the jobs of each lane of a policy.
    pub fn of(&self, order: Order) -> impl Iterator<Item = impl Iterator<Item = JobId>> {
        let lanes = self.positions(order);
        lanes.map(|members| members.iter().map(|(.., id)| *id))
    }

    /// Returns the same with the priorities, and the durations that differ within a lane.
    pub fn positions(&self, order: Order) -> impl Iterator<Item = &BTreeSet<Position>> {
        let lanes = match order {
            Order::Fcfs => self.0.range(..=Lane::All),
            Order::Sjf => self.0.range(Lane::Declared..=Lane::Unknown),
            Order::Fair => self.0.range(Lane::Owner(String::new())..),
        };
        lanes.map(|(_, members)| members)
    }

    /// Returns all jobs by priority, and then in the order of their submission.
    pub fn all(&self) -> impl Iterator<Item = JobId> {
        self.of(Order::Fcfs).flatten()
    }
}

/// Returns a job's place under each policy. The duration follows `Estimates::expected`.
fn places(job: &Job, is_measured: bool) -> [(Lane, Position); 3] {
    let spec = &job.spec;
    let at = |duration| (Reverse(spec.priority), duration, job.id);
    let by_id = at(DurationMs::ZERO);
    let shortest_first = match (spec.duration, is_measured, spec.time_limit) {
        (Some(span), ..) | (None, false, Some(span)) => (Lane::Declared, at(span.0)),
        (None, true, _) => (
            Lane::Measured(estimates::name(job).unwrap_or_default()),
            by_id,
        ),
        (None, false, None) => (Lane::Unknown, by_id),
    };
    let owner = Lane::Owner(job.member().into_owned());
    [(Lane::All, by_id), shortest_first, (owner, by_id)]
}
