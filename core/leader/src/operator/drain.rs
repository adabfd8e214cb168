//! DRAIN_AGENT, DEACTIVATE_AGENT and REACTIVATE_AGENT, which control whether an agent may receive
//! new tasks and keep its existing ones (Mesos: `_drainAgent` and related functions in
//! src/master/http.cpp).

use caprock_model::log_line::LogLine;
use caprock_model::{AgentId, DurationMs, Invalid};
use caprock_proto::caprock::registry::{
    DeactivateAgent, DrainAgent, ReactivateAgent, entry::Command,
};
use caprock_proto::google::protobuf::Duration;
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::{AgentId as ProtoAgentId, DrainConfig, DurationInfo};
use caprock_registry::{Agent, Rejection};

use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::{ProposalId, RequestId};
use crate::operator::caller::OperatorCaller;
use crate::orders;
use crate::proposals::{Doubt, Pending, Verdict};
use crate::state::LeaderState;

/// A drain, deactivation or reactivation that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingAgentCall {
    pub request: RequestId,
    agent: AgentId,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Drain,
    /// A drain in progress is repeated with a grace period of zero, which ends its wait for
    /// jobs. This works with clients and masters that do not know `force_after`.
    ForcedDrain,
    Deactivate,
    Reactivate,
}

/// Converts a duration of the call to the API's units. Errors use Mesos' text.
fn duration_of(field: &str, given: Option<&Duration>) -> Result<Option<DurationInfo>, Invalid> {
    let Some(given) = given else {
        return Ok(None);
    };
    let seconds = given.seconds.checked_mul(1_000_000_000);
    match seconds.and_then(|it| it.checked_add(i64::from(given.nanos))) {
        None => Err(Invalid(format!("'{field}' is too long"))),
        Some(..0) => Err(Invalid(format!("Expecting '{field}' to be non-negative"))),
        Some(nanoseconds) => Ok(Some(DurationInfo { nanoseconds })),
    }
}

fn command_of(call: &call::DrainAgent) -> Result<DrainAgent, Invalid> {
    let config = DrainConfig {
        max_grace_period: duration_of("max_grace_period", call.max_grace_period.as_ref())?,
        mark_gone: Some(call.mark_gone()),
    };
    let force_after = duration_of("force_after", call.force_after.as_ref())?;
    Ok(DrainAgent {
        agent_id: call.agent_id.value.clone(),
        config: Some(config),
        force_after_ms: force_after.map(|it| DurationMs::from(&it).0),
    })
}

impl LeaderState {
    pub(super) fn drain_agent(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        call: &call::DrainAgent,
    ) {
        let command = match command_of(call) {
            Ok(command) => command,
            Err(Invalid(text)) => return cx.reply(caller.request, Reply::BadRequest(text)),
        };
        let Some(agent) = self.agent_to_change(cx, caller.request, &call.agent_id) else {
            return;
        };
        let id = &agent.id;
        if !agent.capabilities.agent_draining {
            let text = format!("Agent {id} is not capable of AGENT_DRAINING");
            return cx.reply(caller.request, Reply::BadRequest(text));
        }
        if self.agents.peer(id).is_some_and(|peer| peer.removing) {
            let text = format!("Agent {id} is being removed from the cluster");
            return cx.reply(caller.request, Reply::Conflict(text));
        }
        let grace = command.config.and_then(|it| it.max_grace_period);
        let is_forced = agent.drain.is_some_and(|it| !it.finished)
            && command.force_after_ms.is_none()
            && grace.is_some_and(|it| DurationMs::from(&it) == DurationMs::ZERO);
        let kind = match is_forced {
            true => Kind::ForcedDrain,
            false => Kind::Drain,
        };
        self.propose_agent_call(cx, caller, &agent, Command::DrainAgent(command), kind);
    }

    pub(super) fn deactivate_agent(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        id: &ProtoAgentId,
    ) {
        if let Some(agent) = self.agent_to_change(cx, caller.request, id) {
            let command = Command::DeactivateAgent(DeactivateAgent {
                agent_id: agent.id.to_string(),
            });
            self.propose_agent_call(cx, caller, &agent, command, Kind::Deactivate);
        }
    }

    pub(super) fn reactivate_agent(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        id: &ProtoAgentId,
    ) {
        if let Some(agent) = self.agent_to_change(cx, caller.request, id) {
            let command = Command::ReactivateAgent(ReactivateAgent {
                agent_id: agent.id.to_string(),
                cancels_drain: self.agents.drains.is_postponed(&agent.id),
            });
            self.propose_agent_call(cx, caller, &agent, command, Kind::Reactivate);
        }
    }

    /// Returns the agent, whether or not it is reachable. If it is unknown, replies to the call and
    /// returns `None`.
    fn agent_to_change(
        &self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        id: &ProtoAgentId,
    ) -> Option<Agent> {
        let agent = cx.registry.agent(&AgentId::from(id));
        if agent.is_none() {
            let text = format!("Unknown agent {}", id.value);
            cx.reply(request, Reply::BadRequest(text));
        }
        agent.map(|agent| Agent::clone(agent))
    }

    fn propose_agent_call(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        agent: &Agent,
        command: Command,
        kind: Kind,
    ) {
        let pending = PendingAgentCall {
            request: caller.request,
            agent: agent.id.clone(),
            kind,
        };
        self.proposals
            .propose_operator_call(cx, caller, command, Pending::AgentCall(pending));
    }

    pub(crate) fn agent_call_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        pending: PendingAgentCall,
        verdict: &Verdict,
    ) {
        let reply = match verdict {
            Verdict::Applied(_) => {
                self.apply_agent_call(cx, &pending);
                Reply::Ok
            }
            // The agent existed when the call was validated.
            Verdict::Rejected(
                rejection @ (Rejection::UnknownAgent(_) | Rejection::AgentRemoved(_)),
            ) => Reply::Conflict(rejection.to_string()),
            Verdict::Rejected(rejection) => Reply::BadRequest(rejection.to_string()),
            Verdict::NotCommitted => return cx.unavailable(pending.request),
            Verdict::Unknown => {
                cx.unavailable(pending.request);
                return self.proposals.doubt(proposal, Doubt::AgentCall(pending));
            }
        };
        cx.reply(pending.request, reply);
    }

    /// Acts on what the registry says after a call. That is also right if a call with an unknown
    /// outcome was not applied. Its retry could not do it, because it may get the stored answer.
    pub(crate) fn apply_agent_call(&mut self, cx: &mut StepContext<'_>, call: &PendingAgentCall) {
        let id = &call.agent;
        let Some(agent) = cx.registry.agent(id) else {
            return;
        };
        // The job runner must know of a drain before it receives the failures that follow from it.
        self.republish_agent(id);
        match (call.kind, agent.drain) {
            (Kind::Deactivate, _) if agent.deactivated => {
                self.offer_handler().rescind_of_agent(cx, id);
            }
            (Kind::Drain | Kind::ForcedDrain, Some(drain)) => {
                self.offer_handler().rescind_of_agent(cx, id);
                cx.log(LogLine::info("draining an agent").agent(id));
                self.agents.drains.watch(cx.registry, id, cx.timestamp());
                if call.kind == Kind::ForcedDrain {
                    self.agents.drains.stop_waiting(id);
                }
                if !self.agents.drains.is_postponed(id) {
                    orders::drain(cx, &self.agents, id, &drain);
                }
            }
            (Kind::Reactivate, None) => {
                orders::reactivate(cx, &self.agents, id);
                self.allocation.mark_dirty(cx, id);
            }
            _ => {}
        }
    }
}
