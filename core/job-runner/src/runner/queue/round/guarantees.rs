//! Keeps the guarantees of frameworks on agents that they can be offered.
//!
//! The allocator keeps a guarantee as amounts anywhere in the cluster. That is of no use to a
//! framework if they are on agents with GPUs, or on agents that its constraints exclude.

use caprock_leader_api::Reach;
use caprock_model::{Resources, Role};

use super::Round;
use super::amounts::Amounts;
use super::backfill::charged;
use super::search::Search;
use crate::cluster::Host;
use crate::runner::Obstacle;

/// The unmet guarantee of a role whose frameworks cannot be offered every agent.
pub(super) struct Owed<'a> {
    pub role: Role,
    frameworks: Vec<&'a Reach>,
    pub missing: Amounts,
    /// What is free beyond that on the agents that they can be offered.
    pub margin: Amounts,
}

impl Owed<'_> {
    pub fn includes(&self, host: Host<'_>) -> bool {
        let mut frameworks = self.frameworks.iter();
        frameworks.any(|it| it.includes(&self.role, host.stock))
    }
}

impl<'a> Round<'a> {
    /// Finds the guarantees that need particular agents.
    pub(super) fn find_owed(&self) -> Vec<Owed<'a>> {
        let (hosts, mut all) = (&self.jobs.hosts, Vec::new());
        let has_gpus = !hosts.supply.total.get("gpus").is_zero();
        for (role, _) in self
            .accounts
            .guaranteed()
            .filter(|(_, is_wanted)| *is_wanted)
        {
            let frameworks = hosts.supply.frameworks.values();
            // What is only offered to the role still has to be kept, or a job would take the offer.
            let offered = hosts
                .supply
                .roles
                .get(role)
                .and_then(|it| it.offered.as_ref());
            let used = Amounts::of(&self.accounts.consumed(role))
                - offered.map(Amounts::of).unwrap_or_default();
            let missing = (self.guarantee_of(role) - used).positive();
            let mut owed = Owed {
                role: role.clone(),
                frameworks: frameworks.filter(|it| it.roles.contains(role)).collect(),
                missing,
                margin: -missing,
            };
            let gets_all = |it: &&Reach| {
                (it.gets_gpu_agents || !has_gpus) && it.region.is_none() && it.constraints.is_none()
            };
            if missing.is_zero() || owed.frameworks.iter().any(gets_all) {
                continue;
            }
            let mut is_restricted = false;
            for host in hosts.iter().filter(|host| host.is_usable()) {
                if !owed.includes(host) {
                    is_restricted = true;
                    continue;
                }
                owed.margin += charged(&host.stock.vacancy.unused);
                let offers = host.stock.offers.iter();
                for offer in
                    offers.filter(|it| it.role == *role || self.guarantee_of(&it.role).is_zero())
                {
                    owed.margin += charged(&offer.resources);
                }
            }
            all.extend(is_restricted.then_some(owed));
        }
        all
    }

    /// Returns whether these guarantees let one more task of a run take these amounts on an agent.
    pub(super) fn leaves_guarantees(
        &self,
        search: &Search<'a>,
        host: Host<'_>,
        taken: Amounts,
    ) -> bool {
        let run = &search.party;
        let harms = |owed: &&Owed<'_>| {
            let peers = search.trial.iter().filter(|(host, _)| owed.includes(*host));
            let taken = || peers.fold(taken, |sum, (_, it)| sum + charged(it));
            owed.role.as_str() != run.role.top_level()
                && owed.includes(host)
                && !owed.margin.covers(taken().among(owed.missing))
        };
        let Some(owed) = self.owed.iter().filter(|_| !run.is_owed).find(harms) else {
            return true;
        };
        let mut barrier = search.barrier.borrow_mut();
        (barrier.first).get_or_insert_with(|| Obstacle::Guarantee(owed.role.clone()));
        false
    }

    /// Records that a task takes resources on an agent.
    pub(super) fn charge_guarantees(&mut self, role: &Role, host: Host<'_>, claimed: &Resources) {
        for owed in &mut self.owed {
            // A task of the role itself meets a part of the guarantee, wherever it runs.
            if owed.role.as_str() == role.top_level() {
                let met = charged(claimed).zip(owed.missing, i64::min);
                (owed.missing, owed.margin) = (owed.missing - met, owed.margin + met);
            }
            if owed.includes(host) {
                owed.margin -= charged(claimed);
            }
        }
    }
}
