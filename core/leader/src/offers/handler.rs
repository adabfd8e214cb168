//! Creates and removes offers. Declines, filters and inverse offers have their own modules.

use std::sync::Arc;

use caprock_model::{AgentId, FrameworkId, Invalid, OfferId, Resources, Role};
use caprock_proto::mesos::v1;
use caprock_registry::{Agent, Framework};

use super::accept::launch::Launching;
use super::accept::pending::PendingAccepts;
use super::filters::Filters;
use super::inverse::InverseOffers;
use super::rescinded::RescindedOffers;
use super::{Offers, Outstanding, Taken, free_on, url_of};
use crate::agents::Agents;
use crate::agents::machines::Windows;
use crate::allocate::Allocation;
use crate::context::StepContext;
use crate::event;
use crate::frameworks::event_streams::Sessions;
use crate::ids::NewIds;
use crate::input::TimerKey;
use crate::metrics;
use crate::proposals::Proposals;
use crate::state::LeaderState;
use crate::tasks::executors::Exits;
use crate::view::OfferView;

/// Borrows the parts of the leader's state that are needed to manage offers.
pub(crate) struct OfferHandler<'a> {
    pub offers: &'a mut Offers,
    pub rescinded: &'a mut RescindedOffers,
    pub filters: &'a mut Filters,
    pub inverse: &'a mut InverseOffers,
    pub pending_accepts: &'a mut PendingAccepts,
    pub launching: &'a mut Launching,
    pub agents: &'a mut Agents,
    pub proposals: &'a mut Proposals,
    pub allocation: &'a mut Allocation,
    pub new_ids: &'a mut NewIds,
    pub exits: &'a Exits,
    pub sessions: &'a Sessions,
    pub windows: &'a Windows,
}

impl LeaderState {
    pub(crate) fn offer_handler(&mut self) -> OfferHandler<'_> {
        OfferHandler {
            offers: &mut self.offers,
            rescinded: &mut self.rescinded,
            filters: &mut self.filters,
            inverse: &mut self.inverse,
            pending_accepts: &mut self.pending_accepts,
            launching: &mut self.launching,
            agents: &mut self.agents,
            proposals: &mut self.proposals,
            allocation: &mut self.allocation,
            new_ids: &mut self.new_ids,
            exits: &self.exits,
            sessions: &self.sessions,
            windows: &self.windows,
        }
    }
}

impl OfferHandler<'_> {
    /// Records an offer and returns it in the format that its framework understands.
    pub(crate) fn make(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &Framework,
        agent: &Agent,
        role: Role,
        resources: Resources,
    ) -> v1::Offer {
        let id = self.new_ids.offer();
        let mut offer = describe(&id, framework, agent, &role);
        offer.unavailability = self.windows.of(&agent.id);
        let shown = OfferView {
            outline: v1::Offer {
                allocation_info: Some(allocation_to(&role)),
                ..offer.clone()
            },
            resources: resources.clone(),
            made_at: cx.now,
        };
        offer.resources = resources_for(framework, &resources);
        if let Some(timeout) = cx.config.offer_timeout {
            cx.wake(cx.now + timeout, TimerKey::OfferExpiry(id.to_string()));
        }
        let outstanding = Outstanding {
            framework: framework.id.clone(),
            agent: agent.id.clone(),
            role,
            resources,
        };
        self.offers.insert(id, outstanding, Arc::new(shown));
        cx.metrics.count(metrics::OFFERS_MADE);
        offer
    }

    /// Restores offers whose ACCEPT was not committed, so that the framework can retry the same
    /// call. If the unused part of an offer has been offered again in the meantime, the offer stays
    /// valid like a rescinded one.
    pub(crate) fn give_back(&mut self, cx: &mut StepContext<'_>, taken: Vec<Taken>) {
        for Taken { id, offer, shown } in taken {
            let known = cx.registry.agent(&offer.agent);
            let is_free = known.is_some_and(|agent| {
                free_on(self.agents, self.offers, agent).contains(&offer.resources.unallocated())
            });
            let has_stream = self.sessions.is_connected(&offer.framework);
            if is_free && has_stream && self.agents.is_active(&offer.agent) {
                self.agents.touch(&offer.agent);
                self.offers.insert(id, offer, shown);
            } else {
                self.rescinded.insert(id, offer, false, cx.now);
            }
        }
    }

    /// Removes an offer and frees its resources without notifying the framework.
    pub(crate) fn discard(&mut self, cx: &mut StepContext<'_>, id: &OfferId) {
        if let Some(offer) = self.offers.remove(id) {
            self.allocation.mark_dirty(cx, &offer.agent);
        }
    }

    /// Removes an offer and notifies its framework.
    pub(crate) fn rescind(&mut self, cx: &mut StepContext<'_>, id: &OfferId) {
        if let Some(offer) = self.offers.remove(id) {
            cx.metrics.count(metrics::OFFERS_RESCINDED);
            self.sessions.send(cx, &offer.framework, event::rescind(id));
            self.allocation.mark_dirty(cx, &offer.agent);
        }
    }

    pub(crate) fn expire(&mut self, cx: &mut StepContext<'_>, id: &OfferId) {
        if self.offers.is_shrunk(id) {
            self.rescind_with_grace(cx, id);
        } else {
            self.rescind(cx, id);
        }
        self.rescind_inverse_offer(cx, id);
    }

    pub(crate) fn discard_of_framework(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &FrameworkId,
    ) {
        for id in self.offers.of_framework(framework) {
            self.discard(cx, &id);
        }
        self.rescinded.forget_framework(framework);
        self.inverse.forget_framework(framework);
    }

    pub(crate) fn rescind_of_agent(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        for id in self.offers.of_agent(agent) {
            self.rescind(cx, &id);
        }
        self.rescind_inverse_offers_on(cx, agent);
    }

    /// Rescinds the offers for roles that the framework no longer has.
    pub(crate) fn rescind_lost_roles(&mut self, cx: &mut StepContext<'_>, framework: &Framework) {
        let lost: Vec<_> = self
            .offers
            .of_framework(&framework.id)
            .into_iter()
            .filter(|id| {
                let offer = self.offers.get(id);
                offer.is_some_and(|offer| !framework.roles.contains(&offer.role))
            })
            .collect();
        for id in lost {
            self.rescind(cx, &id);
        }
    }

    /// Frees the required resources by rescinding the offers that contain them, one at a time.
    /// Nothing is rescinded if that could not free enough.
    pub(crate) fn recover(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &Agent,
        required: &Resources,
    ) -> Result<(), Invalid> {
        let mut free = free_on(self.agents, self.offers, agent);
        let mut rescinded: Vec<OfferId> = Vec::new();
        for id in self.offers.of_agent(&agent.id) {
            if free.contains(required) {
                break;
            }
            let Some(offer) = self.offers.get(&id) else {
                continue;
            };
            let offered = offer.resources.unallocated();
            if required - &offered != *required {
                free += &offered;
                rescinded.push(id);
            }
        }
        if !free.contains(required) {
            // The free resources are not listed, because they include the volumes of other teams.
            return Err(Invalid(format!(
                "The free resources of agent {} do not contain {required}",
                agent.id
            )));
        }
        for id in rescinded {
            let Some(offer) = self.offers.get(&id).cloned() else {
                continue;
            };
            self.rescind(cx, &id);
            // The filter prevents the same framework from being offered the resources again
            // immediately.
            let key = (&offer.framework, &offer.role, &offer.agent);
            self.refuse(cx, key, &offer.resources, Some(&v1::Filters::default()));
        }
        Ok(())
    }
}

fn allocation_to(role: &Role) -> v1::resource::AllocationInfo {
    v1::resource::AllocationInfo {
        role: Some(role.to_string()),
    }
}

/// Returns the resources in the format that the framework understands.
fn resources_for(framework: &Framework, resources: &Resources) -> Vec<v1::Resource> {
    let capabilities = framework.capabilities;
    let mut shown =
        resources.to_protos_for(capabilities.reservation_refinement, capabilities.multi_role);
    shown.retain(|resource| resource.name != "ephemeral_ports");
    shown
}

/// Builds an offer without its resources (Mesos: Master::offer in src/master/master.cpp).
fn describe(id: &OfferId, framework: &Framework, agent: &Agent, role: &Role) -> v1::Offer {
    v1::Offer {
        id: id.to_proto(),
        framework_id: framework.id.to_proto(),
        agent_id: agent.id.to_proto(),
        hostname: agent.info.hostname.clone(),
        url: Some(url_of(agent)),
        domain: agent.info.domain.clone(),
        resources: Vec::new(),
        attributes: caprock_model::attribute::as_in_mesos(&agent.info.attributes),
        executor_ids: executors_of(agent, &framework.id),
        unavailability: None,
        allocation_info: framework
            .capabilities
            .multi_role
            .then(|| allocation_to(role)),
    }
}

fn executors_of(agent: &Agent, framework: &FrameworkId) -> Vec<v1::ExecutorId> {
    let own = agent
        .executors
        .iter()
        .filter(|((owner, _), _)| owner == framework);
    own.map(|((_, executor), _)| executor.to_proto()).collect()
}
