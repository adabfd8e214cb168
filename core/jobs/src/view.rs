//! The responses of `GET /jobs`. They are a public API: fields may be added but not changed.

pub mod drains;
pub mod dry_run;
pub mod files;
mod filter;
mod inputs;
mod log;
mod obstacle;
pub mod quarantine;
mod results;
mod states;
pub mod storage;
mod task;
mod timeline;

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::deployment::Deployment;
use crate::ids::{Index, JobId};
use crate::queue::Rules;
use crate::spec::Spec;
pub use filter::Filter;
pub use inputs::ResolvedInput;
pub use log::{
    LOG_OFFSET, LOG_SIZE, LogFile, LogName, LogPiece, LogSource, NoLog, SAVED_LOG, Stream,
};
pub use obstacle::{Obstacle, ObstacleKind};
pub use results::{StoredResult, StoredTree};
pub use states::{AttemptState, JobKind, RunState, VersionState};
pub use task::Task;
pub use timeline::{Attempt, Crashes, EndDetails, Ending};

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "JobState")]
pub enum State {
    /// Waiting for its dependencies.
    Blocked,
    /// Waiting for resources or for a retry.
    Queued,
    /// At least one task is running, or a service is scaled to zero.
    Running,
    /// Starts other jobs on a schedule.
    Scheduled,
    Cancelling,
    Succeeded,
    Failed,
    Cancelled,
}

impl State {
    /// Returns whether the state is terminal.
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled)
    }
}

/// One job in a list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobSummary")]
pub struct Summary {
    pub id: JobId,
    pub name: String,
    #[schemars(extend("enum" = ["batch", "service", "scheduled"]))]
    pub kind: JobKind,
    pub state: State,
    pub user: String,
    /// Who has submitted its current definition. It is absent without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// If `principal` is a job, who has submitted that job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_behalf_of: Option<String>,
    /// Absent for the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    pub priority: i32,
    pub submitted_at: Millis,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Millis>,
    /// Whether it was cancelled because the failure that it has waited for did not happen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unneeded: bool,
    /// The number of its tasks in each state.
    pub tasks: Counts,
    /// The number of a service's instances that run but fail a health check, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy: Option<usize>,
    /// How many of the tasks that count as running are on agents without contact, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<usize>,
    /// The ID of an agent without contact that has a task which must not run twice. The job waits
    /// until the agent returns or is marked gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_agent: Option<String>,
    /// It is present while a service keeps failing, even if its instances run at the moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crashes: Option<Crashes>,
    /// Why it is waiting or has failed, or what else needs attention.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Whether a user keeps it from starting tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub on_hold: bool,
    /// The place of its next task in the queue of its role, where 1 is the first. It is absent
    /// unless a task waits for resources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<usize>,
    /// By when that task is expected to start, if the work before it uses all of its time. It is
    /// absent if that cannot be predicted, and while other tasks of a batch job run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_start: Option<Millis>,
    /// The job or the limit that keeps that task from starting now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// When a scheduled job starts next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_start: Option<Millis>,
    /// How many runs in a row a schedule has skipped. It is present once that needs attention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped_runs: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_by: Option<JobId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

impl Summary {
    /// Returns whether the job is a service.
    pub fn is_service(&self) -> bool {
        self.kind == JobKind::Service
    }

    /// Returns whether the job starts others on a schedule.
    pub fn is_scheduled(&self) -> bool {
        self.kind == JobKind::Scheduled
    }
}

/// The number of tasks in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TaskCounts")]
pub struct Counts {
    pub waiting: usize,
    pub running: usize,
    pub succeeded: usize,
    pub failed: usize,
    pub cancelled: usize,
}

/// One job with its tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobStatus")]
pub struct Detail {
    #[serde(flatten)]
    pub summary: Summary,
    /// The runner's framework ID, which is needed to locate the sandboxes.
    pub framework_id: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<JobId>,
    /// The job that each entry of `inputs` has resolved to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<ResolvedInput>,
    /// The expected duration of one task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_ms: Option<DurationMs>,
    pub version: u32,
    /// Identifies the definition, for `If-Match`. Updates and actions change it, and the state of
    /// tasks does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// Whether the job has left the history, so that only its outcome is known. `spec` then lacks
    /// most fields, and only a batch job with one task has `runs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub details_expired: bool,
    pub spec: Spec,
    pub runs: Vec<Task>,
    /// Up to 100 finished attempts of all runs, oldest first. If there are more, the successes and
    /// then the oldest are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timeline: Vec<Attempt>,
    /// The principal who has cancelled it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
    /// The recent versions of a service, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<VersionSummary>,
    /// The results of the recent requests that have changed a service or a schedule, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deployments: Vec<Deployment>,
    /// The state of this schedule, or of the schedule that started this job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    /// The persistent volumes that belong to the name of a service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeSummary>,
    /// What its tasks have stored, ordered by index. It outlasts the job's other details.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<StoredResult>,
    /// The host names of the tasks' agents, by agent ID. Agents that were removed are missing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hostnames: BTreeMap<String, String>,
    /// What else the user should know, such as a limit that is not enforced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A persistent volume of one instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeSummary {
    pub index: Index,
    /// The name in the job file, or `*` for all volumes on an agent that was removed.
    pub name: String,
    /// The persistence ID, as `caprock volume` shows it.
    pub id: String,
    pub agent_id: String,
    pub hostname: String,
    /// The volume's size, or `None` if the agent was removed.
    pub size_mb: Option<f64>,
}

/// The progress of a service towards running its latest submission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rollout {
    pub state: RolloutState,
    /// Instances that run the current version and have been healthy for the minimum time.
    pub ready: usize,
    pub desired: usize,
    /// While an update waits for promotion, the version that the other instances keep running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_version: Option<u32>,
}

/// The state of a [`Rollout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    /// Waiting for dependencies.
    Blocked,
    Progressing,
    /// The canaries are ready, and the update waits for promotion.
    Canary,
    Complete,
    /// The update was rolled back or never started, or instances do not become healthy.
    Failed,
}

/// One version of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionSummary {
    pub version: u32,
    pub created_at: Millis,
    /// Who has asked for it. It is absent without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// One of `current`, `deployed`, `rolled back` and `superseded`. The last means that another
    /// version replaced this one before its rollout was complete.
    pub state: VersionState,
    /// The names of the fields that differ from the version before.
    pub changes: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failure: String,
    /// Why a rollback cannot return to it, if its workspace or its inputs are gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_files: Option<String>,
}

/// The state of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    pub id: JobId,
    pub paused: bool,
    pub next_starts: Vec<Millis>,
    /// The IANA release whose rules give these times, such as `2026f`. It is absent for UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone_release: Option<String>,
    /// Total number of skipped runs.
    pub skipped: u64,
    /// Number of consecutive failed runs.
    pub failed: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// The queue as a whole.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Queue {
    #[serde(flatten)]
    pub rules: Rules,
    pub waiting: usize,
    pub running: usize,
    /// Under the fair policy, each user's recent usage as a share of the cluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub usage: BTreeMap<String, f64>,
}
