//! Applies changed settings to a running leader. Most are read where they are used; this module
//! handles those that have been copied into timers, into the allocator or to agents.
//!
//! A timer that repeats uses its new interval from its next round. The deadline of a disconnected
//! framework is in the log, and stays.

use crate::agents::Presence;
use crate::config::Config;
use crate::context::StepContext;
use crate::input::TimerKey;
use crate::state::LeaderState;

/// Returns the settings with which a term continues that has run with `current` so far.
///
/// An attached agent reconnects if no ping arrives in the time that it was given. A longer ping
/// timeout therefore keeps the interval until the next election, and allows more misses instead.
pub(crate) fn within_term(current: &Config, wanted: &Config) -> Config {
    let mut config = wanted.clone();
    let interval = current.agent_ping_timeout;
    if interval.0 > 0 && wanted.agent_ping_timeout > interval {
        let misses = i64::from(wanted.max_agent_ping_timeouts);
        let total_ms = wanted.agent_ping_timeout.0.saturating_mul(misses);
        let misses = total_ms.unsigned_abs().div_ceil(interval.0.unsigned_abs());
        config.agent_ping_timeout = interval;
        config.max_agent_ping_timeouts = u32::try_from(misses).unwrap_or(u32::MAX);
    }
    config
}

impl LeaderState {
    /// Continues under `cx.config`, which has replaced `before`.
    pub(crate) fn configured(&mut self, cx: &mut StepContext<'_>, before: &Config) {
        self.allocation.configure(cx.config);
        self.refresh_allocator(cx.registry, Some(cx.now));
        self.allocation.request_allocation(cx);
        self.write_history_limits(cx);
        if cx.config.agent_reregister_timeout != before.agent_reregister_timeout {
            self.rearm_agent_deadlines(cx);
        }
        if cx.config.agent_removal_rate_limit != before.agent_removal_rate_limit {
            self.removal_limit.follow_rate(cx);
        }
        if cx.config.offer_timeout != before.offer_timeout {
            self.expire_outstanding_offers(cx);
        }
    }

    /// Applies a new timeout to the outstanding offers, because it is usually set to take them from
    /// a framework that does not answer. An offer that has an earlier deadline keeps it.
    fn expire_outstanding_offers(&self, cx: &mut StepContext<'_>) {
        let Some(timeout) = cx.config.offer_timeout else {
            return;
        };
        for id in self.offers.view().keys().chain(self.inverse.view().keys()) {
            cx.wake(cx.now + timeout, TimerKey::OfferExpiry(id.to_string()));
        }
    }

    /// Proposes the limits of the history if they have changed. Every entry carries them, but an
    /// idle cluster writes none.
    pub(crate) fn write_history_limits(&mut self, cx: &mut StepContext<'_>) {
        let history = cx.registry.history_limits();
        if history.is_some_and(|stored| stored != cx.config.history) {
            self.propose_barrier(cx);
        }
    }

    /// Sets new timers for the absent agents. The old ones do nothing if they fire too early.
    fn rearm_agent_deadlines(&self, cx: &mut StepContext<'_>) {
        let absent_since = |presence: Presence| match presence {
            Presence::Attached(_) => None,
            Presence::Recovered => Some(self.elected_at),
            Presence::Disconnected { since, .. } => Some(since),
        };
        let peers = self.agents.peers();
        let absent = peers.filter_map(|(id, peer)| Some((id, absent_since(peer.presence)?)));
        for (agent, since) in absent {
            let at = (since + cx.config.agent_reregister_timeout).max(cx.now);
            cx.wake(at, TimerKey::AgentDeadline(agent.to_string()));
        }
    }
}
