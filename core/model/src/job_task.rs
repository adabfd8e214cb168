//! The contract of a job's task between the job runner, the masters and the agents.
//!
//! The runner launches Mesos tasks, so its facts travel in the fields that `TaskInfo` offers. Only
//! this module knows their spelling. Logs, checkpoints and older releases depend on it, so it must
//! not change.
//!
//! | Type | Travels in |
//! |---|---|
//! | [`JobTaskId`] | the task ID |
//! | [`JobVolumeId`] | the persistence ID of a volume |
//! | [`JobTask`], [`StartOrder`] | the labels of the task and of its executor |
//! | [`list`] | a label of the task, and of the status with which an agent returns it |
//! | [`Signals`] | environment variables |
//! | [`PseudoSecret`], [`Setting`], [`Transfers`] | references to secrets that cannot exist |
//! | [`is_free_of_secrets`] | the form of a file's contents |
//! | [`Saving`] | the message of a status update |
//! | [`slurm`] | files whose contents are a placeholder |
//!
//! [`crate::exit`] is the other direction: what an agent reports when the task has exited.

mod ids;
mod inputs;
mod labels;
pub mod list;
mod pseudo_secrets;
mod signals;
pub mod slurm;
mod transfers;

pub use ids::{JobTaskId, JobVolumeId};
pub use inputs::{INDEX_LINKS, INPUTS_DIRECTORY, InputLinks, Inputs, Tally};
pub use labels::{JobTask, StartOrder, is_confidential_label, stop_delay};
pub use pseudo_secrets::{PseudoSecret, Setting, is_free_of_secrets};
pub use signals::Signals;
pub use transfers::{Saving, Transfers, Unsaved};

#[cfg(test)]
mod tests;
