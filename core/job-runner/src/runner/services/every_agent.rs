//! Keeps a service with `every_agent` from counting as deployed on no agent at all.

use caprock_jobs::spec::Spec;

use crate::job::Job;

pub(crate) fn lack_of_agents(spec: &Spec) -> String {
    match spec.constraints.is_empty() {
        true => "there is no active agent".to_owned(),
        false => format!("no agent matches '{}'", spec.constraints.join("' and '")),
    }
}

impl Job {
    /// Returns whether a version with `every_agent` has yet to find an agent that proves it.
    pub(super) fn lacks_agents(&self) -> bool {
        self.spec.every_agent && self.used_runs().next().is_none() && !self.is_deployed()
    }
}
