//! Periodically reconciles the in-memory state with the registry. A proposal with an unknown
//! outcome can make them diverge, and the registry is authoritative.

use caprock_model::FrameworkId;
use caprock_registry::Outcome;

use crate::agents::removal::PendingAgentRemoval;
use crate::context::StepContext;
use crate::state::LeaderState;

impl LeaderState {
    pub(crate) fn sweep(&mut self, cx: &mut StepContext<'_>) {
        let window = cx.registry.idempotency_window();
        (self.proposals.log_age).note(cx.now, cx.registry.applied(), window);
        self.pending_accepts.expire_reports(cx.now, window);
        self.probe_doubts(cx);
        self.rescinded.forget_old(cx.now);
        self.task_handler().sweep_exits(cx);
        self.sweep_streams(cx);
        self.sweep_subscriptions(cx);
        self.sweep_imported(cx);
        self.sweep_agents(cx);
        self.sweep_unresolved(cx);
        self.check_maintenance_schedule(cx);
        self.advance_drains(cx);
        self.advance_vacating(cx);
        self.offer_handler().make_inverse_offers(cx);
    }

    /// Closes the streams of removed frameworks.
    fn sweep_streams(&mut self, cx: &mut StepContext<'_>) {
        let removed: Vec<FrameworkId> = self
            .sessions
            .frameworks()
            .map(|(id, _)| id)
            .filter(|id| cx.registry.framework(id).is_none())
            .cloned()
            .collect();
        for id in removed {
            self.framework_removed(cx, &id, &Outcome::Applied);
        }
    }

    /// Handles subscriptions without a stream, and frameworks that never subscribed.
    fn sweep_subscriptions(&mut self, cx: &mut StepContext<'_>) {
        let registry = cx.registry;
        for framework in registry.frameworks() {
            let id = &framework.id;
            let expected = self.sessions.is_connected(id)
                || self.sessions.is_opening(id)
                || self.disconnecting.contains(id);
            if expected {
                continue;
            }
            if framework.subscribed {
                self.framework_disconnected(cx, id);
            } else if framework.deadline.is_none() {
                self.await_scheduler(cx, framework);
            }
        }
    }

    /// Handles attached agents that are missing or unreachable in the log.
    fn sweep_agents(&mut self, cx: &mut StepContext<'_>) {
        for agent in self.agents.stale(cx.registry) {
            let pending = PendingAgentRemoval::unreported(cx, &agent);
            self.agent_was_removed(cx, &pending);
        }
    }
}
