//! Inverse offers ask frameworks to vacate an agent with scheduled maintenance on which they have
//! tasks or offers. A framework accepts or declines, and its answer is only recorded for operators
//! (Mesos: HierarchicalAllocatorProcess::generateInverseOffers).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeFrom;
use std::sync::Arc;

use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, OfferId};
use caprock_proto::mesos::v1;
use caprock_proto::mesos::v1::allocator::{InverseOfferStatus, inverse_offer_status::Status};
use rpds::RedBlackTreeMapSync;

use crate::context::StepContext;
use crate::event;
use crate::input::TimerKey;
use crate::offers::filters::refusal;
use crate::offers::handler::OfferHandler;
use crate::offers::url_of;

/// The agent and framework of an inverse offer.
type Pair = (AgentId, FrameworkId);

/// Inverse offers and the answers to them.
#[derive(Debug, Default)]
pub(crate) struct InverseOffers {
    by_id: BTreeMap<OfferId, Pair>,
    outstanding: BTreeMap<Pair, OfferId>,
    /// The time before which a framework is not asked again.
    answered_until: BTreeMap<Pair, Millis>,
    view: RedBlackTreeMapSync<OfferId, Arc<v1::InverseOffer>>,
    answers: RedBlackTreeMapSync<Pair, Arc<InverseOfferStatus>>,
}

impl InverseOffers {
    pub fn view(&self) -> &RedBlackTreeMapSync<OfferId, Arc<v1::InverseOffer>> {
        &self.view
    }

    /// Returns the last answer of each framework about each agent.
    pub fn answers(&self) -> &RedBlackTreeMapSync<Pair, Arc<InverseOfferStatus>> {
        &self.answers
    }

    fn insert(&mut self, id: OfferId, pair: Pair, shown: v1::InverseOffer) {
        self.view.insert_mut(id.clone(), Arc::new(shown));
        self.outstanding.insert(pair.clone(), id.clone());
        self.by_id.insert(id, pair);
    }

    fn remove(&mut self, id: &OfferId) -> Option<Pair> {
        let pair = self.by_id.remove(id)?;
        self.outstanding.remove(&pair);
        self.view.remove_mut(id);
        Some(pair)
    }

    fn of_agent(&self, agent: &AgentId) -> Vec<OfferId> {
        let pairs = pairs_of(agent, |from| self.outstanding.range(from));
        let ids = pairs.iter().filter_map(|pair| self.outstanding.get(pair));
        ids.cloned().collect()
    }

    /// Forgets a disconnected framework, which is asked again when it returns.
    pub fn forget_framework(&mut self, framework: &FrameworkId) {
        let all = self.by_id.iter().filter(|(_, pair)| pair.1 == *framework);
        let all: Vec<OfferId> = all.map(|(id, _)| id.clone()).collect();
        for id in all {
            self.remove(&id);
        }
        self.revive(framework);
    }

    /// Clears a framework's inverse offer filters, for REVIVE.
    pub fn revive(&mut self, framework: &FrameworkId) {
        self.answered_until
            .retain(|(_, asked), _| asked != framework);
    }

    /// Discards the answers for an agent whose maintenance window was changed or removed. Its
    /// outstanding inverse offers have already been rescinded.
    pub fn forget_agent(&mut self, agent: &AgentId) {
        for pair in pairs_of(agent, |from| self.answers.range(from)) {
            self.answered_until.remove(&pair);
            self.answers.remove_mut(&pair);
        }
    }

    fn may_ask(&self, pair: &Pair, now: Millis) -> bool {
        let quiet = self.answered_until.get(pair);
        !self.outstanding.contains_key(pair) && quiet.is_none_or(|until| *until <= now)
    }
}

/// Returns the keys of a map that belong to an agent, given the map's `range` method.
fn pairs_of<'a, V, I: Iterator<Item = (&'a Pair, V)>>(
    agent: &AgentId,
    range: impl FnOnce(RangeFrom<Pair>) -> I,
) -> Vec<Pair> {
    let pairs = range((agent.clone(), FrameworkId::from(""))..).map(|(pair, _)| pair);
    pairs.take_while(|pair| pair.0 == *agent).cloned().collect()
}

impl OfferHandler<'_> {
    /// Sends inverse offers to the frameworks that have not been asked. At most one is outstanding
    /// per framework and agent.
    pub(crate) fn make_inverse_offers(&mut self, cx: &mut StepContext<'_>) {
        let windows: Vec<_> = self
            .windows
            .iter()
            .map(|(id, w)| (id.clone(), *w))
            .collect();
        let mut events: BTreeMap<FrameworkId, Vec<v1::InverseOffer>> = BTreeMap::new();
        for (id, unavailability) in windows {
            let Some(agent) = cx.registry.agent(&id) else {
                continue;
            };
            if agent.deactivated || !self.agents.is_active(&id) {
                continue;
            }
            for framework in self.holders_on(agent) {
                let pair = (id.clone(), framework.clone());
                if !self.inverse.may_ask(&pair, cx.now) {
                    continue;
                }
                let offer_id = self.new_ids.offer();
                let offer = v1::InverseOffer {
                    id: offer_id.to_proto(),
                    url: Some(url_of(agent)),
                    framework_id: framework.to_proto(),
                    agent_id: Some(id.to_proto()),
                    unavailability,
                    resources: Vec::new(),
                };
                if let Some(timeout) = cx.config.offer_timeout {
                    let key = TimerKey::OfferExpiry(offer_id.to_string());
                    cx.wake(cx.now + timeout, key);
                }
                self.inverse.insert(offer_id, pair, offer.clone());
                events.entry(framework).or_default().push(offer);
            }
        }
        for (framework, offers) in events {
            self.sessions
                .send(cx, &framework, event::inverse_offers(offers));
        }
    }

    /// Returns the connected frameworks that have resources in use or on offer on an agent.
    fn holders_on(&self, agent: &caprock_registry::Agent) -> BTreeSet<FrameworkId> {
        let offers = self.offers.of_agent(&agent.id);
        let offered = offers
            .iter()
            .filter_map(|id| self.offers.get(id))
            .map(|offer| &offer.framework);
        agent
            .used_by
            .keys()
            .chain(offered)
            .filter(|framework| self.sessions.is_connected(framework))
            .cloned()
            .collect()
    }

    /// Records a framework's answer to inverse offers.
    pub(crate) fn answer_inverse_offers(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &FrameworkId,
        ids: &[v1::OfferId],
        status: Status,
        filters: Option<&v1::Filters>,
    ) {
        for id in ids.iter().map(OfferId::from) {
            // Ignore unknown inverse offers and those of other frameworks.
            let own = self.inverse.by_id.get(&id);
            if own.is_none_or(|(_, asked)| asked != framework) {
                continue;
            }
            let Some(pair) = self.inverse.remove(&id) else {
                continue;
            };
            let answer = InverseOfferStatus {
                status: status as i32,
                framework_id: framework.to_proto(),
                timestamp: cx.timestamp().to_proto(),
            };
            self.inverse
                .answers
                .insert_mut(pair.clone(), Arc::new(answer));
            if let Some(quiet) = refusal(filters, DurationMs::ZERO) {
                self.inverse.answered_until.insert(pair, cx.now + quiet);
            }
        }
    }

    pub(crate) fn rescind_inverse_offer(&mut self, cx: &mut StepContext<'_>, id: &OfferId) {
        if let Some((_, framework)) = self.inverse.remove(id) {
            self.sessions
                .send(cx, &framework, event::rescind_inverse(id));
        }
    }

    pub(crate) fn rescind_inverse_offers_on(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        for id in self.inverse.of_agent(agent) {
            self.rescind_inverse_offer(cx, &id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_of_other_agents_are_not_selected() {
        let pair = |(agent, framework): (&str, &str)| -> Pair { (agent.into(), framework.into()) };
        let pairs = [("a", "z"), ("b", "f"), ("b", "g"), ("b1", "a")].map(pair);
        let map: BTreeMap<Pair, u8> = pairs.iter().map(|pair| (pair.clone(), 0)).collect();
        assert_eq!(pairs_of(&"b".into(), |from| map.range(from)), pairs[1..3]);
    }
}
