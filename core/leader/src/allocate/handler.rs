//! Runs the allocator, borrowing only the parts of the leader's state that it needs.

use caprock_allocator::{Grant, Placement};
use caprock_model::DurationMs;
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::Registry;

use super::mirror::Mirror;
use super::pace::Work;
use super::restrictions::Known;
use super::{Allocation, Cluster};
use crate::agents::Agents;
use crate::context::StepContext;
use crate::frameworks::sessions::Sessions;
use crate::input::TimerKey;
use crate::metrics;
use crate::offers::Offers;
use crate::offers::filters::Filters;

pub(super) struct AllocationHandler<'a> {
    pub master: &'a MasterInfo,
    pub allocation: &'a mut Allocation,
    pub agents: &'a mut Agents,
    pub sessions: &'a mut Sessions,
    pub offers: &'a mut Offers,
    pub filters: &'a Filters,
}

impl AllocationHandler<'_> {
    /// Runs the allocator if a requested run is due. A full run may be delayed longer than a
    /// partial one.
    pub fn run_if_due(&mut self, cx: &mut StepContext<'_>) -> Vec<Grant> {
        let allocation = &mut *self.allocation;
        if allocation.wake_at.is_none_or(|at| cx.now < at) {
            return Vec::new();
        }
        allocation.wake_at = None;
        if !allocation.everything || cx.now >= allocation.pace.full(cx.now) {
            return self.run(cx);
        }
        allocation.everything = false;
        let asked_at = allocation.asked_at;
        let grants = self.run(cx);
        // The run over the remaining agents is still pending.
        self.allocation.asked_at = asked_at;
        self.allocation.request_allocation(cx);
        grants
    }

    /// Runs the periodic allocation, which lifts crash loop throttling and visits every agent on
    /// which something might be granted.
    pub fn run_at_interval(&mut self, cx: &mut StepContext<'_>) -> Vec<Grant> {
        self.refresh(cx.registry);
        let allocation = &mut *self.allocation;
        allocation.wake_at = None;
        allocation.is_settled = true;
        for agent in allocation.failures.lift() {
            allocation.mirror.allocator.wake(&agent);
        }
        if allocation.mirror.is_wanted() {
            let awake = allocation.mirror.allocator.awake();
            allocation.dirty.extend(awake.iter().cloned());
        }
        let grants = self.run(cx);
        let at = cx.now + cx.config.allocation_interval;
        cx.wake(at, TimerKey::AllocateAll);
        grants
    }

    fn run(&mut self, cx: &mut StepContext<'_>) -> Vec<Grant> {
        self.refresh(cx.registry);
        let allocation = &mut *self.allocation;
        let mut dirty = std::mem::take(&mut allocation.dirty);
        let mut everything = std::mem::take(&mut allocation.everything);
        let asked_at = allocation.asked_at.take();
        // Until the first interval, only attached agents are offered. The first framework to
        // resubscribe would otherwise get the whole cluster, and its offers would delay the others.
        if !allocation.is_settled
            && self.agents.has_any_in_sync()
            && std::mem::take(&mut everything)
        {
            dirty.extend(self.agents.attached_at().keys().cloned());
        }
        let most = cx.config.agents_per_run;
        // All other placement policies need to compare all agents.
        let may_slice = matches!(cx.config.placement, Placement::Random);
        if may_slice && self.agents.connected().size() > most {
            if std::mem::take(&mut everything) {
                allocation.round.begin(self.agents);
            }
            allocation.round.defer(most, &mut dirty);
        }
        allocation.round.add_slice(self.agents, most, &mut dirty);
        if !allocation.mirror.is_wanted() || (dirty.is_empty() && !everything) {
            return Vec::new();
        }
        allocation.waited = asked_at.map(|at| cx.now.since(at));
        allocation.seed = allocation.seed.wrapping_add(1);
        let seed = allocation.seed;
        let Mirror {
            allocator,
            constraints,
            ..
        } = &mut *allocation.mirror;
        let known = Known::new(
            cx.registry,
            cx.now,
            self.filters,
            self.offers,
            &allocation.failures,
            constraints,
        );
        let (grants, agents) = if everything {
            let agents = self.agents.connected().size();
            (allocator.cycle_all(seed, &known), agents)
        } else {
            (allocator.cycle(seed, &dirty, &known), dirty.len())
        };
        let work = Work {
            agents,
            questions: known.questions(),
            offers: grants.len(),
        };
        let limits = (cx.config.batch_delay, cx.config.allocation_interval);
        allocation.pace.ran(cx.now, work, everything, limits);
        if !allocation.round.is_finished() {
            allocation.ask_for_run(cx, DurationMs::ZERO);
        }
        cx.metrics.count(metrics::ALLOCATION_RUNS);
        grants
    }

    /// Tells the allocator what has changed since its last run.
    pub fn refresh(&mut self, registry: &Registry) {
        let (agents, frameworks) = (self.agents.take_touched(), self.sessions.take_touched());
        let touched = self.offers.take_touched().and(agents, frameworks);
        let Allocation { mirror, policy, .. } = &mut *self.allocation;
        let cluster = Cluster::new(
            registry,
            self.agents,
            self.offers,
            self.sessions,
            policy,
            self.master,
        );
        mirror.refresh(&cluster, touched);
        mirror.follow_revivals(self.filters.revivals());
    }
}
