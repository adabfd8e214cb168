//! Keeps a service with `every_agent` from counting as deployed on no agent at all.

use crate::cluster::Hosts;
use crate::constraint::Constraints;
use crate::job::Job;
use crate::spec::Spec;

impl Spec {
    pub(in crate::jobs) fn lack_of_agents(&self) -> String {
        match self.constraints.is_empty() {
            true => "there is no active agent".to_owned(),
            false => format!("no agent matches '{}'", self.constraints.join("' and '")),
        }
    }
}

impl Job {
    /// Returns whether a service with `every_agent` has agents, and new constraints match none.
    pub(in crate::jobs) fn would_lose_all_agents(&self, new: &Spec, hosts: &Hosts) -> bool {
        let has_agents = self.spec.every_agent && self.used_runs().next().is_some();
        has_agents && hosts.are_known && new.constraints != self.proven().0.constraints && {
            let constraints = Constraints::of(&new.constraints);
            !hosts.iter().any(|it| constraints.matches(&it.stock.info))
        }
    }

    /// Returns whether a version with `every_agent` has yet to find an agent that proves it.
    pub(super) fn lacks_agents(&self) -> bool {
        self.spec.every_agent && self.used_runs().next().is_none() && !self.is_deployed()
    }
}
