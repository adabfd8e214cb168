//! What the runner can do at present: whether it runs jobs, and at which log revision.

use std::collections::BTreeMap;

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_registry::REVISION;

use super::Refusal;

#[derive(Clone, Debug, Default)]
pub(crate) struct Mode {
    /// Why the runner cannot launch tasks; empty if it can.
    pub trouble: String,
    /// The highest log revision that all masters support; `None` if there is no limit.
    pub common_revision: Option<u32>,
    /// Whether this is a copy for readers, which knows nothing of the agents' resources.
    pub is_copy: bool,
    /// Set if jobs are only listed and cancelled. It has the jobs whose records cannot be read,
    /// each with the keys of those records.
    disabled: Option<BTreeMap<JobId, Vec<Key>>>,
}

impl Mode {
    pub fn disable(&mut self, corrupt: BTreeMap<JobId, Vec<Key>>, reason: String) {
        (self.disabled, self.trouble) = (Some(corrupt), reason);
    }

    /// Returns whether jobs are run, and not only listed and cancelled.
    pub fn is_enabled(&self) -> bool {
        self.disabled.is_none()
    }

    pub fn require_enabled(&self) -> Result<(), Refusal> {
        match self.disabled {
            Some(_) => Err(Refusal::Conflict(self.trouble.clone())),
            None => Ok(()),
        }
    }

    pub fn is_corrupt(&self, id: JobId) -> bool {
        self.disabled.iter().any(|all| all.contains_key(&id))
    }

    /// Forgets the unreadable records of a job, and returns their keys.
    pub fn take_corrupt(&mut self, id: JobId) -> Vec<Key> {
        let corrupt = self.disabled.as_mut().and_then(|all| all.remove(&id));
        corrupt.unwrap_or_default()
    }

    /// Returns the newest log revision that all masters have.
    pub fn revision(&self) -> u32 {
        self.common_revision.unwrap_or(REVISION)
    }

    /// Refuses a feature that needs a newer log revision than the cluster has.
    pub fn require_revision(&self, revision: u32, feature: &str) -> Result<(), Refusal> {
        match revision <= self.revision() {
            true => Ok(()),
            false => Err(Refusal::Conflict(format!(
                "a master runs, or is pinned to, an older release that does not support \
                 {feature}: finish the upgrade first; see `caprock quorum status`"
            ))),
        }
    }
}
