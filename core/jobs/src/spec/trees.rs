//! The fields of a job that refer to the store: `workspace`, `results` and `inputs`.

use caprock_model::tree::TreeId;

use super::Spec;
use crate::ids::JobId;

/// The directory of a sandbox into which the results of jobs are unpacked.
pub const INPUTS_DIRECTORY: &str = "inputs";

/// Where the files of a definition are. It is part of the definition, so that newer inputs update a
/// service, and a rollback restores the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sources {
    /// The [owner](caprock_model::account::owner) of the workspace, the inputs and the results. A
    /// service keeps it when its own owner changes.
    pub owner: String,
    /// The job of each entry in `inputs`, with its name.
    pub inputs: Vec<(JobId, String)>,
}

impl Spec {
    /// Returns whether the agent has to exchange files with the store for each task.
    pub fn uses_store(&self) -> bool {
        self.workspace.is_some() || !self.results.is_empty() || !self.inputs.is_empty()
    }

    /// Returns the tree of the workspace, unless it is still a directory of the client.
    pub fn workspace_tree(&self) -> Option<TreeId> {
        self.workspace.as_ref()?.parse().ok()
    }

    /// Returns whether the results of each task are in a directory named after its index.
    pub fn has_task_directories(&self) -> bool {
        self.array.is_some() || self.count > 1
    }

    /// Returns the jobs whose results the tasks read.
    pub fn input_jobs(&self) -> impl Iterator<Item = JobId> {
        let inputs = self.sources.iter().flat_map(|it| &it.inputs);
        inputs.map(|(id, _)| *id)
    }
}
