//! The job runner's way to resources. It receives no offers: it reads the [`Supply`], which is the
//! allocator's own state, and claims exact resources on named agents, all or nothing.
//!
//! ```text
//!   allocator ──► Supply ──► job runner ──► ResourceClaim ──► judge ──► rescind, launch
//!       ▲                        │
//!       └─────── Demand ◄────────┘   waiting roles, booked amounts, the supply that it has seen
//! ```
//!
//! The runner decides on a copy that may be out of date, so the leader judges each claim again,
//! with the same code, which is in `caprock-leader-api`. `waiting` keeps the runner's demand.
//! `keeping` sets aside the resources of instances that are between two tasks.
//! `held` makes a claim wait for agents that have not answered recently.

pub(crate) mod held;
pub(crate) mod keeping;
pub(crate) mod waiting;

pub use caprock_leader_api::{
    AgentState, ClaimRefusal, Demand, InstancePlace, InstancePlaces, JobCall, Kept, Offered, Reach,
    ResourceClaim, Share, Stock, Supply, VolumeMove, Window, quota_allows,
};

use crate::call::Admitted;
use crate::context::StepContext;
use crate::effect::{Effect, Reply};
use crate::metrics;
use crate::state::LeaderState;
use held::Held;

impl LeaderState {
    fn job_call(&mut self, cx: &mut StepContext<'_>, held: Held) {
        let (request, caller, call) = (held.request, &held.caller, held.call);
        let known = cx.registry.framework(&held.framework);
        let Some(framework) = known.filter(|_| caller.is_job_runner) else {
            let text = "The job runner is not subscribed".to_owned();
            return cx.reply(request, Reply::Forbidden(text));
        };
        let checked = self.fence(cx, caller);
        if let Err(reply) = checked.and_then(|()| self.check_stream(framework, caller)) {
            return cx.reply(request, reply);
        }
        match call {
            JobCall::Demand(demand) => {
                let stream = self.sessions.of(&framework.id).map(|session| session.id);
                self.allocation.set_job_demand(cx, stream, demand);
                self.allocation.keeping_mut().is_informed = true;
                cx.accepted(request);
            }
            JobCall::Keep(places) => {
                self.keep_places(cx, places);
                cx.accepted(request);
            }
            JobCall::MoveVolume(moved) => self.move_volume(cx, request, &moved),
            JobCall::Extend(limits) => {
                for limit in limits {
                    crate::orders::extend_time_limit(cx, &self.agents, framework, limit);
                }
                cx.accepted(request);
            }
            JobCall::Ping(agents) => {
                self.probe_agents(cx, agents);
                cx.accepted(request);
            }
            JobCall::Claim(claim) => {
                let admitted = Admitted {
                    request,
                    framework,
                    principal: String::new(),
                    is_claim: true,
                    key: None,
                    previous_offers: &[],
                    denied_operations: &caller.denied_operations,
                    denied_tasks: &caller.denied_tasks,
                };
                self.claim(cx, &admitted, claim);
            }
        }
    }

    fn claim(&mut self, cx: &mut StepContext<'_>, admitted: &Admitted<'_>, claim: ResourceClaim) {
        if !admitted.framework.roles.contains(&claim.role) {
            let text = format!("The job runner does not have the role '{}'", claim.role);
            return cx.reply(admitted.request, Reply::BadRequest(text));
        }
        cx.metrics.count("master/messages_launch_tasks");
        // A framework with a lower share must not lose freed resources to a claim that was faster.
        self.allocate_now(cx, claim.shares.keys());
        let rescinded = match self.allocation.supply().judge(&claim) {
            Ok(rescinded) => rescinded,
            Err(refusal) => {
                cx.metrics.count(metrics::CLAIMS_REFUSED);
                return cx.reply(admitted.request, Reply::Conflict(refusal.to_string()));
            }
        };
        let returning = self
            .allocation
            .supply()
            .kept_for(&claim)
            .map(|(agent, kept)| {
                let resources = claim.shares[agent].resources.allocated_to(&claim.role);
                (agent.clone(), kept.instance, resources)
            });
        let mut offers = self.offer_handler();
        for (_, offer) in &rescinded {
            offers.rescind_with_grace(cx, &offer.id);
        }
        offers.launch_claim(cx, admitted, claim);
        if let Some(launch) = returning {
            (self.allocation.keeping_mut()).note_launch(&self.agents, launch);
        }
        if !rescinded.is_empty() {
            // The rest is offered again at once, so that the next claim sees the same shares.
            let agents = rescinded.iter().map(|(agent, _)| agent);
            self.allocation.jobs.pass(agents.clone());
            self.allocate_now(cx, agents);
        }
    }

    /// Adds answered claims and drains to the supply, and wakes the runner if its waiting jobs have
    /// not seen the supply.
    pub(crate) fn publish_supply(&mut self, cx: &mut StepContext<'_>) {
        if std::mem::take(&mut self.allocation.jobs.is_supply_outdated) {
            self.refresh_allocator(cx.registry, Some(cx.now));
        }
        let serial = self.allocation.supply().serial;
        let stream = self.allocation.jobs.stream_to_notify(serial);
        if stream.is_some_and(|it| self.sessions.framework_of(it).is_some()) {
            cx.out.push(Effect::WakeJobRunner);
        }
    }
}
