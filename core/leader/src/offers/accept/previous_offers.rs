//! Offers from previous leaders. They are invalid, except in an ACCEPT that a gateway queued while
//! there was no leader. The gateway reports their contents, and they are honoured to the extent
//! that the resources are still unused.
//!
//! ```text
//!   old leader:  OFFERS(o1) ──► gateway ──► scheduler
//!                (dies)            ▲ ACCEPT(o1) ── held ──┐
//!   new leader:  ◄──── ACCEPT(o1) + what o1 was ──────────┘
//! ```
//!
//! They take precedence over offers that this leader has made since. A conflicting new offer
//! to another framework is rescinded. One to the same framework shrinks, and is rescinded shortly
//! afterwards unless it is used. Usually the gateway has [delayed](caprock_model::offer_delay) that
//! offer, and declines it.

use std::collections::BTreeMap;

use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, OfferId, Resources, Role};
use caprock_proto::mesos::v1::Offer;
use caprock_registry::{Agent, Framework};

use super::offers_check::Basis;
use crate::context::StepContext;
use crate::input::TimerKey;
use crate::metrics;
use crate::offers::handler::OfferHandler;
use crate::offers::{Outstanding, for_frameworks, left_on};

/// How long a shrunk offer stays valid, because its framework may be about to use the remainder.
const SHRUNK_OFFER_LIFE: DurationMs = DurationMs(1_000);

/// Offers from previous leaders that were supplied with a call.
pub(super) type PreviousOffers = BTreeMap<OfferId, Outstanding>;

impl OfferHandler<'_> {
    /// Returns the supplied offers that are eligible: those that a previous leader made to this
    /// framework for one of its current roles.
    pub(super) fn known_previous_offers(
        &self,
        cx: &mut StepContext<'_>,
        framework: &Framework,
        offers: &[Offer],
    ) -> PreviousOffers {
        let mut previous = PreviousOffers::new();
        for offer in offers {
            if self.new_ids.made_offer(&offer.id.value) || framework.id != offer.framework_id {
                continue;
            }
            if let Some(outstanding) = outstanding(framework, offer) {
                cx.metrics.count(metrics::FORMER_OFFERS);
                previous.insert(OfferId::from(&offer.id), outstanding);
            }
        }
        previous
    }

    /// Returns the offers among `ids` that this leader rescinded recently.
    pub(super) fn rescinded_among(&self, now: Millis, ids: &[OfferId]) -> PreviousOffers {
        let rescinded = |id: &OfferId| Some((id.clone(), self.rescinded.get(id, now)?.clone()));
        ids.iter().filter_map(rescinded).collect()
    }

    /// Reduces previous leaders' offers to the resources that are still free. This leader's other
    /// offers are ignored, because they have lower precedence.
    pub(super) fn limit_to_free(&self, cx: &StepContext<'_>, agent: &Agent, basis: &mut Basis) {
        if basis.previous.is_empty() {
            return;
        }
        let own = &basis.resources - &basis.previous;
        let mut free = left_on(self.agents, agent, [&self.held_on(cx, &agent.id), &own]);
        for kept in
            (self.allocation.keeping()).on((cx.registry, self.agents), agent, || free.clone())
        {
            free -= kept.taken;
        }
        let wanted = basis.previous.unallocated();
        let missing = &wanted - &for_frameworks(free);
        let granted = (&wanted - &missing).allocated_to(basis.role.as_str());
        basis.lapsed |= !missing.is_empty();
        basis.resources = &own + &granted;
    }

    /// Shrinks the agent's offers that contain resources that have just been used or are no longer
    /// lent, starting with the offers of the framework that has used them. Offers to other
    /// frameworks are rescinded instead, because their schedulers cannot know what is left.
    pub(crate) fn make_room(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: Option<&FrameworkId>,
        agent: &Agent,
    ) {
        let mut ids = self.offers.of_agent(&agent.id);
        if ids.is_empty() {
            return;
        }
        let mut left = left_on(self.agents, agent, [&self.held_on(cx, &agent.id)]);
        // Sort the offer with the most to spare last, so that it shrinks first.
        ids.sort_by_cached_key(|id| {
            let offer = self.offers.get(id);
            offer.map(|offer| {
                let is_own = Some(&offer.framework) == framework;
                (is_own, offer.resources.cpus(), offer.resources.mem())
            })
        });
        for id in ids {
            let Some(offer) = self.offers.get(&id) else {
                continue;
            };
            let (role, offered) = (offer.role.clone(), offer.resources.unallocated());
            let is_foreign = framework.is_some_and(|user| *user != offer.framework);
            let missing = &offered - &left;
            let rest = &offered - &missing;
            if rest.is_empty() || (is_foreign && !missing.is_empty()) {
                self.rescind_with_grace(cx, &id);
                continue;
            }
            left = left.left_by(&rest);
            if !missing.is_empty() {
                self.offers.shrink(&id, rest.allocated_to(role.as_str()));
                let at = cx.now + SHRUNK_OFFER_LIFE;
                cx.wake(at, TimerKey::OfferExpiry(id.to_string()));
            }
        }
    }

    /// Returns the resources on an agent that are held by launches not yet in the registry.
    fn held_on(&self, cx: &StepContext<'_>, agent: &AgentId) -> Resources {
        let holds = self.agents.peer(agent).map(|peer| &peer.holds);
        let mut held = Resources::new();
        for (proposal, part) in holds.into_iter().flatten() {
            if !self.launching.is_applied(*proposal, cx.registry) {
                held += &part.unallocated();
            }
        }
        held
    }
}

/// Reconstructs the previous leader's record of an offer. Offers to single-role frameworks do not
/// include the role.
fn outstanding(framework: &Framework, offer: &Offer) -> Option<Outstanding> {
    let shown = offer.allocation_info.as_ref();
    let role = match shown.and_then(|info| info.role.as_deref()) {
        Some(role) => framework.roles.get(role)?.clone(),
        None => sole_role(framework)?,
    };
    let resources = Resources::from_protos(&offer.resources).ok()?;
    let resources = resources.unallocated().allocated_to(role.as_str());
    (!resources.is_empty()).then(|| Outstanding {
        framework: framework.id.clone(),
        agent: AgentId::from(&offer.agent_id),
        role,
        resources,
    })
}

fn sole_role(framework: &Framework) -> Option<Role> {
    let mut roles = framework.roles.iter();
    match (roles.next(), roles.next()) {
        (Some(role), None) => Some(role.clone()),
        _ => None,
    }
}
