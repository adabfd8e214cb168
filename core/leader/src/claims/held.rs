//! Holds a claim until each of its agents has answered recently.
//!
//! A machine may have died a moment ago. A launch that is in the log cannot be withdrawn, because
//! any later leader may send it, so its job would wait for `lost_after`. The leader therefore pings
//! an agent that has been quiet, and asks one that is only in sync to attach. If the agent stays
//! silent, it leaves the supply and the claim is refused, which costs the job no retry.
//!
//! Later calls of the runner wait behind a held claim, because they assume that it was judged.

use std::collections::{BTreeSet, VecDeque};

use caprock_model::log_line::LogLine;
use caprock_model::{AgentId, DurationMs, FrameworkId, Millis};
use caprock_proto::caprock::session::{Ping, from_master};

use super::JobCall;
use crate::agents::Agents;
use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::input::{AgentSessionId, Caller, RequestId, TimerKey};
use crate::orders;
use crate::state::LeaderState;

/// How long the first held claim waits for agents to attach. It is short because the whole runner
/// waits with it, and an agent that is merely slow returns to the supply when it attaches.
const ATTACH_TIMEOUT: DurationMs = DurationMs(200);
/// How long claims wait after the last ping or answer. Counting from the last answer keeps a leader
/// that works through thousands of them from mistaking its own backlog for silence.
const PING_TIMEOUT: DurationMs = DurationMs(500);

/// A call of the job runner that has not been carried out.
#[derive(Debug)]
pub(crate) struct Held {
    pub request: RequestId,
    pub caller: Caller,
    pub framework: FrameworkId,
    pub call: JobCall,
}

impl Held {
    /// Returns the agents on which this call launches tasks.
    fn agents(&self) -> impl Iterator<Item = &AgentId> {
        let shares = match &self.call {
            JobCall::Claim(claim) if !faults::is(Fault::LaunchUnasked) => Some(claim.shares.keys()),
            _ => None,
        };
        shares.into_iter().flatten()
    }

    /// Returns the streams of the agents that must attach before this call is judged.
    fn unattached(&self, agents: &Agents) -> Vec<AgentSessionId> {
        self.agents()
            .filter_map(|id| agents.in_sync_on(id))
            .collect()
    }
}

/// The held calls, in the order of their arrival. The runner makes no further calls until they are
/// answered, so they are at most those of one step.
#[derive(Debug, Default)]
pub(crate) struct HeldCalls {
    calls: VecDeque<Held>,
    /// The call for which a timer was last set.
    timed: Option<RequestId>,
    /// The agents that were pinged for these calls, and have not answered yet.
    pinged: BTreeSet<AgentId>,
    /// When the leader stops waiting for them.
    pings_expire_at: Millis,
    has_ping_timer: bool,
}

impl HeldCalls {
    pub fn requests(&self) -> impl Iterator<Item = RequestId> {
        self.calls.iter().map(|held| held.request)
    }

    pub fn note_answer(&mut self, now: Millis, agent: &AgentId) {
        if self.pinged.remove(agent) {
            self.pings_expire_at = now + PING_TIMEOUT;
        }
    }

    fn take_ready(&mut self, agents: &Agents) -> Option<Held> {
        // An agent whose stream has closed cannot answer, and has left the supply.
        let is_awaited = |id: &AgentId| {
            agents.in_sync_on(id).is_some()
                || (self.pinged.contains(id) && agents.attached_session(id).is_some())
        };
        self.calls
            .pop_front_if(|held| !held.agents().any(is_awaited))
    }

    /// Pings an agent, unless it already owes an answer.
    fn ping(&mut self, cx: &mut StepContext<'_>, agent: &AgentId, session: AgentSessionId) {
        if !self.pinged.insert(agent.clone()) {
            return;
        }
        let ping = Ping {
            sequence: 0,
            attached: true,
        };
        cx.to_agent(session, from_master::Message::Ping(ping));
        self.pings_expire_at = cx.now + PING_TIMEOUT;
        if !std::mem::replace(&mut self.has_ping_timer, true) {
            cx.wake(self.pings_expire_at, TimerKey::ClaimPings);
        }
    }
}

impl LeaderState {
    /// Queues a call, and asks its agents to answer, or to attach without waiting for their turns.
    pub(crate) fn hold_job_call(&mut self, cx: &mut StepContext<'_>, held: Held) {
        for session in held.unattached(&self.agents) {
            if self.agents.end_wait(session) {
                self.pace.remove(session);
                orders::greet(cx, &self.agents, session);
            }
        }
        for agent in held.agents() {
            if self.agents.needs_ping(agent, cx.now)
                && let Some(session) = self.agents.attached_session(agent)
            {
                self.held_job_calls.ping(cx, agent, session);
            }
        }
        self.held_job_calls.calls.push_back(held);
    }

    /// Carries out the held calls up to the first claim whose agents have not all answered.
    pub(crate) fn release_job_calls(&mut self, cx: &mut StepContext<'_>) {
        while let Some(held) = self.held_job_calls.take_ready(&self.agents) {
            // The runner's calls must not overtake earlier status updates.
            self.task_handler().flush_updates(cx);
            self.job_call(cx, held);
        }
        let HeldCalls { calls, timed, .. } = &mut self.held_job_calls;
        if let Some(first) = calls.front()
            && timed.replace(first.request) != Some(first.request)
            && !first.unattached(&self.agents).is_empty()
        {
            cx.wake(cx.now + ATTACH_TIMEOUT, TimerKey::HeldClaim(first.request));
        }
    }

    /// Stops waiting for the agents of this claim to attach, if it is still held.
    pub(crate) fn held_claim_expired(&mut self, cx: &mut StepContext<'_>, request: RequestId) {
        let first = self.held_job_calls.calls.front();
        let Some(held) = first.filter(|held| held.request == request) else {
            return;
        };
        for session in held.unattached(&self.agents) {
            self.attach_timed_out(cx, session);
        }
    }

    /// Withholds all agents from jobs that have not answered, so that the runner waits only once
    /// for a dead rack.
    pub(crate) fn claim_pings_expired(&mut self, cx: &mut StepContext<'_>) {
        let held = &mut self.held_job_calls;
        if cx.now < held.pings_expire_at && !held.pinged.is_empty() {
            return cx.wake(held.pings_expire_at, TimerKey::ClaimPings);
        }
        held.has_ping_timer = false;
        for agent in std::mem::take(&mut held.pinged) {
            let line = LogLine::info("agent does not answer; placing jobs elsewhere");
            cx.log(line.agent(&agent));
            self.agents.mark_overdue(&agent);
            self.republish_agent(&agent);
        }
    }
}
