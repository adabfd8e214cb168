//! Limits how fast missing agents are marked unreachable. The rate is at most
//! `--agent-removal-rate-limit`, and marking stops while so many agents are missing that a network
//! or master failure is the more likely cause.

use std::collections::{BTreeSet, VecDeque};

use caprock_model::log_line::LogLine;
use caprock_model::{AgentId, DurationMs, Millis};

use crate::agents::removal_reason::RemovalReason;
use crate::agents::{Peer, Presence};
use crate::config::{Config, RateLimit};
use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::input::TimerKey;
use crate::metrics;
use crate::state::LeaderState;

const MASS_LOSS: &str = "ALARM: too many agents are missing; none will be marked unreachable \
                         until some return or are marked gone";

/// Missing agents that wait to be marked unreachable.
#[derive(Debug, Default)]
pub(crate) struct RemovalLimit {
    /// The queue, oldest first.
    queue: VecDeque<(AgentId, RemovalReason)>,
    queued: BTreeSet<AgentId>,
    /// The earliest time at which the next agent may be marked.
    next_at: Millis,
    /// The number of missing agents, while it exceeds the threshold.
    alarm: Option<usize>,
    /// When the missing agents were last counted.
    counted_at: Option<Millis>,
}

impl RemovalLimit {
    /// Returns the number of missing agents if marking is paused because there are too many.
    pub fn alarm(&self) -> Option<usize> {
        self.alarm
    }

    /// Shortens the wait for the next turn if the rate has risen.
    pub fn follow_rate(&mut self, cx: &mut StepContext<'_>) {
        self.next_at = self.next_at.min(cx.now + interval(cx.config));
        if !self.queue.is_empty() {
            cx.wake(self.next_at.max(cx.now), TimerKey::GiveUpAgent);
        }
    }
}

/// Returns the time between two agents of the queue. The queue can outlast its limit.
fn interval(config: &Config) -> DurationMs {
    let limit = config.agent_removal_rate_limit;
    limit.map_or(DurationMs::ZERO, RateLimit::interval)
}

/// Returns whether a queued agent is still missing.
fn is_still_due(config: &Config, peer: &Peer) -> bool {
    let attached = matches!(peer.presence, Presence::Attached(_));
    let answers = peer.pings.misses() < config.max_agent_ping_timeouts.max(1);
    !(peer.removing || attached && answers)
}

impl LeaderState {
    /// Handles an agent that has been missing for too long. It is marked unreachable now, queued
    /// behind others, or left alone while too many agents are missing.
    pub(crate) fn handle_missing_agent(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        reason: RemovalReason,
    ) {
        let known = self.agents.peer(agent);
        if known.is_none_or(|peer| peer.removing) || self.removal_limit.queued.contains(agent) {
            return;
        }
        // Thousands of agents may be due at the same time, and each count visits all agents.
        if self.removal_limit.counted_at != Some(cx.now) {
            self.check_mass_loss(cx);
        }
        if self.removal_limit.alarm.is_some() || self.waits_for_turn(cx, agent) {
            // A ping or this timer will detect the missing agent again.
            let at = cx.now + cx.config.agent_ping_timeout;
            return cx.wake(at, TimerKey::AgentDeadline(agent.to_string()));
        }
        if cx.config.agent_removal_rate_limit.is_none() {
            return self.mark_unreachable(cx, agent, reason);
        }
        cx.metrics.count(metrics::UNREACHABLE_SCHEDULED);
        self.removal_limit.queued.insert(agent.clone());
        self.removal_limit.queue.push_back((agent.clone(), reason));
        if self.removal_limit.queue.len() == 1 {
            let at = self.removal_limit.next_at.max(cx.now);
            cx.wake(at, TimerKey::GiveUpAgent);
        }
    }

    /// Marks the next queued agent unreachable if the rate limit allows it.
    pub(crate) fn remove_next_missing_agent(&mut self, cx: &mut StepContext<'_>) {
        if cx.now < self.removal_limit.next_at {
            return cx.wake(self.removal_limit.next_at, TimerKey::GiveUpAgent);
        }
        self.check_mass_loss(cx);
        if self.removal_limit.alarm.is_some() {
            let at = cx.now + cx.config.agent_ping_timeout;
            return cx.wake(at, TimerKey::GiveUpAgent);
        }
        while let Some((agent, reason)) = self.removal_limit.queue.pop_front() {
            self.removal_limit.queued.remove(&agent);
            let peer = self.agents.peer(&agent);
            if !peer.is_some_and(|peer| is_still_due(cx.config, peer)) {
                cx.log(LogLine::info("agent reregistered before its removal").agent(&agent));
                cx.metrics.count(metrics::UNREACHABLE_CANCELED);
                continue;
            }
            if self.waits_for_turn(cx, &agent) {
                cx.metrics.count(metrics::UNREACHABLE_CANCELED);
                let at = cx.now + cx.config.agent_ping_timeout;
                cx.wake(at, TimerKey::AgentDeadline(agent.to_string()));
                continue;
            }
            self.mark_unreachable(cx, &agent, reason);
            self.removal_limit.next_at = cx.now + interval(cx.config);
            break;
        }
        if !self.removal_limit.queue.is_empty() {
            cx.wake(self.removal_limit.next_at, TimerKey::GiveUpAgent);
        }
    }

    /// Returns whether an agent has connected, but this leader has not asked it to attach yet.
    fn waits_for_turn(&self, cx: &StepContext<'_>, agent: &AgentId) -> bool {
        let known = cx.registry.agent(agent);
        known.is_some_and(|known| self.agents.waiting_session(known).is_some())
    }

    /// Returns whether an agent counts as missing, which requires an absence of at least one ping
    /// timeout.
    fn is_missing(&self, cx: &StepContext<'_>, agent: &AgentId, peer: &Peer) -> bool {
        let tolerated = cx.config.max_agent_ping_timeouts / 2;
        let away = |since: Millis| cx.now >= since + cx.config.agent_ping_timeout;
        let is_silent = peer.pings.misses() > tolerated;
        let is_absent = match peer.presence {
            Presence::Attached(_) => is_silent,
            Presence::Recovered => away(self.announced_by),
            // A silent agent stays missing when its stream eventually breaks.
            Presence::Disconnected { since, .. } => is_silent || away(since),
        };
        is_absent && !self.waits_for_turn(cx, agent)
    }

    /// Raises or clears the mass loss alarm.
    pub(crate) fn check_mass_loss(&mut self, cx: &mut StepContext<'_>) {
        let staying = self.agents.peers().filter(|(_, peer)| !peer.removing);
        let (mut all, mut missing, mut recovered) = (0_usize, 0_usize, 0_usize);
        for (agent, peer) in staying {
            all += 1;
            if self.is_missing(cx, agent, peer) {
                missing += 1;
                recovered += usize::from(peer.presence == Presence::Recovered);
            }
        }
        let exceeds = |count: usize, percent: usize| count * 100 > all * percent;
        let mass =
            missing >= cx.config.mass_loss_minimum && exceeds(missing, cx.config.mass_loss_percent);
        let many = mass || exceeds(recovered, cx.config.recovery_removal_limit_percent);
        let many = many && !faults::is(Fault::GiveUpMasses);
        match (many, self.removal_limit.alarm) {
            (true, None) => cx.log(LogLine::warn(MASS_LOSS).detail(format!(
                "{missing} of {all} agents are missing, {recovered} of them since the election"
            ))),
            (false, Some(_)) => {
                cx.log(
                    LogLine::info("mass agent loss alarm cleared")
                        .detail(format!("{missing} of {all} agents are missing")),
                );
            }
            (true, Some(_)) | (false, None) => {}
        }
        self.removal_limit.alarm = many.then_some(missing);
        self.removal_limit.counted_at = Some(cx.now);
    }
}
