//! Tells users which services keep resources that no task uses.

use std::collections::BTreeMap;

use caprock_jobs::JobId;
use caprock_leader_api::Kept;
use caprock_model::{Quantities, Role};

use crate::cluster::Host;
use crate::job::Job;
use crate::runner::Jobs;
use crate::runner::queue::need::Need;

/// The kept amounts, by service.
pub(crate) type Holders = BTreeMap<JobId, Quantities>;

impl Jobs {
    /// Adds up a part of each place, except that of the run which asks.
    fn holders(&self, need: &Need<'_>, part: impl Fn(&str, &Kept) -> Quantities) -> Holders {
        let mut holders = Holders::new();
        for (agent, kept) in &self.hosts.supply.kept {
            for kept in kept {
                let amounts = part(agent.as_str(), kept);
                if kept.instance != (need.job.id.0, need.index.0) && !amounts.is_empty() {
                    *holders.entry(JobId(kept.instance.0)).or_default() += &amounts;
                }
            }
        }
        holders
    }

    /// Returns the services that keep a part of the quota of a run's role.
    pub(crate) fn holders_of_quota(&self, need: &Need<'_>) -> Holders {
        let shares_quota = |role: &Role| role.top_level() == need.role.top_level();
        self.holders(need, |_, kept| charged(kept, shares_quota))
    }

    /// Returns the services that keep resources on the agents that suit a run, if it `lacks` them.
    pub(crate) fn holders_of_room(
        &self,
        need: &Need<'_>,
        lacks: impl Fn(Host<'_>, &Kept) -> bool,
    ) -> Holders {
        self.holders(need, |agent, kept| match self.hosts.get(agent) {
            Some(host) if host.accepts_tasks() && need.suits(host) && lacks(host, kept) => {
                kept.taken.counts()
            }
            _ => Quantities::new(),
        })
    }

    /// Describes what the instances of a service keep beyond their tasks.
    pub(crate) fn note_on_kept_room(&self, job: &Job) -> Option<String> {
        let all = self.hosts.supply.kept.values().flatten();
        let own = all.filter(|it| it.instance.0 == job.id.0);
        let amounts = own.fold(Quantities::new(), |sum, it| sum + &charged(it, |_| true));
        (!amounts.is_empty()).then(|| {
            format!(
                "the service keeps {amounts} for instances that are down or being replaced; \
                 scaling it down or cancelling it frees that"
            )
        })
    }
}

fn charged(kept: &Kept, counts: impl Fn(&Role) -> bool) -> Quantities {
    let parts = kept.charged.iter().filter(|(role, _)| counts(role));
    parts.fold(Quantities::new(), |sum, (_, amounts)| sum + amounts)
}
