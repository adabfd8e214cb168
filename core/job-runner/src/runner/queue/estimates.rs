//! How long tasks take: what their jobs state, and what earlier jobs of the same name have taken.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};

use crate::job::{Job, Live};

/// Maximum number of names with a remembered duration.
const NAMES_MAX: usize = 1_000;
/// The window of the moving average of durations.
const RUNS_LEARNT: u32 = 10;
/// The time from a launch until the task runs. Without it, a job would always seem to end no later
/// than an equal one that has just started.
const STARTUP: DurationMs = DurationMs::from_secs(1);

/// The mean duration of earlier runs of jobs with one name.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Learnt {
    pub runs: u32,
    pub mean: DurationMs,
    pub at: Millis,
}

/// For how long the backfill plan expects a task to hold its resources, from the best source that
/// it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Length {
    /// Its time limit and its grace period, which it cannot exceed.
    Limited(DurationMs),
    Declared(DurationMs),
    Measured(DurationMs),
    Unknown,
}

impl Length {
    /// Returns the time from the launch of a task until its end.
    pub fn span(self) -> Option<DurationMs> {
        match self {
            Self::Limited(it) | Self::Declared(it) | Self::Measured(it) => Some(STARTUP + it),
            Self::Unknown => None,
        }
    }

    /// Returns the same, if it comes from the job itself.
    pub fn stated(self) -> Option<DurationMs> {
        self.span().filter(|_| !matches!(self, Self::Measured(_)))
    }

    /// Returns when a task with this length ends.
    pub fn end_of(self, task: &Live) -> Option<Millis> {
        let late = task.running_since.map(|since| since - STARTUP);
        Some(task.launched_at.max(late.unwrap_or(task.launched_at)) + self.span()?)
    }
}

/// Returns the name under which the durations of a job are remembered. Jobs of different owners
/// share none, and a name that no user has chosen has none.
pub(crate) fn name(job: &Job) -> Option<String> {
    let spec = &job.spec;
    (!spec.has_default_name()).then(|| match spec.team() {
        Some(_) => spec.qualified_name(),
        // The name is one part of a record's key.
        None => format!("{}@@{}", spec.name, job.owner().replace('/', "%2F")),
    })
}

/// The measured durations, by [`name`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Estimates(BTreeMap<String, Learnt>);

impl Estimates {
    pub fn get(&self, name: &str) -> Option<&Learnt> {
        self.0.get(name)
    }

    pub fn restore(&mut self, name: String, learnt: Learnt) {
        self.0.insert(name, learnt);
    }

    pub fn forget(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Adds a measurement. Returns the name that was forgotten to make space for it.
    pub fn learn(&mut self, name: &str, took: DurationMs, now: Millis) -> Option<String> {
        let learnt = self.0.entry(name.to_owned()).or_insert(Learnt {
            runs: 0,
            mean: DurationMs::ZERO,
            at: now,
        });
        learnt.runs = learnt.runs.saturating_add(1);
        let weight = i64::from(learnt.runs.min(RUNS_LEARNT));
        learnt.mean = learnt.mean + DurationMs((took - learnt.mean).0 / weight);
        learnt.at = now;
        if self.0.len() <= NAMES_MAX {
            return None;
        }
        let oldest = self.0.iter().min_by_key(|(_, learnt)| learnt.at)?.0.clone();
        self.0.remove(&oldest);
        Some(oldest)
    }

    pub fn measured(&self, job: &Job) -> Option<DurationMs> {
        if self.0.is_empty() {
            return None;
        }
        Some(self.0.get(&name(job)?)?.mean)
    }

    /// Returns the likely duration of a run: the declared one if there is one, otherwise the
    /// measured one, otherwise the time limit.
    pub fn expected(&self, job: &Job) -> Option<DurationMs> {
        let [declared, limit] = [job.spec.duration, job.spec.time_limit].map(|it| Some(it?.0));
        declared.or_else(|| self.measured(job)).or(limit)
    }

    /// Returns the length of a job's next task.
    pub fn length(&self, job: &Job) -> Length {
        self.length_within(job, job.spec.time_limit.map(|limit| limit.0))
    }

    /// Returns the length of a task with this time limit. A limit goes before any estimate, because
    /// a job that passes another on a wrong estimate delays it.
    pub fn length_within(&self, job: &Job, limit: Option<DurationMs>) -> Length {
        match (limit, job.spec.duration) {
            _ if job.is_service() => Length::Unknown,
            (Some(limit), _) => Length::Limited(limit + job.spec.stop_grace().0),
            (None, Some(duration)) => Length::Declared(duration.0),
            (None, None) => self.measured(job).map_or(Length::Unknown, Length::Measured),
        }
    }

    /// Returns the mean of all measured durations, used for jobs without an estimate.
    pub fn typical(&self) -> DurationMs {
        let count = i64::try_from(self.0.len()).unwrap_or(i64::MAX).max(1);
        let sum: i64 = self.0.values().map(|learnt| learnt.mean.0).sum();
        DurationMs(sum / count)
    }
}
