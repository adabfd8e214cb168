//! Framework disconnection and permanent removal (Mesos: Master::disconnect, failoverFramework and
//! removeFramework).

use std::collections::BTreeSet;

use caprock_model::log_line::LogLine;
use caprock_model::{AgentId, DurationMs, FrameworkId, Millis};
use caprock_proto::caprock::registry::{DisconnectFramework, RemoveFramework, entry::Command};
use caprock_registry::{Framework, Outcome};

use crate::context::StepContext;
use crate::effect::Reply;
use crate::faults::{self, Fault};
use crate::frameworks::grace::time_to_return;
use crate::input::{RequestId, TimerKey};
use crate::operator::caller::OperatorCaller;
use crate::orders;
use crate::proposals::{Pending, Verdict};
use crate::state::LeaderState;

/// A removal that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingFrameworkRemoval {
    pub framework: FrameworkId,
    /// The call that requested the removal, or `None` if the failover timeout expired.
    pub request: Option<RequestId>,
}

impl LeaderState {
    /// Handles a closed stream: the framework's offers are freed, and its failover timeout starts.
    pub(crate) fn framework_disconnected(&mut self, cx: &mut StepContext<'_>, id: &FrameworkId) {
        self.offer_handler().discard_of_framework_with_grace(cx, id);
        self.filters.forget_framework(id);
        // A subscription that is already in the log replaces the closed one.
        if self.sessions.is_opening(id) {
            return;
        }
        let Some(framework) = cx.registry.framework(id) else {
            return;
        };
        let has_left = self.departures.has_left(id);
        let timeout = match faults::is(Fault::RemoveAtOnce) {
            true => DurationMs::ZERO,
            false => time_to_return(cx.config, framework, has_left),
        };
        let deadline = cx.now + timeout;
        self.propose_disconnect(cx, id, deadline);
        if timeout == DurationMs::ZERO {
            self.propose_expiry(cx, id, deadline);
        }
    }

    pub(crate) fn propose_disconnect(
        &mut self,
        cx: &mut StepContext<'_>,
        id: &FrameworkId,
        deadline: Millis,
    ) {
        let command = DisconnectFramework {
            framework_id: id.to_string(),
            deadline_ms: deadline.0,
            has_left: self.departures.has_left(id),
        };
        self.disconnecting.insert(id.clone());
        let pending = Pending::Disconnect {
            framework: id.clone(),
        };
        self.proposals
            .propose(cx, Command::DisconnectFramework(command), pending);
    }

    pub(crate) fn disconnect_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        id: &FrameworkId,
        verdict: &Verdict,
    ) {
        self.disconnecting.remove(id);
        match verdict {
            Verdict::Applied(..) => {
                let deadline = cx.registry.framework(id).and_then(|known| known.deadline);
                if let Some(deadline) = deadline {
                    cx.wake(deadline, TimerKey::FrameworkDeadline(id.to_string()));
                }
            }
            Verdict::Rejected(_) => {}
            Verdict::NotCommitted | Verdict::Unknown => {
                // Without a deadline in the log the framework would never be removed, so the timer
                // retries.
                let at = cx.now + cx.config.retry_delay;
                cx.wake(at, TimerKey::FrameworkDeadline(id.to_string()));
            }
        }
    }

    /// Handles a disconnected framework's timer: its timeout has expired, or its disconnection is
    /// not logged yet.
    pub(crate) fn framework_deadline(&mut self, cx: &mut StepContext<'_>, id: &FrameworkId) {
        let doubtful = self.doubtful_removals.remove(id);
        let Some(framework) = cx.registry.framework(id) else {
            // The removal was applied but its result was lost, so the agents have not been
            // notified.
            if doubtful {
                self.framework_removed(cx, id, &Outcome::Applied);
            }
            return;
        };
        if self.sessions.is_connected(id) || self.sessions.is_opening(id) {
            return;
        }
        if framework.subscribed {
            return self.framework_disconnected(cx, id);
        }
        let Some(deadline) = framework.deadline else {
            return;
        };
        if faults::is(Fault::RemoveNever) {
            return;
        }
        let due = self.removal_due(cx, framework, deadline);
        if cx.now < due {
            return cx.wake(due, TimerKey::FrameworkDeadline(id.to_string()));
        }
        cx.log(LogLine::info("framework failover timeout expired").framework(id));
        self.propose_expiry(cx, id, deadline);
    }

    /// Returns when a disconnected framework is removed. The deadline in the log uses the clock of
    /// the leader that wrote it, which may be off by hours. After an election the framework
    /// therefore gets its full timeout again, as in Mesos.
    pub(crate) fn removal_due(
        &self,
        cx: &StepContext<'_>,
        framework: &Framework,
        deadline: Millis,
    ) -> Millis {
        let timeout = |has_left| time_to_return(cx.config, framework, has_left);
        let due = match self.recovered_frameworks.contains(&framework.id) {
            true => self.elected_at + timeout(framework.has_left),
            false => deadline,
        };
        // A scheduler that follows ZooKeeper to a Mesos master only seems to have left.
        self.displaced_at
            .map_or(due, |at| due.max(at + timeout(false)))
    }

    pub(crate) fn propose_expiry(
        &mut self,
        cx: &mut StepContext<'_>,
        id: &FrameworkId,
        deadline: Millis,
    ) {
        let command = RemoveFramework {
            framework_id: id.to_string(),
            cause: "its failover timeout has passed".to_owned(),
            expired_deadline_ms: Some(deadline.0),
        };
        let pending = PendingFrameworkRemoval {
            framework: id.clone(),
            request: None,
        };
        self.proposals.propose(
            cx,
            Command::RemoveFramework(command),
            Pending::RemoveFramework(pending),
        );
    }

    /// Handles a scheduler's TEARDOWN.
    pub(crate) fn propose_teardown(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        id: &FrameworkId,
        principal: String,
    ) {
        let (command, pending) = torn_down(request, id);
        self.proposals
            .propose_for(cx, principal, command, Pending::RemoveFramework(pending));
    }

    pub(crate) fn operator_teardown(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        id: &str,
    ) {
        let id = FrameworkId::from(id);
        if cx.registry.framework(&id).is_some() {
            let (command, pending) = torn_down(caller.request, &id);
            self.proposals.propose_operator_call(
                cx,
                caller,
                command,
                Pending::RemoveFramework(pending),
            );
        } else {
            // The error text matches Mesos (src/master/http.cpp, `_teardown`).
            let text = format!("No framework found with ID {id}");
            cx.reply(caller.request, Reply::BadRequest(text));
        }
    }

    pub(crate) fn framework_removal_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        pending: &PendingFrameworkRemoval,
        verdict: &Verdict,
    ) {
        match verdict {
            Verdict::Applied(outcome) => {
                if let Some(request) = pending.request {
                    cx.accepted(request);
                }
                self.framework_removed(cx, &pending.framework, outcome);
            }
            // The framework resubscribed in time, or another removal came first.
            Verdict::Rejected(_) => {
                if let Some(request) = pending.request {
                    cx.accepted(request);
                }
            }
            Verdict::NotCommitted | Verdict::Unknown => {
                if let Some(request) = pending.request {
                    cx.unavailable(request);
                }
                self.doubtful_removals.insert(pending.framework.clone());
                let key = TimerKey::FrameworkDeadline(pending.framework.to_string());
                cx.wake(cx.now + cx.config.retry_delay, key);
            }
        }
    }

    /// Handles a committed removal, and closes the scheduler's stream.
    pub(crate) fn framework_removed(
        &mut self,
        cx: &mut StepContext<'_>,
        id: &FrameworkId,
        outcome: &Outcome,
    ) {
        cx.log(LogLine::info("framework removed").framework(id));
        self.offer_handler().discard_of_framework(cx, id);
        self.filters.forget_framework(id);
        self.allocation.forget_framework(id);
        cx.metrics.forget_framework(id);
        self.recovered_frameworks.remove(id);
        self.awaited.remove(id);
        self.departures.forget(id);
        if let Some(session) = self.sessions.of(id).map(|session| session.id) {
            self.sessions.remove(session);
            cx.close(session);
        }
        for agent in self.agents_of(cx, id, outcome) {
            self.allocation.mark_dirty(cx, &agent);
            orders::shut_down_framework(cx, &self.agents, &agent, id);
        }
    }

    /// Returns the agents on which the removed framework may still have tasks or executors.
    fn agents_of(
        &self,
        cx: &StepContext<'_>,
        id: &FrameworkId,
        outcome: &Outcome,
    ) -> BTreeSet<AgentId> {
        let mut agents = BTreeSet::new();
        if let Outcome::Ended { tasks } = outcome {
            agents.extend(tasks.iter().map(|task| task.agent_id.clone()));
        }
        if let Some(completed) = cx.registry.completed_framework(id) {
            agents.extend(completed.executors.iter().map(|(agent, _)| agent.clone()));
            agents.extend(
                completed
                    .completed_tasks
                    .iter()
                    .map(|task| task.agent_id.clone()),
            );
        }
        agents
    }
}

fn torn_down(request: RequestId, id: &FrameworkId) -> (Command, PendingFrameworkRemoval) {
    let command = RemoveFramework {
        framework_id: id.to_string(),
        cause: "it was torn down".to_owned(),
        expired_deadline_ms: None,
    };
    let pending = PendingFrameworkRemoval {
        framework: id.clone(),
        request: Some(request),
    };
    (Command::RemoveFramework(command), pending)
}
