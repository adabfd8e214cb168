//! The list of what waits for an operator after a restore, and the request that resolves it.

pub use caprock_registry::quarantine::Restart;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::JobId;
use crate::record::quarantine::Subject;

/// The kinds of items, in the order of the list.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "HeldKind")]
pub enum Kind {
    /// An agent that has not reported its tasks and volumes.
    Agent,
    /// A batch job of the snapshot.
    Job,
    /// A run that a schedule has missed.
    Schedule,
    /// A job, or a version of a service, that is known only from its tasks.
    Tasks,
    /// A framework whose scheduler has not subscribed again.
    Framework,
    /// A requested kill of a framework's task.
    Kill,
    Drain,
    /// A machine that was down for maintenance.
    Machine,
    /// A requested deletion of a persistent volume.
    Volume,
    /// The command that copies backups.
    Setting,
}

impl Kind {
    /// Returns the action that is quarantined.
    pub fn action(self) -> &'static str {
        match self {
            Self::Agent => "stop waiting",
            Self::Job | Self::Schedule | Self::Setting => "run",
            Self::Tasks | Self::Kill => "kill",
            Self::Framework => "tear down",
            Self::Drain => "drain",
            Self::Machine => "take down",
            Self::Volume => "destroy",
        }
    }

    /// Returns what happens instead if the action is discarded.
    pub fn action_if_discarded(self) -> &'static str {
        match self {
            Self::Agent => "stop waiting",
            Self::Job => "cancel",
            Self::Schedule => "skip",
            Self::Tasks | Self::Kill | Self::Framework => "leave running",
            Self::Drain => "reactivate",
            Self::Machine => "leave up",
            Self::Volume => "keep",
            Self::Setting => "unset",
        }
    }

    pub fn subject(self) -> Option<Subject> {
        match self {
            Self::Job => Some(Subject::Job),
            Self::Schedule => Some(Subject::Schedule),
            Self::Tasks => Some(Subject::Tasks),
            _ => None,
        }
    }
}

/// One action that waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HeldItem")]
pub struct Item {
    /// The ID by which it is resolved, such as `job/12`.
    pub item: String,
    pub kind: Kind,
    /// The name of the job, framework, task, agent or volume.
    pub name: String,
    /// What resolving the item does, such as `run` or `kill`.
    pub action: String,
    /// What discarding the item does.
    pub alternative: String,
    /// Why it is held.
    pub detail: String,
}

impl Item {
    pub fn new(kind: Kind, item: String, name: &str, detail: String) -> Self {
        Self {
            item,
            kind,
            name: name.to_owned(),
            action: kind.action().to_owned(),
            alternative: kind.action_if_discarded().to_owned(),
            detail,
        }
    }

    /// Returns the job, if the job runner resolves this item.
    pub fn job(&self) -> Option<JobId> {
        self.kind.subject()?;
        self.item.split_once('/')?.1.parse().ok()
    }
}

/// The response of `GET /restore` and of `POST /restore`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RestoreStatus")]
pub struct Status {
    /// The items that wait for an operator.
    #[serde(rename = "held")]
    pub quarantined: Vec<Item>,
    /// The items that the request has resolved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resolved: Vec<Item>,
    /// What to do before resolving an item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The body of `POST /restore`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RestoreResolution")]
pub struct Resolution {
    /// The items to resolve. Those that are not held are ignored, so the request can be repeated.
    pub items: Vec<String>,
    /// Whether their actions are dropped instead of carried out.
    #[serde(default)]
    pub discard: bool,
    /// Whether the items, which have to be batch jobs, are recorded as succeeded instead of run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub done: bool,
}
