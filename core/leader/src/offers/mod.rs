//! Tracks outstanding offers: which framework holds which resources on which agent.

pub(crate) mod accept;
mod answer_inverse;
mod decline;
pub(crate) mod filters;
pub(crate) mod handler;
pub(crate) mod inverse;
pub(crate) mod rescinded;
pub(crate) mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::{AgentId, FrameworkId, OfferId, Quantities, Resources, Role};
use caprock_proto::mesos::v1;
use caprock_registry::{Agent, Framework};
use rpds::RedBlackTreeMapSync;

use crate::agents::Agents;
use crate::allocate::Touched;
use crate::faults::{self, Fault};
use crate::view::OfferView;

/// One offer that has not been answered.
#[derive(Debug, Clone)]
pub(crate) struct Outstanding {
    pub framework: FrameworkId,
    pub agent: AgentId,
    pub role: Role,
    /// The resources, in allocated form.
    pub resources: Resources,
}

/// An offer that an ACCEPT has consumed. It is kept until the call is known to be committed.
#[derive(Debug)]
pub(crate) struct Taken {
    id: OfferId,
    offer: Outstanding,
    shown: Arc<OfferView>,
}

/// The totals of the offers for one role.
#[derive(Debug, Default)]
struct Offered {
    total: Quantities,
    /// The part that counts against quota.
    charged: Quantities,
    by_framework: BTreeMap<FrameworkId, Quantities>,
}

/// All outstanding offers.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    by_id: BTreeMap<OfferId, Outstanding>,
    by_framework: BTreeMap<FrameworkId, BTreeSet<OfferId>>,
    by_agent: BTreeMap<AgentId, BTreeSet<OfferId>>,
    /// Offers that now contain less than was sent to their frameworks.
    shrunk: BTreeSet<OfferId>,
    /// Sums for the allocator's shares.
    by_role: BTreeMap<Role, Offered>,
    /// The changes since the last allocation run.
    touched: Touched,
    view: RedBlackTreeMapSync<OfferId, Arc<OfferView>>,
}

impl Offers {
    pub fn touched(&self) -> &Touched {
        &self.touched
    }

    pub fn take_touched(&mut self) -> Touched {
        std::mem::take(&mut self.touched)
    }

    /// Marks a framework's offers as changed for the next allocation run.
    pub fn touch(&mut self, role: &Role, framework: &FrameworkId) {
        self.touch_role(role);
        if !self.touched.frameworks.contains(framework) {
            self.touched.frameworks.insert(framework.clone());
        }
    }

    /// Marks a role as changed for the next allocation run.
    pub fn touch_role(&mut self, role: &Role) {
        if !self.touched.roles.contains(role) {
            self.touched.roles.insert(role.clone());
        }
    }

    pub fn get(&self, id: &OfferId) -> Option<&Outstanding> {
        self.by_id.get(id)
    }

    pub fn view(&self) -> &RedBlackTreeMapSync<OfferId, Arc<OfferView>> {
        &self.view
    }

    pub fn of_framework(&self, framework: &FrameworkId) -> Vec<OfferId> {
        self.by_framework
            .get(framework)
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    pub fn of_agent(&self, agent: &AgentId) -> Vec<OfferId> {
        self.by_agent
            .get(agent)
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    /// Iterates over the offered resources of an agent, for all frameworks.
    pub fn offered_of<'a>(&'a self, agent: &AgentId) -> impl Iterator<Item = &'a Resources> {
        let ids = self.by_agent.get(agent).into_iter().flatten();
        ids.filter_map(|id| self.by_id.get(id))
            .map(|offer| &offer.resources)
    }

    /// Returns the sum of a framework's used and offered resources in a role.
    pub fn allocated(&self, framework: &Framework, role: &Role) -> Quantities {
        let mut sum = framework.used.get(role).cloned().unwrap_or_default();
        let offered = self
            .by_role
            .get(role)
            .and_then(|role| role.by_framework.get(&framework.id));
        if let Some(offered) = offered {
            sum += offered;
        }
        sum
    }

    /// Iterates over the offered totals of each role.
    pub fn roles(&self) -> impl Iterator<Item = (&Role, &Quantities)> {
        self.by_role
            .iter()
            .map(|(role, offered)| (role, &offered.total))
    }

    /// Returns a role's offered total and the part of it that counts against quota.
    pub fn in_role(&self, role: &Role) -> Option<(&Quantities, &Quantities)> {
        let offered = self.by_role.get(role)?;
        Some((&offered.total, &offered.charged))
    }

    /// Iterates over the resources of an agent that are offered to a framework.
    pub fn to_framework_of<'a>(
        &'a self,
        framework: &FrameworkId,
        agent: &AgentId,
    ) -> impl Iterator<Item = &'a Resources> {
        let ids = self.by_agent.get(agent).into_iter().flatten();
        ids.filter_map(|id| self.by_id.get(id))
            .filter(move |offer| offer.framework == *framework)
            .map(|offer| &offer.resources)
    }

    /// Iterates over the offered resources that count against each role's quota.
    pub fn charged(&self) -> impl Iterator<Item = (&Role, &Quantities)> {
        self.by_role
            .iter()
            .map(|(role, offered)| (role, &offered.charged))
    }

    fn add_to_shares(&mut self, offer: &Outstanding) {
        let amounts = offer.resources.quantities();
        let role = self.by_role.entry(offer.role.clone()).or_default();
        role.total += &amounts;
        role.charged += &offer.resources.charged();
        *role
            .by_framework
            .entry(offer.framework.clone())
            .or_default() += &amounts;
    }

    fn take_from_shares(&mut self, offer: &Outstanding) {
        let amounts = offer.resources.quantities();
        let Some(role) = self.by_role.get_mut(&offer.role) else {
            return;
        };
        role.total -= &amounts;
        role.charged -= &offer.resources.charged();
        if let Some(share) = role.by_framework.get_mut(&offer.framework) {
            *share -= &amounts;
            if share.is_empty() {
                role.by_framework.remove(&offer.framework);
            }
        }
        if role.by_framework.is_empty() {
            self.by_role.remove(&offer.role);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&OfferId, &Outstanding)> {
        self.by_id.iter()
    }

    /// Adds an offer. The allocator has already subtracted its resources from the agent.
    pub fn insert(&mut self, id: OfferId, offer: Outstanding, shown: Arc<OfferView>) {
        self.by_framework
            .entry(offer.framework.clone())
            .or_default()
            .insert(id.clone());
        self.by_agent
            .entry(offer.agent.clone())
            .or_default()
            .insert(id.clone());
        self.view.insert_mut(id.clone(), shown);
        self.touch(&offer.role, &offer.framework);
        self.add_to_shares(&offer);
        let previous = self.by_id.insert(id, offer);
        assert!(previous.is_none(), "two outstanding offers have one ID");
    }

    pub fn remove(&mut self, id: &OfferId) -> Option<Outstanding> {
        let offer = self.by_id.remove(id)?;
        self.view.remove_mut(id);
        // `take` looks in the view, so an offer that is missing there would survive its ACCEPT.
        assert_eq!(
            self.view.size(),
            self.by_id.len(),
            "the view differs from the offers"
        );
        self.shrunk.remove(id);
        self.take_from_shares(&offer);
        self.touch(&offer.role, &offer.framework);
        self.touched.agents.insert(offer.agent.clone());
        forget(&mut self.by_framework, &offer.framework, id);
        forget(&mut self.by_agent, &offer.agent, id);
        Some(offer)
    }

    /// Removes an offer, keeping what is needed to restore it.
    pub fn take(&mut self, id: &OfferId) -> Option<Taken> {
        let shown = self.view.get(id).cloned()?;
        let offer = self.remove(id)?;
        let id = id.clone();
        Some(Taken { id, offer, shown })
    }

    /// Reduces an offer's resources without notifying its framework.
    pub fn shrink(&mut self, id: &OfferId, resources: Resources) {
        let shown = self.view.get(id).map(|shown| OfferView {
            outline: shown.outline.clone(),
            resources: resources.clone(),
            made_at: shown.made_at,
        });
        if let (Some(shown), Some(offer)) = (shown, self.remove(id)) {
            self.insert(
                id.clone(),
                Outstanding { resources, ..offer },
                Arc::new(shown),
            );
            self.shrunk.insert(id.clone());
        }
    }

    /// Returns whether an offer contains less than was sent to its framework.
    pub fn is_shrunk(&self, id: &OfferId) -> bool {
        self.shrunk.contains(id)
    }

    /// Returns the inconsistencies between the indexes. Used by tests.
    pub fn contradictions(&self) -> Vec<String> {
        let indexed: usize = self.by_framework.values().map(BTreeSet::len).sum();
        let by_agent: usize = self.by_agent.values().map(BTreeSet::len).sum();
        let mut found = Vec::new();
        if indexed != self.by_id.len() || by_agent != indexed || self.view.size() != indexed {
            found.push("the offer maps differ in size".to_owned());
        }
        for (id, offer) in &self.by_id {
            let known = self
                .by_framework
                .get(&offer.framework)
                .is_some_and(|ids| ids.contains(id));
            if !known {
                found.push(format!(
                    "offer {id} is not indexed under {}",
                    offer.framework
                ));
            }
        }
        found
    }
}

fn forget<K: Ord>(index: &mut BTreeMap<K, BTreeSet<OfferId>>, key: &K, id: &OfferId) {
    // An offer that was missing from its agent's index would have been offered a second time.
    let ids = index.get_mut(key).expect("an outstanding offer is indexed");
    assert!(ids.remove(id), "offer {id} is missing from an index");
    if ids.is_empty() {
        index.remove(key);
    }
}

/// Returns an agent's offerable resources, in unallocated form. A pending launch may already be in
/// the registry and briefly be subtracted twice, which errs on the safe side.
pub(crate) fn free_on(agents: &Agents, offers: &Offers, agent: &Agent) -> Resources {
    let holds = agents.peer(&agent.id).map(|peer| peer.holds.values());
    let taken = offers
        .offered_of(&agent.id)
        .chain(holds.into_iter().flatten());
    left_on(
        agents,
        agent,
        taken.filter(|_| !faults::is(Fault::OfferTwice)),
    )
}

/// Removes the volumes of services from an agent's free resources. A framework in the same role
/// could otherwise read, change and destroy them while their service is stopped.
pub(crate) fn for_frameworks(free: Resources) -> Resources {
    let has_job_volumes = free.iter().any(caprock_model::Resource::is_job_volume);
    match has_job_volumes {
        true => free.filter(|entry| !entry.is_job_volume()),
        false => free,
    }
}

/// Returns the resources of an agent that are neither used nor `taken`, in unallocated form. They
/// include the revocable resources that it lends.
pub(crate) fn left_on<'a>(
    agents: &Agents,
    agent: &Agent,
    taken: impl IntoIterator<Item = &'a Resources>,
) -> Resources {
    let mut free = match faults::is(Fault::OfferWhatIsUsed) {
        true => agent.total.clone(),
        false => agent.available(),
    };
    let lending = agents.lending(&agent.id);
    let mut loans = lending.map(|it| (it, agent.used.revocable().unallocated()));
    for taken in taken.into_iter().map(Resources::unallocated) {
        free = free.left_by(&taken);
        if let Some((_, borrowed)) = &mut loans {
            *borrowed += taken.revocable();
        }
    }
    let Some((lending, borrowed)) = loans else {
        return free;
    };
    lending.revocable(&free) + &agent.total.revocable() - &borrowed + &free.non_revocable()
}

/// Returns the URL of the agent's HTTP endpoint. `/slave(1)` is its libprocess name.
pub(crate) fn url_of(agent: &Agent) -> v1::Url {
    let (host, port) = split_address(&agent.address);
    let port = port.unwrap_or_else(|| agent.info.port());
    v1::Url {
        scheme: "http".to_owned(),
        address: v1::Address {
            hostname: Some(agent.info.hostname.clone()),
            ip: (!host.is_empty()).then(|| host.to_owned()),
            port,
        },
        path: Some("/slave(1)".to_owned()),
        query: Vec::new(),
        fragment: None,
    }
}

/// Splits `host:port` into host and port. IPv6 hosts are enclosed in brackets.
fn split_address(address: &str) -> (&str, Option<i32>) {
    match address.rsplit_once(':') {
        Some((host, port)) => (host.trim_matches(['[', ']']), port.parse().ok()),
        None => (address, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_at_the_last_colon() {
        assert_eq!(split_address("10.0.0.1:5051"), ("10.0.0.1", Some(5051)));
        assert_eq!(split_address("[::1]:5051"), ("::1", Some(5051)));
        assert_eq!(split_address("host"), ("host", None));
    }

    #[test]
    fn removing_an_offer_leaves_no_trace() {
        let mut offers = Offers::default();
        let (framework, agent) = (FrameworkId::from("f"), AgentId::from("a"));
        let resources = Resources::parse("cpus:1", "*").unwrap().allocated_to("r");
        let outstanding = Outstanding {
            framework: framework.clone(),
            agent: agent.clone(),
            role: "r".into(),
            resources: resources.clone(),
        };
        offers.insert("o".into(), outstanding, Arc::default());
        assert_eq!(offers.offered_of(&agent).collect::<Vec<_>>(), [&resources]);
        assert_eq!(offers.contradictions(), Vec::<String>::new());
        assert!(offers.remove(&"o".into()).is_some());
        assert!(offers.remove(&"o".into()).is_none());
        assert!(offers.of_framework(&framework).is_empty());
        assert_eq!(offers.offered_of(&agent).count(), 0);
        assert_eq!(offers.roles().count(), 0);
        assert_eq!(offers.contradictions(), Vec::<String>::new());
    }
}
