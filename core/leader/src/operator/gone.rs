//! MARK_AGENT_GONE: the agent will never come back (Mesos: src/master/http.cpp
//! `_markAgentGone`).

use caprock_model::AgentId;
use caprock_proto::caprock::registry::remove_agent::Removal;

use crate::agents::removal_reason::RemovalReason;
use crate::context::StepContext;
use crate::effect::Reply;
use crate::operator::caller::OperatorCaller;
use crate::state::LeaderState;

impl LeaderState {
    pub(super) fn mark_agent_gone(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        id: &AgentId,
    ) {
        let removed = cx.registry.removed_agent(id);
        if removed.is_some_and(|removed| removed.removal == Removal::Gone) {
            return cx.reply(caller.request, Reply::Ok);
        }
        if cx.registry.agent(id).is_none() {
            let text = format!("Agent {id} is unknown");
            return cx.reply(caller.request, Reply::NotFound(text));
        }
        if self.agents.peer(id).is_some_and(|peer| peer.removing) {
            let text = format!("Agent {id} is being removed from the cluster");
            return cx.reply(caller.request, Reply::Unavailable(text));
        }
        self.propose_agent_removal(cx, id, RemovalReason::MarkedGone, Some(caller));
    }
}
