//! The stored format of jobs: the keys and the JSON schema of their records in the Raft log.
//!
//! These types are separate from the in-memory ones and from the job file parser, so that neither
//! a renamed field nor a more lenient parser can change what is on disk.
//!
//! | Schema | Contents |
//! |---|---|
//! | 1 | No `schema` field. Keys `common`, `job/ID`, `run/ID/INDEX` and `learnt/NAME` |
//! | 2 | Adds optional fields, `version/ID/NUMBER` and `claim/NAME/INDEX` |
//! | 2, log revision 6 | Adds optional fields, `routes/ID` and `usage/USER` |
//! | 2, log revision 7 | Adds optional fields, `silent/AGENT` and `totals/DAY/TEAM/USER` |
//! | 2, log revision 8 | Adds optional fields, `held/SUBJECT/ID`, `claimed-volumes`, `zone/NAME` |
//! | 2, log revision 12 | Adds optional fields, `tree/TREE/OWNER` and `result/ID/INDEX` |
//!
//! An older leader must be able to read these records during a rolling upgrade, and it ignores
//! unknown keys and fields. So never rename, remove or retype a field, and give every new field a
//! default. Jobs that need a new field are rejected until all masters are upgraded.

mod deployments;
pub mod lookup;
pub mod quarantine;
mod routes;
mod slurm;
mod spec;
pub mod timeline;
mod totals;
pub mod trees;
mod zone;

use caprock_model::tree::TreeId;
use caprock_registry::readiness::SILENT_PREFIX;
use serde::{Deserialize, Serialize};

use crate::ids::{Index, JobId};
use crate::usage::{Payer, Slot};
use deployments::DeploymentRecord;
use quarantine::{QUARANTINE_PREFIX, Subject};
use spec::SpecRecord;
use timeline::{EndedRecord, TimelineRecord};

pub const SCHEMA: u32 = 2;
pub const ROUTES_PREFIX: &str = "routes/";

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Common,
    Job(JobId),
    Run(JobId, Index),
    Version(JobId, u32),
    Learnt(String),
    VolumeBinding(String, Index),
    Routes(JobId),
    Usage(String),
    Silent(String),
    Totals(Slot),
    Quarantined(Subject, JobId),
    BoundVolumes,
    Zone(String),
    /// The resources that an instance keeps on an agent. Added in log revision 9.
    Place(String, JobId, Index),
    /// A tree of an owner.
    Tree(String, TreeId),
    /// The results at an index, which is the one that the task sees.
    Result(JobId, Index),
}

impl Key {
    pub fn text(&self) -> String {
        match self {
            Self::Common => "common".to_owned(),
            Self::Job(id) => format!("job/{id}"),
            Self::Run(id, index) => format!("run/{id}/{index}"),
            Self::Version(id, number) => format!("version/{id}/{number}"),
            Self::Routes(id) => format!("{ROUTES_PREFIX}{id}"),
            Self::Silent(agent) => format!("{SILENT_PREFIX}{agent}"),
            Self::Learnt(name) => format!("learnt/{name}"),
            Self::Usage(owner) => format!("usage/{owner}"),
            Self::Totals((day, Payer { team, user })) => format!("totals/{day}/{team}/{user}"),
            Self::VolumeBinding(name, index) => format!("claim/{name}/{index}"),
            Self::Quarantined(subject, id) => format!("{QUARANTINE_PREFIX}{}/{id}", subject.name()),
            Self::Place(agent, id, index) => format!("place/{agent}/{id}/{index}"),
            Self::Tree(owner, id) => trees::key(owner, *id),
            Self::Result(id, index) => format!("result/{id}/{index}"),
            Self::Zone(name) => format!("zone/{name}"),
            Self::BoundVolumes => "claimed-volumes".to_owned(),
        }
    }

    /// Parses a key, or returns `None` if only a newer release knows it.
    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.splitn(4, '/').collect();
        Some(match parts[..] {
            ["common"] => Self::Common,
            ["job", id] => Self::Job(id.parse().ok()?),
            ["run", id, index] => Self::Run(id.parse().ok()?, index.parse().ok()?),
            ["version", id, number] => Self::Version(id.parse().ok()?, number.parse().ok()?),
            ["routes", id] => Self::Routes(id.parse().ok()?),
            ["silent", agent] => Self::Silent(agent.to_owned()),
            ["learnt", name] => Self::Learnt(name.to_owned()),
            ["usage", _, ..] => Self::Usage(text.split_once('/')?.1.to_owned()),
            ["totals", day, team, user] => {
                let (team, user) = (team.to_owned(), user.to_owned());
                Self::Totals((day.parse().ok()?, Payer { team, user }))
            }
            ["claim", name, index] => Self::VolumeBinding(name.to_owned(), index.parse().ok()?),
            ["held", subject, id] => Self::Quarantined(Subject::parse(subject)?, id.parse().ok()?),
            ["place", agent, id, index] => {
                Self::Place(agent.to_owned(), id.parse().ok()?, index.parse().ok()?)
            }
            ["tree", id, _, ..] => {
                Self::Tree(text.splitn(3, '/').nth(2)?.to_owned(), id.parse().ok()?)
            }
            ["result", id, index] => Self::Result(id.parse().ok()?, index.parse().ok()?),
            ["zone", _, ..] => Self::Zone(text.split_once('/')?.1.to_owned()),
            ["claimed-volumes"] => Self::BoundVolumes,
            _ => return None,
        })
    }
}

/// A value that has a record.
pub trait Stored: Sized {
    type Record: Serialize + serde::de::DeserializeOwned;

    fn to_record(&self) -> Self::Record;

    fn from_record(record: Self::Record) -> Self;

    fn encode(&self) -> Vec<u8> {
        self.encode_for(u32::MAX)
    }

    /// Removes what leaders with this log revision do not know. A record that contains another
    /// one must pass the call on.
    fn withhold(_: &mut Self::Record, _revision: u32) {}

    /// Encodes the value as a leader with this log revision would.
    fn encode_for(&self, revision: u32) -> Vec<u8> {
        let mut record = self.to_record();
        Self::withhold(&mut record, revision);
        serde_json::to_vec(&record).expect("records are plain data with string keys")
    }

    fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes).map(Self::from_record)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Debug, Serialize, Deserialize, Default)]
#[serde(default)]
pub struct CommonRecord {
    pub rules: RulesRecord,
    pub last_id: JobId,
    pub removed_frameworks: u32,
    /// Added in log revision 8.
    #[serde(skip_serializing_if = "is_default")]
    pub led_at: Option<i64>,
    /// The waiting job that is first among the roles. Added in log revision 9.
    #[serde(skip_serializing_if = "is_default")]
    pub senior: Option<JobId>,
}

#[derive(Debug, Serialize, Deserialize, Default)]
#[serde(default)]
pub struct RulesRecord {
    pub order: OrderRecord,
    pub backfill: bool,
    /// Whether an operator has chosen FCFS without backfill, which leaders before log revision 8
    /// store as their default.
    #[serde(skip_serializing_if = "is_default")]
    pub strict: bool,
}

#[derive(Debug, Serialize, Deserialize, Default)]
#[serde(rename_all = "lowercase")]
pub enum OrderRecord {
    #[default]
    Fcfs,
    Sjf,
    /// Added in log revision 6.
    Fair,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LearntRecord {
    pub runs: u32,
    pub mean: i64,
    pub at: i64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct UsageRecord {
    pub cpus: f64,
    pub mem: f64,
    pub gpus: f64,
    pub at: i64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct VolumeBindingRecord {
    pub agent: String,
    pub hostname: String,
    pub user: String,
    pub role: String,
    pub created: bool,
    /// The former name and role of a service that has moved. It was added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    pub former: Option<(String, String)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct JobRecord {
    /// The schema version, which is absent in schema 1.
    #[serde(default)]
    pub schema: u32,
    pub id: JobId,
    pub spec: SpecRecord,
    pub submitted_at: i64,
    pub phase: PhaseRecord,
    #[serde(default, skip_serializing_if = "is_default")]
    pub principal: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_behalf_of: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub key: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<DependencyRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub started_by: Option<JobId>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub scheduled_to: Option<i64>,
    #[serde(default)]
    pub version: u32,
    #[serde(default)]
    pub versions: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<FallbackRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub update_failed: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ended_at: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub reason: String,
    // The following fields were added in schema 2.
    #[serde(default, skip_serializing_if = "is_default")]
    pub action_key: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub schedule: ScheduleRecord,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<SpecRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub number_floor: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub pins: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub unpromoted: bool,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expired: Option<ExpiredRecord>,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_hold: bool,
    /// Added in log revision 9.
    #[serde(default, skip_serializing_if = "is_default")]
    pub held_by: Option<String>,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeline: TimelineRecord,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deployments: Vec<DeploymentRecord>,
    /// Added in log revision 9.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unneeded: bool,
    /// Added in log revision 12, for jobs with `max_failures`: the failed tasks that do not count.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier_failures: u32,
    /// Added in log revision 10.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forced: bool,
    // The following fields were added in log revision 12.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_until: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub cleaned: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ExpiredRecord {
    pub succeeded: usize,
    pub failed: usize,
    pub cancelled: usize,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PhaseRecord {
    Blocked,
    Active,
    Cancelling,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct DependencyRecord {
    pub job: JobId,
    #[serde(default)]
    pub any: bool,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unless_succeeded: bool,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness: Option<ReadinessRecord>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadinessRecord {
    Deployment(u32),
    Instances,
    /// Added in log revision 11.
    Started(Option<u32>),
    Reached,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct FallbackRecord {
    pub spec: SpecRecord,
    pub version: u32,
}

#[derive(Debug, Serialize, Deserialize, Default, PartialEq)]
#[serde(default)]
pub struct ScheduleRecord {
    pub paused: bool,
    pub skipped: u64,
    pub skip_reason: String,
    /// Added in log revision 9.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped_in_a_row: u64,
    pub failed: u64,
    pub failure: String,
    /// Added in log revision 13.
    #[serde(skip_serializing_if = "is_default")]
    pub last_run: Option<JobId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct VersionRecord {
    pub spec: SpecRecord,
    pub created_at: i64,
    pub deployed: bool,
    /// Added in log revision 9.
    #[serde(default, skip_serializing_if = "is_default")]
    pub author: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: String,
}

#[derive(Debug, Serialize, Deserialize, Default)]
#[serde(default)]
pub struct RunRecord {
    pub ended: u32,
    pub failures: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_before: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<OutcomeRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<EndedRecord>,
    // The following fields were added in schema 2.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<EndedRecord>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_on: Vec<String>,
    /// Added in log revision 6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub eviction: Option<EvictionRecord>,
    /// Added in log revision 7. Without it, it follows from the run's tasks.
    #[serde(skip_serializing_if = "is_default")]
    pub joined: u32,
    /// Added in log revision 7: the tasks up to this number are in the totals, except `uncounted`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counted: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub uncounted: Vec<u32>,
    /// Added in log revision 8.
    #[serde(skip_serializing_if = "is_default")]
    pub cancelled: bool,
    /// Added in log revision 8.
    #[serde(skip_serializing_if = "is_default")]
    pub cancelled_by: Option<String>,
    /// Added in log revision 9: the number of a task, and its extended time limit in milliseconds.
    #[serde(skip_serializing_if = "is_default")]
    pub extension: Option<(u32, i64)>,
    /// Added in log revision 10.
    #[serde(skip_serializing_if = "is_default")]
    pub worked: bool,
    /// Added in log revision 11.
    #[serde(skip_serializing_if = "is_default")]
    pub cut_off: bool,
    /// Added in log revision 12: the numbers of the tasks under which a machine has crashed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub crashes: Vec<u32>,
    /// Added in log revision 12: whether its job has given up because of `max_failures`.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct EvictionRecord {
    pub number: u32,
    pub reason: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub for_job: Option<JobId>,
    /// This only changes how the eviction is described.
    #[serde(default, skip_serializing_if = "is_default")]
    pub for_role: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub by_agent: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OutcomeRecord {
    Succeeded,
    Failed,
    Cancelled,
}

/// A record for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: String,
    /// The record as JSON. An empty value deletes the record.
    pub value: Vec<u8>,
}
