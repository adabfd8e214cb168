//! What fills the store, as `GET /job-storage` shows it.

use caprock_model::Millis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::JobId;

/// The contents of the store, as far as the caller may see them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Storage {
    /// What all owners occupy.
    pub used_bytes: u64,
    /// What one owner may fill, which is the setting `max-store-size`.
    pub limit_bytes: u64,
    /// The owners, beginning with the largest.
    pub owners: Vec<OwnerStorage>,
    /// The jobs that have files, beginning with the largest.
    pub jobs: Vec<JobStorage>,
    /// The number of smaller jobs that `limit` has left out.
    pub omitted_jobs: usize,
}

/// What one team or user has in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnerStorage {
    /// A user of the default team, or `team:NAME`.
    pub owner: String,
    /// What counts towards its share. Equal content counts once.
    pub used_bytes: u64,
    /// The size of the workspaces that belong to no job, such as those of refused submissions.
    pub unused_bytes: u64,
}

/// What one job keeps in the store. Content that jobs or versions share counts for each of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobStorage {
    pub id: JobId,
    pub name: String,
    /// It is absent for the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The team or the user whose share of the store it uses.
    pub owner: String,
    pub workspace_bytes: u64,
    /// The workspaces that a service keeps only for a rollback on request.
    pub old_versions_bytes: u64,
    /// The results of all tasks, with the ends of their logs.
    pub results_bytes: u64,
    /// When its files are deleted. It is absent while an unfinished job needs them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Millis>,
}

impl JobStorage {
    /// Returns the size of all its files.
    pub fn bytes(&self) -> u64 {
        self.workspace_bytes + self.old_versions_bytes + self.results_bytes
    }
}
