//! Chooses one agent of each kind, so that a list does not examine every agent for every job.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{Quantities, Resource, Role};
use caprock_proto::caprock::session::missing_feature::Kind;

use crate::cluster::Host;
use crate::runner::Jobs;
use crate::runner::queue::need::Need;

/// The kind of a missing feature, and its exceptions.
type Missing<'a> = (i32, &'a [String]);

#[derive(Default)]
pub(crate) struct Samples<'a> {
    /// Each agent with the position of the first one that is like it.
    kinds: OnceCell<Vec<(Host<'a>, usize)>>,
    by_constraints: RefCell<BTreeMap<Vec<String>, Vec<Host<'a>>>>,
    /// One resource of each role that has a reservation.
    reserved: OnceCell<BTreeMap<&'a Role, &'a Resource>>,
    /// The agents that do not offer their GPUs, each with the reason.
    unoffered_gpus: OnceCell<Vec<(Host<'a>, &'a str)>>,
    #[cfg(test)]
    pub requests: std::cell::Cell<usize>,
}

impl<'a> Samples<'a> {
    /// Returns agents that lead to the same explanation as all agents.
    pub fn for_run(&self, jobs: &'a Jobs, need: &Need<'_>) -> Vec<Host<'a>> {
        #[cfg(test)]
        self.requests.update(|count| count + 1);
        let spec = need.spec;
        let only_amounts_matter = need.only.is_none()
            && !spec.gang
            && !need.is_exclusive()
            && spec.whole_resources().next().is_none()
            && (need.demand.get("ports").is_zero()
                || jobs.teams.ports_of_others(spec.team()).is_empty());
        if !only_amounts_matter {
            return jobs.hosts.iter().collect();
        }
        let mut known = self.by_constraints.borrow_mut();
        let sample = known.entry(spec.constraints.clone()).or_insert_with(|| {
            let (all, mut seen) = (self.kinds.get_or_init(|| kinds(jobs)), BTreeSet::new());
            // An agent that does not match shows that the cluster is not empty.
            let firsts = all.iter().filter(|(host, kind)| {
                seen.insert(need.constraints.matches(&host.stock.info).then_some(*kind))
            });
            firsts.map(|(host, _)| *host).collect()
        });
        sample.clone()
    }

    /// Returns the agents that do not offer their GPUs, each with the reason.
    pub fn unoffered_gpus(&self, jobs: &'a Jobs) -> &[(Host<'a>, &'a str)] {
        self.unoffered_gpus.get_or_init(|| {
            let all = jobs.hosts.iter().filter_map(|host| {
                let mut missing = host.stock.missing_features.iter();
                let found = missing.find(|it| it.kind() == Kind::Gpus)?;
                Some((host, found.reason.as_str()))
            });
            all.collect()
        })
    }

    /// Returns whether any agent has reserved resources that a role may use.
    pub fn has_reservations(&self, jobs: &'a Jobs, role: &Role) -> bool {
        let reserved = self.reserved.get_or_init(|| {
            let all = jobs.hosts.iter().flat_map(|host| host.stock.total.iter());
            all.filter_map(|it| Some((it.reservation_role()?, it)))
                .collect()
        });
        reserved.values().any(|it| it.is_available_to(role))
    }
}

fn kinds(jobs: &Jobs) -> Vec<(Host<'_>, usize)> {
    let mut firsts = BTreeMap::new();
    let hosts = jobs.hosts.iter().enumerate().map(|(at, host)| {
        (
            host,
            amounts(host).map_or(at, |it| *firsts.entry(it).or_insert(at)),
        )
    });
    hosts.collect()
}

/// Returns the total and the free amounts of an agent, its missing features and whether it lacks
/// the store, unless more than these can matter.
fn amounts(host: Host<'_>) -> Option<([Quantities; 2], Vec<Missing<'_>>, bool)> {
    let stock = host.stock;
    let is_plain = |it: &Resource| it.is_unreserved() && !it.is_indivisible() && !it.is_revocable();
    let is_ordinary = host.is_usable()
        && stock.launch_problems.is_empty()
        && stock.offers.is_empty()
        && stock.vacancy.lending == Default::default()
        && stock.total.iter().all(is_plain);
    is_ordinary.then(|| {
        let amounts = [stock.total.counts(), stock.vacancy.unused.counts()];
        let missing = stock.missing_features.iter();
        let missing = missing.map(|it| (it.kind, it.except.as_slice()));
        (amounts, missing.collect(), stock.is_legacy)
    })
}
