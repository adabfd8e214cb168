//! Supplies the allocator with the offer restrictions in a cluster view.

use std::collections::BTreeMap;

use caprock_allocator::{Booked, Restrictions};
use caprock_model::{AgentId, AgentTraits, FrameworkId, Resources, Role};

use crate::view::ClusterView;

/// A cluster view with indexes of its filters and offers.
#[derive(Debug)]
pub(crate) struct Known<'a> {
    cluster: &'a ClusterView,
    refused: BTreeMap<(&'a FrameworkId, &'a Role, &'a AgentId), Vec<&'a Resources>>,
    unanswered: BTreeMap<(&'a FrameworkId, &'a AgentId), Vec<&'a Resources>>,
}

impl<'a> Known<'a> {
    pub fn new(cluster: &'a ClusterView) -> Self {
        let mut refused: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for refusal in &cluster.refusals {
            let key = (&refusal.framework, &refusal.role, &refusal.agent);
            refused.entry(key).or_default().push(&refusal.resources);
        }
        let mut unanswered: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for offer in &cluster.offers {
            let key = (&offer.framework, &offer.agent);
            unanswered.entry(key).or_default().push(&offer.resources);
        }
        Self {
            cluster,
            refused,
            unanswered,
        }
    }
}

impl Restrictions for Known<'_> {
    fn is_excluded(&self, framework: &FrameworkId, role: &Role, agent: &AgentId) -> bool {
        let framework = self.cluster.frameworks.get(framework);
        let constraints = framework.and_then(|known| known.constraints.as_ref());
        match (constraints, self.cluster.agents.get(agent)) {
            (Some(constraints), Some(agent)) => {
                !constraints.matches(role, &AgentTraits::from(&*agent.info))
            }
            _ => false,
        }
    }

    fn has_to_wait(&self, framework: &FrameworkId, agent: &AgentId) -> bool {
        let waiting = &self.cluster.waiting;
        !waiting.is_empty() && waiting.contains(&(framework.clone(), agent.clone()))
    }

    fn booked(&self, agent: &AgentId) -> &[Booked] {
        self.cluster.booked.get(agent).map_or(&[], Vec::as_slice)
    }

    fn all_booked(&self) -> Vec<&Booked> {
        self.cluster.booked.values().flatten().collect()
    }

    fn has_refused(
        &self,
        framework: &FrameworkId,
        role: &Role,
        agent: &AgentId,
        offered: &Resources,
    ) -> bool {
        let refused = self.refused.get(&(framework, role, agent));
        let mut refused = refused.into_iter().flatten();
        refused.any(|refused| refused.contains(offered))
    }

    fn has_had_turn(
        &self,
        framework: &FrameworkId,
        role: &Role,
        agent: &AgentId,
        offered: &Resources,
    ) -> bool {
        let key = (framework.clone(), role.clone(), agent.clone());
        let had = self.cluster.turns.get(&key);
        had.is_some_and(|had| had.contains(offered))
    }

    fn unanswered<'a>(&'a self, framework: &FrameworkId, agent: &AgentId) -> Vec<&'a Resources> {
        let offers = self.unanswered.get(&(framework, agent));
        offers.cloned().unwrap_or_default()
    }

    fn used<'a>(&'a self, framework: &FrameworkId, agent: &AgentId) -> Option<&'a Resources> {
        self.cluster.agents.get(agent)?.volumes.get(framework)
    }
}
