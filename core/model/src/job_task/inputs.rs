//! What a task finds in `inputs`, and what decides whether its own results go there next.

use serde::{Deserialize, Serialize};

use crate::tree::TreeId;

/// The directory of a sandbox into which the results of jobs are unpacked.
pub const INPUTS_DIRECTORY: &str = "inputs";
/// The directory of a sandbox that has the target of each link `inputs/JOB/0`.
pub const INDEX_LINKS: &str = ".caprock-inputs";

/// The results that a task reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inputs {
    /// Each tree, after its path in the sandbox.
    pub trees: Vec<(String, TreeId)>,
    pub links: InputLinks,
}

/// The further paths of the directories in [`INPUTS_DIRECTORY`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputLinks {
    /// The directories with a single task's results, which are also their own subdirectory `0`.
    pub single_tasks: Vec<String>,
    /// Pairs of the name of a job and the directory that is named after its ID.
    pub aliases: Vec<(String, String)>,
}

/// What an agent knows about the results of an attempt, besides their bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// The number of entries other than directories.
    pub files: u64,
    pub has_succeeded: bool,
}
