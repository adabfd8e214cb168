//! The fields of a job that refer to the store: `workspace`, `results` and `inputs`.

pub use caprock_model::job_task::INPUTS_DIRECTORY;
use caprock_model::tree::TreeId;

use super::Spec;
use crate::ids::JobId;

/// Where the files of a definition are. It is part of the definition, so that newer inputs update a
/// service, and a rollback restores the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sources {
    /// The [owner](caprock_model::account::owner) of the workspace, the inputs and the results. A
    /// service keeps it when its own owner changes.
    pub owner: String,
    /// The job of each entry in `inputs`. In a schedule, it can be another schedule.
    pub inputs: Vec<JobId>,
}

impl Spec {
    /// Returns whether the agent has to exchange files with the store for each task.
    pub fn uses_store(&self) -> bool {
        self.workspace.is_some() || !self.results.is_empty() || !self.inputs.is_empty()
    }

    /// Returns the tree of the workspace, unless it is still a directory of the client.
    pub fn workspace_tree(&self) -> Option<TreeId> {
        self.workspace_name().map(|name| name.tree)
    }

    /// Returns whether the results of each task are in a directory named after its index.
    pub fn has_task_directories(&self) -> bool {
        self.is_array() || self.count > 1
    }

    /// Returns the jobs whose results the tasks read.
    pub fn input_jobs(&self) -> impl Iterator<Item = JobId> {
        self.sources.iter().flat_map(|it| &it.inputs).copied()
    }

    /// Returns the directory in [`INPUTS_DIRECTORY`] of each input: its name or its ID as it is
    /// written, without a team.
    pub fn input_directories(&self) -> impl Iterator<Item = &str> {
        let names = self.inputs.iter().map(|name| name.trim());
        names.map(|name| name.split_once('@').map_or(name, |it| it.0))
    }

    /// Returns the paths of the results without `.` and without redundant slashes.
    pub fn result_paths(&self) -> impl Iterator<Item = String> {
        self.results.iter().map(|path| {
            let parts = path.split('/').filter(|it| !matches!(*it, "" | "."));
            Vec::from_iter(parts).join("/")
        })
    }

    /// Returns whether the same `inputs` mean other jobs in another definition.
    pub fn reads_other_jobs_than(&self, other: &Self) -> bool {
        let both = self.sources.as_ref().zip(other.sources.as_ref());
        both.is_some_and(|(own, other)| own.inputs != other.inputs)
    }
}
