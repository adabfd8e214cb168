//! The stored format of a timeline, which is part of the records of a job and its runs.

use caprock_model::Millis;
use caprock_model::exit::{Consumption, ExitReport};
use caprock_proto::mesos::v1::TaskState;
use serde::{Deserialize, Serialize};

use super::{Stored, is_default};
use crate::ids::JobId;
use crate::timeline::{Agent, Cause, EndReason, Ended, Redeployment, Timeline};

#[derive(Debug, Serialize, Deserialize, PartialEq)]
pub struct EndedRecord {
    task: String,
    agent: AgentRecord,
    #[serde(default, skip_serializing_if = "is_default")]
    started_at: Option<i64>,
    ended_at: i64,
    state: String,
    #[serde(default, skip_serializing_if = "is_default")]
    message: String,
    #[serde(default, skip_serializing_if = "is_default")]
    has_sidecars: bool,
    // The following fields were added in log revision 7.
    #[serde(default, skip_serializing_if = "is_default")]
    exit_code: Option<u8>,
    #[serde(default, skip_serializing_if = "is_default")]
    signal: Option<u8>,
    #[serde(default, skip_serializing_if = "is_default")]
    cpu_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    peak_mem_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    mem_mb_ms: Option<u64>,
    // The following fields were added in log revision 8.
    #[serde(default, skip_serializing_if = "is_default")]
    version: u32,
    /// It is absent if it follows from the state and the exit.
    #[serde(default, skip_serializing_if = "is_default")]
    cause: Option<CauseRecord>,
}

#[derive(Debug, Serialize, Deserialize, PartialEq)]
struct AgentRecord {
    id: String,
    address: String,
}

/// The names of the reasons are those of the API, which never change.
#[derive(Debug, Serialize, Deserialize, Default, PartialEq)]
#[serde(default)]
pub struct CauseRecord {
    reason: EndReason,
    #[serde(skip_serializing_if = "is_default")]
    by: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    for_job: Option<JobId>,
    #[serde(skip_serializing_if = "is_default")]
    for_role: Option<String>,
    /// It was added in log revision 9.
    #[serde(skip_serializing_if = "is_default")]
    sidecar: Option<String>,
}

impl Stored for Cause {
    type Record = CauseRecord;

    fn to_record(&self) -> CauseRecord {
        CauseRecord {
            reason: self.reason,
            by: self.by.clone(),
            for_job: self.for_job,
            for_role: self.for_role.clone(),
            sidecar: self.sidecar.clone(),
        }
    }

    fn from_record(record: CauseRecord) -> Self {
        Self {
            reason: record.reason,
            by: record.by,
            for_job: record.for_job,
            for_role: record.for_role,
            sidecar: record.sidecar,
        }
    }
}

impl Stored for Ended {
    type Record = EndedRecord;

    fn to_record(&self) -> EndedRecord {
        let Agent { id, address } = self.agent.clone();
        let implied = Cause::from(EndReason::implied(self.state, &self.exit));
        EndedRecord {
            task: self.task.clone(),
            agent: AgentRecord { id, address },
            started_at: self.started_at.map(|at| at.0),
            ended_at: self.ended_at.0,
            state: self.state.as_str_name().to_owned(),
            message: self.message.clone(),
            has_sidecars: self.has_sidecars,
            exit_code: self.exit.code,
            signal: self.exit.signal,
            cpu_ms: self.exit.used.cpu_ms,
            peak_mem_bytes: self.exit.used.peak_mem_bytes,
            mem_mb_ms: self.exit.used.mem_mb_ms,
            version: self.version,
            cause: (self.cause != implied).then(|| self.cause.to_record()),
        }
    }

    fn from_record(record: EndedRecord) -> Self {
        let AgentRecord { id, address } = record.agent;
        let state = TaskState::from_str_name(&record.state).unwrap_or(TaskState::TaskUnknown);
        let exit = ExitReport {
            code: record.exit_code,
            signal: record.signal,
            prologue_failed: None,
            machine_crashed: false,
            used: Consumption {
                cpu_ms: record.cpu_ms,
                peak_mem_bytes: record.peak_mem_bytes,
                mem_mb_ms: record.mem_mb_ms,
                ..Consumption::default()
            },
        };
        let implied = || EndReason::implied(state, &exit).into();
        Self {
            task: record.task,
            agent: Agent { id, address },
            version: record.version,
            started_at: record.started_at.map(Millis),
            ended_at: Millis(record.ended_at),
            state,
            cause: record.cause.map_or_else(implied, Cause::from_record),
            message: record.message,
            exit,
            has_sidecars: record.has_sidecars,
        }
    }
}

#[derive(Debug, Serialize, Deserialize, Default, PartialEq)]
#[serde(default)]
pub struct TimelineRecord {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed: Vec<EndedRecord>,
    #[serde(skip_serializing_if = "is_default")]
    cancelled_by: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    scaled_by: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    redeployment: Option<RedeploymentRecord>,
}

#[derive(Debug, Serialize, Deserialize, PartialEq)]
struct RedeploymentRecord {
    version: u32,
    versions: u32,
    cause: CauseRecord,
}

impl Stored for Timeline {
    type Record = TimelineRecord;

    fn to_record(&self) -> TimelineRecord {
        TimelineRecord {
            removed: self.removed.iter().map(Ended::to_record).collect(),
            cancelled_by: self.cancelled_by.clone(),
            scaled_by: self.scaled_by.clone(),
            redeployment: self.redeployment.as_ref().map(|it| RedeploymentRecord {
                version: it.versions.0,
                versions: it.versions.1,
                cause: it.cause.to_record(),
            }),
        }
    }

    fn from_record(record: TimelineRecord) -> Self {
        Self {
            removed: record.removed.into_iter().map(Ended::from_record).collect(),
            cancelled_by: record.cancelled_by,
            scaled_by: record.scaled_by,
            redeployment: record.redeployment.map(|it| Redeployment {
                versions: (it.version, it.versions),
                cause: Cause::from_record(it.cause),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_failed_sidecar_is_stored() {
        let stored = br#"{"removed": [{"task": "web.1.0.1", "agent": {"id": "a", "address": "b"},
            "ended_at": 1, "state": "TASK_FAILED",
            "cause": {"reason": "sidecar", "sidecar": "proxy"}}]}"#;
        let timeline = Timeline::decode(stored).unwrap();
        let text = String::from_utf8(timeline.encode()).unwrap();
        let cause = r#"{"reason":"sidecar","sidecar":"proxy"}"#;
        assert!(text.contains(cause), "{text}");
    }
}
