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
//!
//! An older leader must be able to read these records during a rolling upgrade, and it ignores
//! unknown keys and fields. So never rename, remove or retype a field, and give every new field a
//! default. Jobs that need a new field are rejected until all masters are upgraded.

mod deployments;
pub(crate) mod held;
mod routes;
mod slurm;
mod spec;
mod timeline;
mod totals;
mod zone;

use std::sync::Arc;

use caprock_model::{DurationMs, Millis};
use caprock_registry::readiness::SILENT_PREFIX;
use serde::{Deserialize, Serialize};

use crate::deployment::Deployments;
use crate::job::{
    Counted, Dependency, Eviction, Fallback, Index, Job, JobId, Outcome, Phase, Readiness, Run,
    ScheduleLog, Totals, Version,
};
use crate::jobs::{Average, Claim, Common, FormerVolumes, Learnt};
use crate::queue::{Order, Rules};
use crate::timeline::{Ended, Timeline};
use crate::usage::{Payer, Slot};
use deployments::DeploymentRecord;
use held::{HELD_PREFIX, Subject};
use spec::SpecRecord;
pub(crate) use timeline::CauseRecord;
use timeline::{EndedRecord, TimelineRecord};

const SCHEMA: u32 = 2;
pub(crate) const ROUTES_PREFIX: &str = "routes/";

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Common,
    Job(JobId),
    Run(JobId, Index),
    Version(JobId, u32),
    Learnt(String),
    Claim(String, Index),
    Routes(JobId),
    Usage(String),
    Silent(String),
    Totals(Slot),
    Held(Subject, JobId),
    ClaimedVolumes,
    Zone(String),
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
            Self::Claim(name, index) => format!("claim/{name}/{index}"),
            Self::Held(subject, id) => format!("{HELD_PREFIX}{}/{id}", subject.name()),
            Self::Zone(name) => format!("zone/{name}"),
            Self::ClaimedVolumes => "claimed-volumes".to_owned(),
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
            ["claim", name, index] => Self::Claim(name.to_owned(), index.parse().ok()?),
            ["held", subject, id] => Self::Held(Subject::parse(subject)?, id.parse().ok()?),
            ["zone", _, ..] => Self::Zone(text.split_once('/')?.1.to_owned()),
            ["claimed-volumes"] => Self::ClaimedVolumes,
            _ => return None,
        })
    }
}

/// A value that has a record.
pub(crate) trait Stored: Sized {
    type Record: Serialize + serde::de::DeserializeOwned;

    fn to_record(&self) -> Self::Record;

    fn from_record(record: Self::Record) -> Self;

    fn encode(&self) -> Vec<u8> {
        self.encode_for(true)
    }

    /// Removes what leaders before [`crate::timeline::REVISION`] do not know.
    fn withhold_timeline(_: &mut Self::Record) {}

    /// Encodes the value with its timeline, or as an older leader would.
    fn encode_for(&self, has_timeline: bool) -> Vec<u8> {
        let mut record = self.to_record();
        if !has_timeline {
            Self::withhold_timeline(&mut record);
        }
        serde_json::to_vec(&record).expect("records are plain data with string keys")
    }

    fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes).map(Self::from_record)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(crate) struct CommonRecord {
    rules: RulesRecord,
    last_id: JobId,
    removed_frameworks: u32,
    /// Added in log revision 8.
    #[serde(skip_serializing_if = "is_default")]
    led_at: Option<i64>,
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct RulesRecord {
    order: OrderRecord,
    backfill: bool,
    /// Whether an operator has chosen FCFS without backfill, which leaders before log revision 8
    /// store as their default.
    #[serde(skip_serializing_if = "is_default")]
    strict: bool,
}

#[derive(Serialize, Deserialize, Default)]
#[serde(rename_all = "lowercase")]
enum OrderRecord {
    #[default]
    Fcfs,
    Sjf,
    /// Added in log revision 6.
    Fair,
}

impl Stored for Common {
    type Record = CommonRecord;

    fn to_record(&self) -> CommonRecord {
        let order = match self.rules.order {
            Order::Fcfs => OrderRecord::Fcfs,
            Order::Sjf => OrderRecord::Sjf,
            Order::Fair => OrderRecord::Fair,
        };
        let backfill = self.rules.backfill;
        CommonRecord {
            rules: RulesRecord {
                order,
                backfill,
                strict: self.rules.is_strict(),
            },
            last_id: self.last_id,
            removed_frameworks: self.removed_frameworks,
            led_at: self.led_at.map(|at| at.0),
        }
    }

    fn from_record(record: CommonRecord) -> Self {
        let order = match record.rules.order {
            OrderRecord::Fcfs => Order::Fcfs,
            OrderRecord::Sjf => Order::Sjf,
            OrderRecord::Fair => Order::Fair,
        };
        let backfill = record.rules.backfill || (order == Order::Fcfs && !record.rules.strict);
        Self {
            rules: Rules { order, backfill },
            last_id: record.last_id,
            removed_frameworks: record.removed_frameworks,
            led_at: record.led_at.map(Millis),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LearntRecord {
    runs: u32,
    mean: i64,
    at: i64,
}

impl Stored for Learnt {
    type Record = LearntRecord;

    fn to_record(&self) -> LearntRecord {
        LearntRecord {
            runs: self.runs,
            mean: self.mean.0,
            at: self.at.0,
        }
    }

    fn from_record(record: LearntRecord) -> Self {
        Self {
            runs: record.runs,
            mean: DurationMs(record.mean),
            at: Millis(record.at),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct UsageRecord {
    cpus: f64,
    mem: f64,
    gpus: f64,
    at: i64,
}

impl Stored for Average {
    type Record = UsageRecord;

    fn to_record(&self) -> UsageRecord {
        let ([cpus, mem, gpus], at) = (self.amounts, self.at.0);
        UsageRecord {
            cpus,
            mem,
            gpus,
            at,
        }
    }

    fn from_record(record: UsageRecord) -> Self {
        Self {
            amounts: [record.cpus, record.mem, record.gpus],
            at: Millis(record.at),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ClaimRecord {
    agent: String,
    hostname: String,
    user: String,
    role: String,
    created: bool,
    /// The former name and role of a service that has moved. It was added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    former: Option<(String, String)>,
}

impl Stored for Claim {
    type Record = ClaimRecord;

    fn to_record(&self) -> ClaimRecord {
        ClaimRecord {
            agent: self.agent.clone(),
            hostname: self.hostname.clone(),
            user: self.user.clone(),
            role: self.role.clone(),
            created: self.created,
            former: self.former.clone().map(|it| (it.name, it.role)),
        }
    }

    fn from_record(record: ClaimRecord) -> Self {
        Self {
            agent: record.agent,
            hostname: record.hostname,
            user: record.user,
            role: record.role,
            created: record.created,
            former: (record.former).map(|(name, role)| FormerVolumes { name, role }),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct JobRecord {
    /// The schema version, which is absent in schema 1.
    #[serde(default)]
    schema: u32,
    id: JobId,
    spec: SpecRecord,
    submitted_at: i64,
    phase: PhaseRecord,
    #[serde(default, skip_serializing_if = "is_default")]
    principal: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    key: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    after: Vec<DependencyRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    started_by: Option<JobId>,
    #[serde(default, skip_serializing_if = "is_default")]
    scheduled_to: Option<i64>,
    #[serde(default)]
    version: u32,
    #[serde(default)]
    versions: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former: Option<FallbackRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    update_failed: String,
    #[serde(default, skip_serializing_if = "is_default")]
    ended_at: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    reason: String,
    // The following fields were added in schema 2.
    #[serde(default, skip_serializing_if = "is_default")]
    action_key: String,
    #[serde(default, skip_serializing_if = "is_default")]
    schedule: ScheduleRecord,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pending: Option<SpecRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    number_floor: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pins: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    unpromoted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    before_routes: Option<SpecRecord>,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expired: Option<ExpiredRecord>,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    on_hold: bool,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    timeline: TimelineRecord,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    deployments: Vec<DeploymentRecord>,
}

#[derive(Serialize, Deserialize)]
struct ExpiredRecord {
    succeeded: usize,
    failed: usize,
    cancelled: usize,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum PhaseRecord {
    Blocked,
    Active,
    Cancelling,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Serialize, Deserialize)]
struct DependencyRecord {
    job: JobId,
    #[serde(default)]
    any: bool,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    unless_succeeded: bool,
    /// Added in log revision 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    readiness: Option<ReadinessRecord>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ReadinessRecord {
    Deployment(u32),
    Instances,
    Reached,
}

#[derive(Serialize, Deserialize)]
struct FallbackRecord {
    spec: SpecRecord,
    version: u32,
}

#[derive(Serialize, Deserialize, Default, PartialEq)]
#[serde(default)]
struct ScheduleRecord {
    paused: bool,
    skipped: u64,
    skip_reason: String,
    failed: u64,
    failure: String,
}

impl Stored for Job {
    type Record = JobRecord;

    fn to_record(&self) -> JobRecord {
        let dependency = |dependency: &Dependency| DependencyRecord {
            job: dependency.job,
            any: dependency.any,
            unless_succeeded: dependency.unless_succeeded,
            readiness: dependency.readiness.map(|readiness| match readiness {
                Readiness::Deployment(number) => ReadinessRecord::Deployment(number),
                Readiness::Instances => ReadinessRecord::Instances,
                Readiness::Reached => ReadinessRecord::Reached,
            }),
        };
        JobRecord {
            schema: SCHEMA,
            id: self.id,
            spec: self.spec.to_record(),
            submitted_at: self.submitted_at.0,
            phase: match self.phase {
                Phase::Blocked => PhaseRecord::Blocked,
                Phase::Active => PhaseRecord::Active,
                Phase::Cancelling => PhaseRecord::Cancelling,
                Phase::Succeeded => PhaseRecord::Succeeded,
                Phase::Failed => PhaseRecord::Failed,
                Phase::Cancelled => PhaseRecord::Cancelled,
            },
            principal: self.principal.clone(),
            key: self.key.clone(),
            after: self.after.iter().map(dependency).collect(),
            started_by: self.started_by,
            scheduled_to: self.scheduled_to.map(|at| at.0),
            version: self.version,
            versions: self.versions,
            former: self.fallback.as_ref().map(|fallback| FallbackRecord {
                spec: fallback.spec.to_record(),
                version: fallback.version,
            }),
            update_failed: self.update_failed.clone(),
            ended_at: self.ended_at.map(|at| at.0),
            reason: self.reason.clone(),
            action_key: self.action_key.clone(),
            schedule: ScheduleRecord {
                paused: self.schedule.paused,
                skipped: self.schedule.skipped,
                skip_reason: self.schedule.skip_reason.clone(),
                failed: self.schedule.failed,
                failure: self.schedule.failure.clone(),
            },
            pending: self.pending.as_ref().map(Stored::to_record),
            number_floor: self.number_floor,
            pins: self.pins.clone(),
            unpromoted: self.unpromoted,
            on_hold: self.is_on_hold,
            timeline: self.timeline.to_record(),
            deployments: self.deployments.0.iter().map(Stored::to_record).collect(),
            before_routes: self.before_routes.as_ref().map(Stored::to_record),
            expired: self.expired.map(|totals| ExpiredRecord {
                succeeded: totals.succeeded,
                failed: totals.failed,
                cancelled: totals.cancelled,
            }),
        }
    }

    fn withhold_timeline(record: &mut JobRecord) {
        record.timeline = TimelineRecord::default();
    }

    fn from_record(record: JobRecord) -> Self {
        let dependency = |record: DependencyRecord| Dependency {
            job: record.job,
            any: record.any,
            unless_succeeded: record.unless_succeeded,
            readiness: record.readiness.map(|readiness| match readiness {
                ReadinessRecord::Deployment(number) => Readiness::Deployment(number),
                ReadinessRecord::Instances => Readiness::Instances,
                ReadinessRecord::Reached => Readiness::Reached,
            }),
        };
        let spec = Arc::from_record(record.spec);
        let mut job = Self {
            id: record.id,
            phase: match record.phase {
                PhaseRecord::Blocked => Phase::Blocked,
                PhaseRecord::Active => Phase::Active,
                PhaseRecord::Cancelling => Phase::Cancelling,
                PhaseRecord::Succeeded => Phase::Succeeded,
                PhaseRecord::Failed => Phase::Failed,
                PhaseRecord::Cancelled => Phase::Cancelled,
            },
            principal: record.principal,
            key: record.key,
            after: record.after.into_iter().map(dependency).collect(),
            started_by: record.started_by,
            scheduled_to: record.scheduled_to.map(Millis),
            version: record.version,
            versions: record.versions,
            fallback: record.former.map(|former| Fallback {
                spec: Arc::from_record(former.spec),
                version: former.version,
            }),
            update_failed: record.update_failed,
            ended_at: record.ended_at.map(Millis),
            reason: record.reason,
            action_key: record.action_key,
            schedule: ScheduleLog {
                paused: record.schedule.paused,
                skipped: record.schedule.skipped,
                skip_reason: record.schedule.skip_reason,
                failed: record.schedule.failed,
                failure: record.schedule.failure,
            },
            pending: record.pending.map(Arc::from_record),
            number_floor: record.number_floor,
            pins: record.pins,
            unpromoted: record.unpromoted,
            is_on_hold: record.on_hold,
            timeline: Timeline::from_record(record.timeline),
            deployments: Deployments(Vec::from_iter(
                record.deployments.into_iter().map(Stored::from_record),
            )),
            before_routes: record.before_routes.map(Arc::from_record),
            expired: record.expired.map(|record| Totals {
                succeeded: record.succeeded,
                failed: record.failed,
                cancelled: record.cancelled,
            }),
            ..Self::new(spec, Millis(record.submitted_at))
        };
        job.runs = vec![Run::default(); job.width()];
        if record.schema < 2 && job.is_service() {
            migrate_history(&mut job);
        }
        job
    }
}

/// Builds the version history from the versions in the job record, because schema 1 has no version
/// records.
fn migrate_history(job: &mut Job) {
    let fallback = job.fallback.iter();
    let fallback = fallback.map(|fallback| (fallback.version, &fallback.spec, true));
    let current = (job.version, &job.spec, job.fallback.is_none());
    for (number, spec, deployed) in fallback.chain([current]) {
        let version = Version {
            spec: Arc::clone(spec),
            created_at: job.submitted_at,
            deployed,
            failure: String::new(),
        };
        job.history.insert(number, version);
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VersionRecord {
    spec: SpecRecord,
    created_at: i64,
    deployed: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    failure: String,
}

impl Stored for Version {
    type Record = VersionRecord;

    fn to_record(&self) -> VersionRecord {
        VersionRecord {
            spec: self.spec.to_record(),
            created_at: self.created_at.0,
            deployed: self.deployed,
            failure: self.failure.clone(),
        }
    }

    fn from_record(record: VersionRecord) -> Self {
        Self {
            spec: Arc::from_record(record.spec),
            created_at: Millis(record.created_at),
            deployed: record.deployed,
            failure: record.failure,
        }
    }
}

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(crate) struct RunRecord {
    ended: u32,
    failures: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_before: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<OutcomeRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last: Option<EndedRecord>,
    // The following fields were added in schema 2.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<EndedRecord>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failed_on: Vec<String>,
    /// Added in log revision 6.
    #[serde(skip_serializing_if = "Option::is_none")]
    eviction: Option<EvictionRecord>,
    /// Added in log revision 7. Older leaders drop it, and it then follows from the run's tasks.
    #[serde(skip_serializing_if = "is_default")]
    joined: u32,
    /// Added in log revision 7: the tasks up to this number are in the totals, except `uncounted`.
    #[serde(skip_serializing_if = "Option::is_none")]
    counted: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    uncounted: Vec<u32>,
    /// Added in log revision 8.
    #[serde(skip_serializing_if = "is_default")]
    cancelled: bool,
    /// Added in log revision 8.
    #[serde(skip_serializing_if = "is_default")]
    cancelled_by: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct EvictionRecord {
    number: u32,
    reason: String,
    #[serde(default, skip_serializing_if = "is_default")]
    for_job: Option<JobId>,
    /// Older leaders ignore this field, which only changes how the eviction is described.
    #[serde(default, skip_serializing_if = "is_default")]
    for_role: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    by_agent: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OutcomeRecord {
    Succeeded,
    Failed,
    Cancelled,
}

impl Stored for Run {
    type Record = RunRecord;

    fn to_record(&self) -> RunRecord {
        let mut attempts = self.attempts.iter().map(Ended::to_record);
        RunRecord {
            ended: self.ended,
            failures: self.failures,
            not_before: self.not_before.map(|at| at.0),
            outcome: self.outcome.map(|outcome| match outcome {
                Outcome::Succeeded => OutcomeRecord::Succeeded,
                Outcome::Failed => OutcomeRecord::Failed,
                Outcome::Cancelled => OutcomeRecord::Cancelled,
            }),
            last: attempts.next_back(),
            earlier: attempts.collect(),
            failed_on: self.failed_on.clone(),
            joined: self.joined,
            cancelled: self.is_cancelled,
            cancelled_by: self.cancelled_by.clone(),
            counted: self.counted.as_ref().map(|it| it.up_to),
            uncounted: self.counted.clone().unwrap_or_default().except,
            eviction: self.eviction.as_ref().map(|eviction| EvictionRecord {
                number: eviction.number,
                reason: eviction.reason.clone(),
                for_job: eviction.for_job,
                for_role: eviction.for_role.clone(),
                by_agent: eviction.by_agent,
            }),
        }
    }

    fn withhold_timeline(record: &mut RunRecord) {
        let attempts = record.earlier.iter_mut().chain(&mut record.last);
        attempts.for_each(Ended::withhold_timeline);
    }

    fn from_record(record: RunRecord) -> Self {
        let attempts = record.earlier.into_iter().chain(record.last);
        Self {
            ended: record.ended,
            failures: record.failures,
            not_before: record.not_before.map(Millis),
            outcome: record.outcome.map(|outcome| match outcome {
                OutcomeRecord::Succeeded => Outcome::Succeeded,
                OutcomeRecord::Failed => Outcome::Failed,
                OutcomeRecord::Cancelled => Outcome::Cancelled,
            }),
            attempts: attempts.map(Ended::from_record).collect(),
            cancelled_by: record.cancelled_by,
            failed_on: record.failed_on,
            joined: record.joined,
            is_cancelled: record.cancelled,
            counted: record.counted.map(|up_to| Counted {
                up_to,
                except: record.uncounted,
            }),
            eviction: record.eviction.map(|eviction| Eviction {
                number: eviction.number,
                reason: eviction.reason,
                for_job: eviction.for_job,
                for_role: eviction.for_role,
                by_agent: eviction.by_agent,
            }),
            ..Self::default()
        }
    }
}
