//! Offers that this leader rescinded as a consequence of a failure: an agent reported tasks that
//! were not in the log, a call queued by a gateway needed the resources, or the stream between a
//! gateway and this leader broke. The framework may have accepted such an offer before receiving
//! the RESCIND. Like an offer from a previous leader, it therefore stays valid for a while, to the
//! extent that its resources are free.
//!
//! Mesos has no equivalent, because its masters make no offers before agents reregister. All other
//! offers become invalid as soon as they are rescinded.

use std::collections::BTreeMap;

use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, OfferId};

use crate::context::StepContext;
use crate::offers::Outstanding;
use crate::offers::handler::OfferHandler;

/// How long a rescinded offer may still be used by a call that raced with the RESCIND. Gateways use
/// the same value.
const CROSSING: DurationMs = DurationMs(10_000);

/// Rescinded offers that are still within their grace period.
#[derive(Debug, Default)]
pub(crate) struct RescindedOffers(BTreeMap<OfferId, Rescinded>);

#[derive(Debug)]
struct Rescinded {
    offer: Outstanding,
    /// Whether the offer had shrunk since it was sent.
    was_shrunk: bool,
    /// The end of the grace period.
    until: Millis,
}

impl RescindedOffers {
    /// Starts the grace period of an offer.
    pub fn insert(&mut self, id: OfferId, offer: Outstanding, was_shrunk: bool, now: Millis) {
        let rescinded = Rescinded {
            offer,
            was_shrunk,
            until: now + CROSSING,
        };
        self.0.insert(id, rescinded);
    }

    /// Returns the offer if it is still within its grace period.
    pub fn get(&self, id: &OfferId, now: Millis) -> Option<&Outstanding> {
        let rescinded = self.0.get(id)?;
        (now < rescinded.until).then_some(&rescinded.offer)
    }

    /// Returns whether the offer contained less than was sent to its framework.
    pub fn was_shrunk(&self, id: &OfferId) -> bool {
        self.0.get(id).is_some_and(|rescinded| rescinded.was_shrunk)
    }

    /// Removes the offers whose grace period has expired.
    pub fn forget_old(&mut self, now: Millis) {
        self.0.retain(|_, rescinded| now < rescinded.until);
    }

    /// Removes the offers of a framework whose scheduler has failed over.
    pub fn forget_framework(&mut self, id: &FrameworkId) {
        self.0
            .retain(|_, rescinded| rescinded.offer.framework != *id);
    }
}

impl OfferHandler<'_> {
    /// Rescinds an offer that the framework may already have accepted.
    pub(crate) fn rescind_with_grace(&mut self, cx: &mut StepContext<'_>, id: &OfferId) {
        self.begin_grace(cx, id);
        self.rescind(cx, id);
    }

    /// Frees the offers of a stream that has ended, but keeps them valid for a grace period. A
    /// gateway that resumes the stream rescinds these offers itself, and its scheduler may have
    /// accepted them already. A subscription that does not resume the stream ends the grace period.
    pub(crate) fn discard_of_framework_with_grace(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &FrameworkId,
    ) {
        for id in self.offers.of_framework(framework) {
            self.begin_grace(cx, &id);
            self.discard(cx, &id);
        }
        self.inverse.forget_framework(framework);
    }

    fn begin_grace(&mut self, cx: &StepContext<'_>, id: &OfferId) {
        if let Some(offer) = self.offers.get(id) {
            let was_shrunk = self.offers.is_shrunk(id);
            self.rescinded
                .insert(id.clone(), offer.clone(), was_shrunk, cx.now);
        }
    }

    /// Rescinds the offers of an agent that reported tasks missing from the log, because they may
    /// contain resources that are in use.
    pub(crate) fn rescind_of_agent_with_grace(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
    ) {
        for id in self.offers.of_agent(agent) {
            self.rescind_with_grace(cx, &id);
        }
        self.rescind_inverse_offers_on(cx, agent);
    }
}
