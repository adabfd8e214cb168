//! The stored results of a job, as `GET /jobs/JOB` shows them.

use caprock_model::Millis;
use caprock_model::tree::TreeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::Index;

/// What the attempts at one index have stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredResult {
    pub index: Index,
    /// The team or the user whose share of the store it uses.
    pub owner: String,
    /// The paths in `results`, from the last attempt that has left any of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<StoredTree>,
    /// The end of the logs of the last attempt that was stored.
    pub logs: StoredTree,
    pub saved_at: Millis,
    /// When it is deleted. It is absent while an unfinished job needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Millis>,
}

/// A directory in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ResultTree")]
pub struct StoredTree {
    pub id: TreeId,
    /// Its size in bytes, as a tar archive.
    pub size: u64,
    /// The ID of the task that has stored it.
    pub task: String,
    /// Whether no master has its contents. Backups do not contain results.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
}
