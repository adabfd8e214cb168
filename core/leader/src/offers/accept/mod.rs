//! The ACCEPT call, which applies operations to offers (Mesos: Master::accept and _accept).
//!
//! The offers are removed immediately. The resources that the operations need are held until the
//! launches are committed, and the rest are freed. The call is answered once everything is durable.
//! `operations` handles reservations and volumes, and `steps` combines them with launches in one
//! entry.

mod claim;
pub(crate) mod launch;
mod launch_group;
mod offers_check;
mod operations;
pub(crate) mod pending;
mod plan;
mod previous_offers;
pub(crate) mod repeat;
mod reported;
mod runs;
mod space;
pub(crate) mod steps;
mod unauthorized;

use std::sync::Arc;

use caprock_leader_api::tasks_of;
use caprock_model::task::state_for;
use caprock_model::{AgentId, OfferId, Resources};
use caprock_proto::mesos::v1::offer::{Operation, operation::Type};
use caprock_proto::mesos::v1::scheduler::call::Accept;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{Filters, TaskState, TaskStatus};
use caprock_registry::{Agent, Framework, KEY_REUSED};

use crate::call::Admitted;
use crate::context::StepContext;
use crate::effect::Reply;
use crate::metrics;
use crate::offers::handler::OfferHandler;
use offers_check::Basis;
use pending::PendingAccept;
use plan::{AcceptPlan, InFlight};
use repeat::{CallKey, Todo};
use space::Space;
use steps::Steps;

impl OfferHandler<'_> {
    pub(crate) fn accept(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        accept: Accept,
    ) {
        let (framework, key) = (Arc::clone(admitted.framework), admitted.key.as_ref());
        if key.is_some_and(|key| self.handle_known_key(cx, admitted, key, &accept)) {
            return;
        }
        let mut pending_accept = PendingAccept {
            key: admitted.key.clone(),
            ..PendingAccept::new(&framework.id)
        };
        let denied = admitted.denied_operations;
        let (mut operations, failed) = operations::split_denied(accept.operations, denied);
        pending_accept.failed = failed;
        pending_accept.rejected =
            unauthorized::take_out(cx.timestamp(), &mut operations, admitted.denied_tasks);
        let todo = Todo::new(
            cx,
            &framework,
            key,
            operations,
            &mut pending_accept.rejected,
        );
        if todo.repeated {
            cx.metrics.count(metrics::REPEATED_CALLS);
            if todo.operations.is_empty() {
                return self.finish_accept(cx, admitted.request, pending_accept);
            }
        }
        let ids: Vec<OfferId> = accept.offer_ids.iter().map(OfferId::from).collect();
        let (mut basis, agent) = match self.usable_offers(cx, admitted, &ids) {
            Ok(usable) => usable,
            Err(Unusable {
                reason,
                for_tasks,
                for_operations,
            }) => {
                self.discard_named(cx, &framework, &ids);
                let rejected = drop_all(cx, &framework, &todo.operations, reason, &for_tasks);
                pending_accept.rejected.extend(rejected);
                let failed = operations::fail_all(&todo.operations, &for_operations);
                pending_accept.failed.extend(failed);
                return self.finish_accept(cx, admitted.request, pending_accept);
            }
        };
        pending_accept
            .taken
            .extend(ids.iter().filter_map(|id| self.offers.take(id)));
        basis.lapsed |= ids.iter().any(|id| self.rescinded.was_shrunk(id));
        self.limit_to_free(cx, &agent, &mut basis);
        let uses_previous = !basis.previous.is_empty();
        let accepted = Accepted {
            basis,
            todo,
            filters: accept.filters,
        };
        let steps = self.plan_steps(cx, admitted, &agent, accepted, &mut pending_accept);
        self.propose_all(
            cx,
            admitted,
            vec![(agent.id.clone(), steps)],
            pending_accept,
        );
        if uses_previous {
            self.make_room(cx, Some(&framework.id), &agent);
        }
    }

    /// Handles a call whose idempotency key is reused, in flight or already reported. Returns
    /// whether it is such a call.
    fn handle_known_key(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        key: &CallKey,
        accept: &Accept,
    ) -> bool {
        if self.is_reused(cx, key, accept) {
            cx.reply(admitted.request, Reply::Conflict(KEY_REUSED.to_owned()));
            return true;
        }
        self.is_in_flight(cx, admitted.request, key) || self.repeat_report(cx, admitted, key)
    }

    /// Checks the offers, and returns what they contain and their agent.
    fn usable_offers(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        ids: &[OfferId],
    ) -> Result<(Basis, Arc<Agent>), Unusable> {
        let framework = admitted.framework;
        let mut previous = self.known_previous_offers(cx, framework, admitted.previous_offers);
        previous.extend(self.rescinded_among(cx.now, ids));
        let basis = offers_check::check(self.offers, &previous, &framework.id, ids);
        let basis = basis.map_err(|error| Unusable {
            reason: Reason::InvalidOffers,
            for_tasks: format!("Task launched with invalid offers: {error}"),
            for_operations: format!("Operation attempted with invalid offers: {error}"),
        })?;
        let (reason, message) = match cx.registry.agent(&basis.agent) {
            Some(agent) if self.may_launch_on(agent, &basis) => {
                return Ok((basis, Arc::clone(agent)));
            }
            Some(agent) if agent.is_reachable() => {
                (Reason::AgentDisconnected, "Agent disconnected")
            }
            _ => (Reason::AgentRemoved, "Agent removed"),
        };
        Err(Unusable {
            reason,
            for_tasks: message.to_owned(),
            for_operations: message.to_owned(),
        })
    }

    /// Returns whether tasks may be launched on the agent. New offers require a connected agent,
    /// but a previous leader's offer may be used for any agent that is expected to attach. An agent
    /// receives its orders when it attaches.
    fn may_launch_on(&self, agent: &Agent, basis: &Basis) -> bool {
        let id = &agent.id;
        if agent.deactivated {
            return false;
        }
        self.agents.is_active(id)
            || (!basis.previous.is_empty() && agent.is_reachable() && self.agents.is_returning(id))
    }

    /// Applies the operations to the offered resources, in order.
    fn plan_steps(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        agent: &Agent,
        accepted: Accepted,
        pending_accept: &mut PendingAccept,
    ) -> Steps {
        let framework = admitted.framework;
        let Accepted {
            basis,
            todo,
            filters,
        } = accepted;
        let resources = basis.resources.in_single_copies();
        let Basis { role, lapsed, .. } = basis;
        let volumes = self.agents.volumes_held_on(&agent.id);
        let pending = InFlight {
            launching: self.launching,
            exits: self.exits,
            volumes: &volumes,
        };
        let mut plan = AcceptPlan::new(
            cx.timestamp(),
            framework,
            agent,
            pending,
            &role,
            resources.clone(),
        );
        plan.lapsed = lapsed;
        plan.space = Space::new(cx, self.proposals, admitted);
        for (operation, run) in todo.operations.into_iter().zip(todo.runs) {
            plan.run = run;
            match operation.r#type() {
                Type::Launch => plan.launch(operation),
                Type::LaunchGroup => plan.launch_group(operation),
                other => plan.operate(other, operation),
            }
        }
        plan.space.count_refusals(cx);
        let AcceptPlan {
            remaining,
            parts,
            operations,
            rejected,
            failed,
            ..
        } = plan;
        // Resources produced by operations are offered again soon. Only untouched resources count
        // as declined.
        let made = &remaining - &resources;
        let untouched = &remaining - &made;
        let key = (&framework.id, &role, &agent.id);
        match parts.is_empty() {
            _ if admitted.is_claim => {}
            true => self.return_unused(cx, key, &untouched, filters.as_ref()),
            false => self.refuse(cx, key, &untouched, filters.as_ref()),
        }
        self.allocation.mark_returned(cx, &agent.id);
        pending_accept.rejected.extend(rejected);
        pending_accept.failed.extend(failed);
        // Shared volumes remain available even when used, so the launches determine which to hold.
        let volumes = plan::volumes_of(&parts);
        Steps {
            parts,
            operations,
            held: &(&resources - &untouched) + &volumes,
        }
    }

    /// Proposes each launch as its own entry, unless it depends on the results of other operations.
    fn propose_all(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        by_agent: Vec<(AgentId, Steps)>,
        mut pending_accept: PendingAccept,
    ) {
        let parts = |(_, steps): &(_, Steps)| match steps.operations.is_empty() {
            true => steps.parts.len(),
            false => Self::count_steps(steps),
        };
        pending_accept.parts_left = by_agent.iter().map(parts).sum();
        if pending_accept.parts_left == 0 {
            return self.finish_accept(cx, admitted.request, pending_accept);
        }
        self.pending_accepts
            .insert(admitted.request, pending_accept);
        let framework = &admitted.framework.id;
        for (agent, steps) in by_agent {
            if steps.operations.is_empty() {
                for part in steps.parts {
                    self.propose_launch(cx, admitted, framework, &agent, part);
                }
            } else {
                self.propose_steps(cx, admitted, (framework, &agent), steps);
            }
        }
    }

    /// Discards those of the given offers that belong to the framework, without setting filters.
    fn discard_named(&mut self, cx: &mut StepContext<'_>, framework: &Framework, ids: &[OfferId]) {
        for id in ids {
            if self
                .offers
                .get(id)
                .is_some_and(|offer| offer.framework == framework.id)
            {
                self.discard(cx, id);
            }
        }
    }
}

/// Why the offers of an ACCEPT cannot be used, with the messages for its tasks and operations.
struct Unusable {
    reason: Reason,
    for_tasks: String,
    for_operations: String,
}

/// An ACCEPT whose offers are valid.
struct Accepted {
    basis: Basis,
    todo: Todo,
    filters: Option<Filters>,
}

/// Builds the statuses for tasks that were dropped although they are not themselves invalid.
fn drop_all(
    cx: &StepContext<'_>,
    framework: &Framework,
    operations: &[Operation],
    reason: Reason,
    message: &str,
) -> Vec<TaskStatus> {
    let state = state_for(framework.capabilities, TaskState::TaskDropped);
    operations
        .iter()
        .flat_map(tasks_of)
        .map(|task| launch::rejection(cx.timestamp(), task, state, reason, message))
        .collect()
}

/// Returns the sum of these resources.
fn sum<'a>(parts: impl IntoIterator<Item = &'a Resources>) -> Resources {
    parts
        .into_iter()
        .fold(Resources::new(), |sum, part| sum + part)
}
