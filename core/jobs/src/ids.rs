//! The identifiers of jobs and runs. Both are plain numbers in JSON and in text.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use caprock_model::job_task::JobTaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The ID of a job. IDs start at 1 and are never reused.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline)]
pub struct JobId(pub u64);

impl JobId {
    /// Precedes the ID of every job.
    pub const MIN: Self = Self(0);
    pub const MAX: Self = Self(u64::MAX);

    /// Returns the ID that is assigned after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The index of a task or an instance.
// Inside the runner it is the position of a run in its job, starting at 0. Users and tasks see
// `Spec::task_index` of it.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Index(pub u32);

impl Index {
    pub const MIN: Self = Self(0);
    pub const MAX: Self = Self(u32::MAX);

    /// Returns the index of the run at a position of `Job::runs`.
    pub fn at(position: usize) -> Self {
        u32::try_from(position).map_or(Self::MAX, Self)
    }

    /// Returns the position of the run in `Job::runs`.
    pub fn position(self) -> usize {
        self.0 as usize
    }

    /// Returns all indexes in ascending order.
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        (0..).map(Self)
    }

    /// Returns the indexes of the first `count` runs.
    pub fn first(count: usize) -> impl DoubleEndedIterator<Item = Self> + Clone {
        (0..count).map(Self::at)
    }
}

macro_rules! as_number {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, formatter)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, formatter)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

as_number!(JobId);
as_number!(Index);

/// Returns the name and the ID of the job of one of the runner's tasks, which may be a sidecar.
pub fn job_of_task(id: &str) -> Option<(&str, JobId)> {
    JobTaskId::parse(id).map(|it| (it.name, JobId(it.job)))
}
