//! Turns grants into offers and counts them. The counts break ties between equal shares.

use std::collections::BTreeMap;

use caprock_allocator::Grant;
use caprock_model::{FrameworkId, Role};
use caprock_proto::mesos::v1::Offer;

use crate::context::StepContext;
use crate::event;
use crate::state::LeaderState;

/// The number of grants to each role, and to each framework within it, since the election.
#[derive(Debug, Default, Clone)]
pub(crate) struct GrantCounts {
    by_role: BTreeMap<Role, GrantsOfRole>,
}

#[derive(Debug, Default, Clone)]
struct GrantsOfRole {
    total: u64,
    by_framework: BTreeMap<FrameworkId, u64>,
}

impl GrantCounts {
    pub fn of_role(&self, role: &Role) -> u64 {
        self.by_role.get(role).map_or(0, |grants| grants.total)
    }

    pub fn of_framework(&self, role: &Role, framework: &FrameworkId) -> u64 {
        let grants = self.by_role.get(role);
        let grants = grants.and_then(|grants| grants.by_framework.get(framework));
        grants.copied().unwrap_or_default()
    }

    fn count(&mut self, role: &Role, framework: &FrameworkId) {
        let grants = self.by_role.entry(role.clone()).or_default();
        grants.total += 1;
        *grants.by_framework.entry(framework.clone()).or_default() += 1;
    }

    pub fn forget(&mut self, framework: &FrameworkId) {
        for grants in self.by_role.values_mut() {
            grants.by_framework.remove(framework);
        }
    }
}

impl LeaderState {
    /// Turns grants into offers: one OFFERS event per framework.
    pub(super) fn offer(&mut self, cx: &mut StepContext<'_>, grants: Vec<Grant>) {
        let registry = cx.registry;
        let mut events: BTreeMap<FrameworkId, Vec<Offer>> = BTreeMap::new();
        for Grant {
            framework,
            role,
            agent,
            resources,
        } in grants
        {
            let (Some(framework), Some(agent)) =
                (registry.framework(&framework), registry.agent(&agent))
            else {
                // This should be unreachable, because the allocator is in sync with the registry.
                // If it does happen, the resources that it counted as offered must be refreshed.
                self.agents.touch(&agent);
                self.offers.touch(&role, &framework);
                continue;
            };
            // The supply has to show the offer.
            self.agents.touch(&agent.id);
            self.allocation.policy.grants.count(&role, &framework.id);
            let key = (&framework.id, &role, &agent.id);
            self.filters.turns.note_offer(key, &resources);
            let offer = self
                .offer_handler()
                .make(cx, framework, agent, role, resources);
            events.entry(framework.id.clone()).or_default().push(offer);
        }
        if !events.is_empty() {
            self.refresh_allocator(registry, Some(cx.now));
        }
        for (framework, offers) in events {
            self.sessions.send(cx, &framework, event::offers(offers));
        }
    }
}
