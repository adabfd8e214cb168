//! What the operator profile writes to the history.

use serde::{Deserialize, Serialize};

use crate::history::{History, What};

/// Something that the cluster has to keep once it has acknowledged it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Item {
    Secret(String),
    Job(String),
    /// The volume of the service with this name.
    Volume(String),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A command has ended. It has no status if it was killed.
    Command {
        line: String,
        status: Option<i32>,
        errors: String,
    },
    /// A procedure is complete, and the cluster was audited after it.
    Performed {
        name: String,
    },
    Mistake {
        name: String,
    },
    /// A procedure could not be completed, which ends the run.
    Stuck {
        error: String,
    },
    /// From now on a majority of the masters is meant to run.
    Available,
    Unavailable,
    /// A member has exited, although the operator has neither stopped nor removed it.
    MasterExited {
        name: String,
        detail: String,
    },
    /// A change that was requested at `began` has been acknowledged.
    Acknowledged {
        item: Item,
        began: u64,
    },
    /// An item is no longer needed, and may disappear.
    Released {
        item: Item,
    },
    /// The operator has confirmed a recovery or restore that loses the changes after `since`.
    Forfeited {
        since: u64,
    },
    /// The cluster has listed its items, in answer to requests from `began` on.
    Listed {
        items: Vec<Item>,
        began: u64,
    },
    /// A task has received secrets.
    Read {
        expected: String,
        found: String,
    },
    /// The operator has agreed that the task of this job is killed once, and started once more.
    Agreed {
        name: String,
    },
    /// A task has started. That of a service reports what it has found in its volume.
    Started {
        name: String,
        id: u64,
        data: Option<String>,
    },
    /// A replica of the store has started on a volume that the release `found` has used last, or
    /// on an empty one if that is 0.
    Converted {
        index: u64,
        release: u64,
        found: u64,
    },
    /// The task of a service has exited.
    Exited {
        name: String,
    },
}

/// Writes events to the history. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Journal(pub History);

impl Journal {
    pub fn note(&self, event: Event) {
        self.0.note("operator", What::Operator { event });
    }
}
