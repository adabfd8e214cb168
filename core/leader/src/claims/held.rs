//! Holds a claim until its agents have answered this leader.
//!
//! An agent that is only in sync may have died with the previous leader. A launch that is in the
//! log cannot be withdrawn, because any later leader may send it, so its job would wait for
//! `lost_after`. The leader therefore asks the agent to attach first. If the agent stays silent, it
//! leaves the supply and the claim is refused, which costs the job no retry.
//!
//! Later calls of the runner wait behind a held claim, because they assume that it was judged.

use std::collections::VecDeque;

use caprock_model::{DurationMs, FrameworkId};

use super::JobCall;
use crate::agents::Agents;
use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::input::{AgentSessionId, Caller, RequestId, TimerKey};
use crate::orders;
use crate::state::LeaderState;

/// How long the first held claim waits. It is short because the whole runner waits with it, and an
/// agent that is merely slow loses nothing: it returns to the supply when it attaches.
const ANSWER_TIMEOUT: DurationMs = DurationMs(200);

/// A call of the job runner that has not been carried out.
#[derive(Debug)]
pub(crate) struct Held {
    pub request: RequestId,
    pub caller: Caller,
    pub framework: FrameworkId,
    pub call: JobCall,
}

impl Held {
    /// Returns the streams of the agents that must attach before this call is judged.
    fn awaited(&self, agents: &Agents) -> Vec<AgentSessionId> {
        match &self.call {
            JobCall::Claim(claim) if !faults::is(Fault::LaunchUnasked) => {
                let named = claim.shares.keys();
                named.filter_map(|id| agents.in_sync_on(id)).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// The held calls, in the order of their arrival. The runner makes no further calls until they are
/// answered, so they are at most those of one step.
#[derive(Debug, Default)]
pub(crate) struct HeldCalls {
    calls: VecDeque<Held>,
    /// The call for which a timer was last set.
    timed: Option<RequestId>,
}

impl HeldCalls {
    pub fn requests(&self) -> impl Iterator<Item = RequestId> {
        self.calls.iter().map(|held| held.request)
    }

    fn take_ready(&mut self, agents: &Agents) -> Option<Held> {
        self.calls
            .pop_front_if(|held| held.awaited(agents).is_empty())
    }
}

impl LeaderState {
    /// Queues a call, and asks its agents to attach without waiting for their turns.
    pub(crate) fn hold_job_call(&mut self, cx: &mut StepContext<'_>, held: Held) {
        for session in held.awaited(&self.agents) {
            if self.agents.end_wait(session) {
                self.pace.remove(session);
                orders::greet(cx, &self.agents, session);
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
        let HeldCalls { calls, timed } = &mut self.held_job_calls;
        if let Some(first) = calls.front()
            && timed.replace(first.request) != Some(first.request)
        {
            cx.wake(cx.now + ANSWER_TIMEOUT, TimerKey::HeldClaim(first.request));
        }
    }

    /// Stops waiting for the agents of this claim, if it is still held.
    pub(crate) fn held_claim_expired(&mut self, cx: &mut StepContext<'_>, request: RequestId) {
        let first = self.held_job_calls.calls.front();
        let Some(held) = first.filter(|held| held.request == request) else {
            return;
        };
        for session in held.awaited(&self.agents) {
            self.attach_timed_out(cx, session);
        }
    }
}
