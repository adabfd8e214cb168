//! The results of applying an entry, from which the leader builds events and replies.

use std::sync::Arc;

use caprock_model::{AgentId, ExecutorId, FrameworkId, Role, TaskId};
use caprock_proto::mesos::v1::TaskState;

use crate::{LogIndex, Operation, Task};

/// The outcome of one entry; the same on every member.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The entry was applied.
    Applied,
    /// The launch was carried out; a rejected group is [`Self::Rejected`].
    Launched {
        /// Tasks that were not launched.
        rejected: Vec<(TaskId, Rejection)>,
        /// The executors that the agent must start for these tasks.
        new_executors: Vec<ExecutorId>,
    },
    /// The operation has changed its agent's resources, and is pending.
    Converted(Arc<Operation>),
    /// The outcome of each step of an ACCEPT.
    Steps(Vec<Outcome>),
    /// The updates were recorded, except for the ignored ones.
    Recorded {
        ignored: Vec<(FrameworkId, TaskId, Rejection)>,
    },
    /// The agent is attached.
    Attached {
        /// Tasks that are no longer unreachable, in their current state.
        returned: Vec<Arc<Task>>,
        /// Reported tasks that were not adopted.
        skipped: Vec<(FrameworkId, TaskId, Rejection)>,
    },
    /// An agent became unreachable, or an agent or framework was removed. The affected tasks are
    /// listed in their new state, ordered by ID.
    Ended { tasks: Vec<Arc<Task>> },
    /// Nothing was changed.
    Rejected(Rejection),
    /// An entry with this idempotency key was applied before; nothing was changed now.
    Duplicate {
        /// The log index at which it was first applied.
        first: LogIndex,
        /// Why it was rejected, if it was.
        rejection: Option<Arc<str>>,
        /// The tasks of an otherwise applied launch that were rejected.
        rejected_tasks: Vec<(TaskId, Arc<str>)>,
    },
}

impl Outcome {
    /// Returns the reason if the whole entry was rejected.
    pub fn rejection(&self) -> Option<String> {
        match self {
            Self::Rejected(rejection) => Some(rejection.to_string()),
            Self::Duplicate { rejection, .. } => rejection.as_deref().map(str::to_owned),
            Self::Applied
            | Self::Launched { .. }
            | Self::Converted(_)
            | Self::Steps(_)
            | Self::Recorded { .. }
            | Self::Attached { .. }
            | Self::Ended { .. } => None,
        }
    }
}

impl From<Result<Outcome, Rejection>> for Outcome {
    fn from(result: Result<Outcome, Rejection>) -> Self {
        result.unwrap_or_else(Self::Rejected)
    }
}

/// The reason why a command, or part of it, was rejected.
///
/// The text is stored in the replicated state if the entry has an idempotency key. Rewording a
/// rejection of such an entry makes members of different versions diverge.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("The log belongs to cluster {0}")]
    ClusterExists(Arc<str>),
    #[error(
        "Mesos agents have already switched to this cluster; an import needs masters with empty \
         data directories"
    )]
    AlreadySwitched,
    #[error("No migration has begun: nothing was imported, and no Mesos agent has switched")]
    NoMigration,

    #[error("Agent {0} is unknown")]
    UnknownAgent(AgentId),
    #[error("Agent {0} is unreachable")]
    AgentUnreachable(AgentId),
    #[error("Agent {0} has been removed")]
    AgentRemoved(AgentId),
    #[error("Agent {0} has been marked gone")]
    AgentGone(AgentId),
    /// The agent ID or registration ID is already in use by the agent with this ID.
    #[error("Agent {0} has been admitted already")]
    AgentExists(AgentId),

    #[error("Agent {0} is not draining")]
    NotDraining(AgentId),
    #[error("Agent {0} is still draining")]
    StillDraining(AgentId),
    #[error("Agent {0} is not deactivated")]
    NotDeactivated(AgentId),
    /// The maintenance request is invalid. The text matches Mesos.
    #[error("{0}")]
    Maintenance(String),

    #[error("Framework {0} is unknown")]
    UnknownFramework(FrameworkId),
    #[error("Framework has been removed")]
    FrameworkRemoved(FrameworkId),
    #[error("Framework {0} has come back meanwhile")]
    FrameworkReturned(FrameworkId),
    #[error("Framework failed over")]
    FrameworkFailedOver(FrameworkId),
    #[error("{}", .0.text())]
    OutdatedSubscription(crate::Outdated),
    #[error("Framework {0} does not have the role '{1}'")]
    RoleNotHeld(FrameworkId, String),

    #[error("Task {0} is unknown")]
    UnknownTask(TaskId),
    #[error("Task has duplicate ID: {0}")]
    DuplicateTask(TaskId),
    #[error("Task reuses the ID of an unreachable task: {0}")]
    UnreachableTask(TaskId),
    #[error("Task {0} runs on agent {1}")]
    OtherAgent(TaskId, AgentId),
    #[error("Task {0} is already terminal ({name})", name = .1.as_str_name())]
    TaskEnded(TaskId, TaskState),
    #[error("The acknowledged update is not the last one of task {0}, or does not end it")]
    NotTheLastUpdate(TaskId),
    /// The resources are formatted as text. `required` includes those of a new executor.
    #[error(
        "Total resources {required} required by task and its executor is more than \
             available {available}"
    )]
    NotEnoughResources { required: String, available: String },
    #[error(
        "Total resources {required} required by task group and its executor are more than \
             available {available}"
    )]
    NotEnoughForGroup { required: String, available: String },

    /// The resources are formatted as text.
    #[error("{available} does not contain {required}")]
    NotConvertible { required: String, available: String },
    #[error("{0}")]
    InvalidOperation(String),
    #[error("The operation is unknown")]
    UnknownOperation,

    #[error("Executor {0} is unknown")]
    UnknownExecutor(ExecutorId),
    #[error(
        "ExecutorInfo is not compatible with existing ExecutorInfo with same ExecutorID \
             {0}."
    )]
    ExecutorMismatch(ExecutorId),

    #[error("Cannot set quota for role '{0}' which already has quota")]
    QuotaExists(Role),
    #[error("Role '{0}' has no quota set")]
    NoQuota(Role),
    #[error("total quota guarantees '{guarantees}' exceed cluster capacity '{capacity}'")]
    QuotaExceedsCapacity {
        guarantees: String,
        capacity: String,
    },
    #[error(
        "Role '{role}' is already consuming '{consumed}'; this is more than the requested \
             limits '{limits}'"
    )]
    QuotaBelowUse {
        role: Role,
        consumed: String,
        limits: String,
    },

    #[error("The authorities have been changed meanwhile")]
    AuthoritiesChanged,
    #[error("The join token is unknown or has been revoked")]
    UnknownToken,
    #[error("The join token has expired")]
    TokenEnded,
    #[error("The join token has been used as often as it may be")]
    TokenUsed,
    /// The join token is only valid for the given role.
    #[error("The join token is one for the role {0}")]
    TokenOfOtherRole(&'static str),
    /// The identity with this role and ID is already in use.
    #[error("The identity {0}/{1} has a certificate already, of another key")]
    IdentityTaken(&'static str, String),
    #[error("The certificates of {0}/{1} are revoked: it joins with a new token")]
    IdentityRevoked(&'static str, String),
    #[error("This login has ended with a logout or a revocation: log in again")]
    LoginEnded,
    #[error("No certificate fits")]
    UnknownCertificate,

    #[error("Secret '{0}' is unknown")]
    UnknownSecret(String),

    #[error("The settings have changed meanwhile: try again")]
    SettingsChanged,

    /// A change of a team conflicts with the teams or their objects.
    #[error("{0}")]
    Team(String),
    /// An opening is invalid, or does not exist.
    #[error("{0}")]
    Opening(String),
    /// A user cannot be revoked or restored.
    #[error("{0}")]
    User(String),

    /// The log refused the entry. Unlike other refusals by the log, this one is permanent.
    #[error(
        "The change has {size} bytes, more than the limit of {limit} for one log entry: split it \
         into smaller calls"
    )]
    TooLarge { size: usize, limit: usize },

    /// The rejection of an earlier entry with the same idempotency key.
    #[error("{0}")]
    Before(String),

    /// A field that the proposer should have set and validated is missing or invalid.
    #[error("{0}")]
    Malformed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_texts_match_mesos_where_possible() {
        let duplicate = Rejection::DuplicateTask(TaskId::from("t"));
        assert_eq!(duplicate.to_string(), "Task has duplicate ID: t");
        let removed = Rejection::FrameworkRemoved(FrameworkId::from("f"));
        assert_eq!(removed.to_string(), "Framework has been removed");
        let not_enough = Rejection::NotEnoughForGroup {
            required: "cpus:2".to_owned(),
            available: "cpus:1".to_owned(),
        };
        assert_eq!(
            not_enough.to_string(),
            "Total resources cpus:2 required by task group and its executor are more than \
             available cpus:1"
        );
        let ended = Rejection::TaskEnded(TaskId::from("t"), TaskState::TaskLost);
        assert_eq!(ended.to_string(), "Task t is already terminal (TASK_LOST)");
    }
}
