//! The records of stored trees and results. Only the job runner writes them. The store of each
//! master keeps the chunks of exactly the trees that have a record.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::tree::TreeId;
use caprock_registry::Registry;
use serde::{Deserialize, Serialize};

use super::{JobRecord, PhaseRecord, Stored, VersionRecord, is_default};
use crate::spec::Spec;

pub const TREE_PREFIX: &str = "tree/";

/// A tree that an owner has: a workspace, or the files or the logs of any number of tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeRecord {
    pub owner: String,
    pub id: TreeId,
    /// The length of its tar stream in bytes.
    pub size: u64,
    /// When it was last uploaded, unless a job has used it since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uploaded_at: Option<i64>,
    /// When the last job stopped needing it as its workspace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub released_at: Option<i64>,
    /// Whether an update has released it last, and not the end of a job. It then gives way when its
    /// owner needs the space.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_replaced: bool,
    /// Whether no master has its chunks, which happens after a restore.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost: bool,
}

impl TreeRecord {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::json!(self).to_string().into_bytes()
    }
}

/// What the attempts at one index of a job have left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultRecord {
    pub owner: String,
    /// The number of the last attempt that has stored anything.
    pub attempt: u32,
    pub saved_at: i64,
    /// The logs of that attempt.
    pub logs: TreeId,
    /// The last `results` that an attempt has left, with the number of that attempt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: Option<(TreeId, u32)>,
    /// The number of entries in `files` other than directories. Added in log revision 13.
    #[serde(default, skip_serializing_if = "is_default")]
    pub file_count: Option<u64>,
    /// What the next attempt gets instead of `files`, with its number of files. Added in log
    /// revision 13.
    #[serde(default, skip_serializing_if = "is_default")]
    pub checkpoint: Option<(TreeId, u64)>,
}

impl ResultRecord {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::json!(self).to_string().into_bytes()
    }

    /// Returns the files, unless they are only the checkpoint of an earlier attempt.
    pub fn final_files(&self) -> Option<TreeId> {
        let (id, attempt) = self.files?;
        (attempt == self.attempt).then_some(id)
    }

    /// Returns the trees that it refers to.
    pub fn trees(&self) -> impl Iterator<Item = TreeId> + use<> {
        let files = self.files.map(|(id, _)| id);
        let checkpoint = self.checkpoint.map(|(id, _)| id);
        files.into_iter().chain(checkpoint).chain([self.logs])
    }
}

/// Returns the key of a tree's record.
pub fn key(owner: &str, id: TreeId) -> String {
    format!("{TREE_PREFIX}{id}/{owner}")
}

/// Returns the trees of all owners.
///
/// # Errors
/// An item is an error if its record is corrupt. It is then unknown which chunks are in use.
pub fn all(registry: &Registry) -> impl Iterator<Item = serde_json::Result<TreeRecord>> {
    let records = registry.job_records_under(TREE_PREFIX);
    records.map(|(_, value)| serde_json::from_slice(value))
}

/// Returns a tree of an owner. The leader reports a record that is corrupt.
pub fn one(registry: &Registry, owner: &str, id: TreeId) -> Option<TreeRecord> {
    serde_json::from_slice(registry.job_record(&key(owner, id))?).ok()
}

/// Returns the workspaces from which unfinished jobs can start tasks, also after a rollback.
pub fn workspaces_of_unfinished_jobs(registry: &Registry) -> Vec<TreeRecord> {
    let mut workspaces = BTreeSet::new();
    if registry.job_records_under(TREE_PREFIX).next().is_none() {
        return Vec::new();
    }
    for (_, value) in registry.job_records_under("job/") {
        use PhaseRecord::{Active, Blocked, Cancelling};
        let job = serde_json::from_slice::<JobRecord>(value).ok();
        let Some(job) = job.filter(|it| matches!(it.phase, Blocked | Active | Cancelling)) else {
            continue;
        };
        let prefix = format!("version/{}/", job.id);
        let versions = registry.job_records_under(&prefix);
        let versions = versions.filter_map(|(_, it)| serde_json::from_slice(it).ok());
        let versions = versions.map(|it: VersionRecord| it.spec);
        let others = job.former.map(|it| it.spec).into_iter().chain(job.pending);
        for record in [job.spec].into_iter().chain(others).chain(versions) {
            let spec = Arc::<Spec>::from_record(record);
            let owner = spec.sources.as_ref().map(|it| it.owner.clone());
            workspaces.extend(owner.zip(spec.workspace_tree()));
        }
    }
    let found = workspaces.iter();
    (found.filter_map(|(owner, id)| one(registry, owner, *id))).collect()
}
