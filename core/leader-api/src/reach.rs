//! The agents that a framework can be offered. Its role's guarantee is of no use on the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::attribute::has_configured_gpus;
use caprock_model::capabilities::region_of;
use caprock_model::{AgentTraits, OfferConstraints, Role};

use crate::Stock;

/// What limits the agents of a framework that wants offers.
#[derive(Clone, Debug)]
pub struct Reach {
    /// The roles in which it wants offers.
    pub roles: BTreeSet<Role>,
    pub gets_gpu_agents: bool,
    /// The master's region, if the framework gets no agents of another.
    pub region: Option<Arc<str>>,
    pub constraints: Option<Arc<OfferConstraints>>,
}

impl Reach {
    /// Returns whether the framework can be offered an agent in a role.
    pub fn includes(&self, role: &Role, stock: &Stock) -> bool {
        let regions = self.region.as_deref().zip(region_of(&stock.info));
        let matches =
            |it: &Arc<OfferConstraints>| it.matches(role, &AgentTraits::from(&*stock.info));
        (self.gets_gpu_agents || !has_configured_gpus(&stock.info, &stock.total))
            && regions.is_none_or(|(here, there)| here == there)
            && self.constraints.as_ref().is_none_or(matches)
    }
}

impl PartialEq for Reach {
    /// Constraints are compiled again only when they change, so their address identifies them.
    fn eq(&self, other: &Self) -> bool {
        let address = |it: &Self| it.constraints.as_ref().map(Arc::as_ptr);
        (&self.roles, self.gets_gpu_agents, &self.region)
            == (&other.roles, other.gets_gpu_agents, &other.region)
            && address(self) == address(other)
    }
}
