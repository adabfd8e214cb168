//! The records of a restore or a recovery: `held/SUBJECT/ID`. They exist from log revision 8 on.

use serde::{Deserialize, Serialize};

use super::{Stored, is_default};

pub const QUARANTINE_PREFIX: &str = "held/";

/// What a record says about its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A batch job of the snapshot starts no task.
    Job,
    /// A schedule of the snapshot does not make up for the runs that it has missed.
    Schedule,
    /// A service is older than the restore, so agents may have tasks that are newer than it.
    Service,
    /// The definition from which the tasks of this job were started is lost.
    Tasks,
}

impl Subject {
    pub fn name(self) -> &'static str {
        match self {
            Self::Job => "job",
            Self::Schedule => "schedule",
            Self::Service => "service",
            Self::Tasks => "tasks",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        let all = [Self::Job, Self::Schedule, Self::Service, Self::Tasks];
        all.into_iter().find(|subject| subject.name() == name)
    }
}

/// What has been decided about a quarantined action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Decision {
    #[default]
    Open,
    /// The tasks are killed or replaced. A service gets this when it is submitted again.
    Proceed,
    /// A job is cancelled once none of its tasks runs. Unknown tasks are left running.
    Discard,
}

/// One record. Each subject uses only some of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quarantined {
    /// The qualified name of the job.
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub decision: Decision,
    /// The first start that a schedule has missed. It is absent until a leader has read its clock.
    #[serde(skip_serializing_if = "is_default")]
    pub missed_at: Option<i64>,
    /// The highest version of a service in the restored state.
    #[serde(skip_serializing_if = "is_default")]
    pub versions: u32,
    /// The lowest number of a service's new tasks.
    #[serde(skip_serializing_if = "is_default", rename = "first_number")]
    pub lowest_task_number: u32,
    /// The number of such tasks, and whether the runner has an earlier definition of their job.
    #[serde(skip_serializing_if = "is_default")]
    pub tasks: usize,
    #[serde(skip_serializing_if = "is_default")]
    pub is_job_known: bool,
}

impl Quarantined {
    pub fn named(name: String) -> Self {
        Self {
            name,
            ..Self::default()
        }
    }
}

impl Stored for Quarantined {
    type Record = Self;

    fn to_record(&self) -> Self {
        self.clone()
    }

    fn from_record(record: Self) -> Self {
        record
    }
}
