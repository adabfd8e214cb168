//! Runs the allocator, borrowing only the parts of the leader's state that it needs.

use std::collections::BTreeSet;

use caprock_allocator::{Grant, JobsTurn, Placement};
use caprock_model::{AgentId, DurationMs, Millis};
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::Registry;

use super::mirror::Mirror;
use super::pace::Work;
use super::restrictions::Known;
use super::{Allocation, Cluster};
use crate::agents::Agents;
use crate::claims::keeping::precaution;
use crate::claims::{Demand, InstancePlaces};
use crate::context::StepContext;
use crate::frameworks::event_streams::Sessions;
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
        self.release_abandoned_places(cx);
        self.refresh(cx.registry, Some(cx.now));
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

    /// Gives up the places of instances if no job runner looks after them.
    fn release_abandoned_places(&mut self, cx: &mut StepContext<'_>) {
        let allocation = &mut *self.allocation;
        let is_subscribed = allocation.jobs.stream.is_some();
        if allocation
            .policy
            .keeping
            .is_abandoned(cx.now, is_subscribed)
        {
            allocation.set_places(cx, self.agents, InstancePlaces::default());
            allocation.set_job_demand(cx, None, Demand::default());
        }
    }

    /// Books those of these agents, or of all, on which this leader may not know a place yet. The
    /// runner's first demand replaces the bookings.
    fn book_unknown_places(&mut self, registry: &Registry, agents: Option<&BTreeSet<AgentId>>) {
        if self.allocation.policy.keeping.awaits_runner(registry) {
            let named = agents
                .into_iter()
                .flatten()
                .filter_map(|id| registry.agent(id));
            let agents = named.chain(registry.agents().take_while(|_| agents.is_none()));
            let booked = agents.filter_map(|it| Some((it.id.clone(), precaution(registry, it)?)));
            self.allocation.jobs.demand.booked.extend(booked);
        }
    }

    fn run(&mut self, cx: &mut StepContext<'_>) -> Vec<Grant> {
        self.refresh(cx.registry, Some(cx.now));
        let allocation = &mut *self.allocation;
        if (allocation.jobs.stream).is_some_and(|it| self.sessions.framework_of(it).is_none()) {
            allocation.set_job_demand(cx, None, Demand::default());
        }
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
        if !allocation.mirror.is_wanted() {
            self.follow_turns(None, Vec::new());
            return Vec::new();
        }
        if dirty.is_empty() && !everything {
            return Vec::new();
        }
        allocation.waited = asked_at.map(|at| cx.now.since(at));
        let (grants, work) = self.cycle(cx, (!everything).then_some(&dirty));
        let allocation = &mut *self.allocation;
        let limits = (cx.config.batch_delay, cx.config.allocation_interval);
        allocation.pace.ran(cx.now, work, everything, limits);
        if !allocation.round.is_finished() {
            allocation.ask_for_run(cx, DurationMs::ZERO);
        }
        cx.metrics.count(metrics::ALLOCATION_RUNS);
        grants
    }

    /// Runs the allocator on those of these agents that wait for a run.
    pub fn run_now<'i>(
        &mut self,
        cx: &StepContext<'_>,
        agents: impl Iterator<Item = &'i AgentId>,
    ) -> Vec<Grant> {
        self.refresh(cx.registry, Some(cx.now));
        let allocation = &mut *self.allocation;
        if !allocation.mirror.is_wanted() {
            return Vec::new();
        }
        let dirty: BTreeSet<AgentId> = agents.filter_map(|id| allocation.dirty.take(id)).collect();
        match dirty.is_empty() {
            true => Vec::new(),
            false => self.cycle(cx, Some(&dirty)).0,
        }
    }

    /// Runs one cycle over these agents, or over all.
    fn cycle(
        &mut self,
        cx: &StepContext<'_>,
        agents: Option<&BTreeSet<AgentId>>,
    ) -> (Vec<Grant>, Work) {
        self.book_unknown_places(cx.registry, agents);
        let allocation = &mut *self.allocation;
        allocation.seed = allocation.seed.wrapping_add(1);
        let seed = allocation.seed;
        let Mirror {
            allocator,
            constraints,
            supply,
            ..
        } = &mut *allocation.mirror;
        let mut known = Known::new(
            cx.registry,
            cx.now,
            self.filters,
            self.offers,
            &allocation.failures,
            constraints,
            &allocation.jobs,
        );
        let roles = allocation.jobs.demand.roles.iter();
        known.job_roles.extend(roles.map(|role| {
            let used = supply
                .roles
                .get(role)
                .map(|it| it.allocated_to_jobs.clone());
            (role.clone(), used.unwrap_or_default())
        }));
        let grants = match agents {
            Some(agents) => allocator.cycle(seed, agents, &known),
            None => allocator.cycle_all(seed, &known),
        };
        let work = Work {
            agents: agents.map_or(self.agents.connected().size(), BTreeSet::len),
            questions: known.questions(),
            offers: grants.len(),
        };
        let turns = allocator.take_turns();
        self.follow_turns(agents, turns);
        (grants, work)
    }

    /// Shows in the supply on which of the `visited` agents, or of all, it is now the jobs' turn.
    fn follow_turns(&mut self, visited: Option<&BTreeSet<AgentId>>, turns: Vec<JobsTurn>) {
        let Allocation { mirror, jobs, .. } = &mut *self.allocation;
        let mut given = BTreeSet::new();
        for JobsTurn { agent, roles } in turns {
            // The cycle may have added a role, which the next refresh removes if it is idle.
            for role in &roles {
                self.offers.touch_role(role);
            }
            mirror.set_turn(&agent, Some(roles));
            given.insert(agent);
        }
        for agent in jobs.follow_cycle(visited, given, mirror.supply.serial) {
            mirror.set_turn(&agent, None);
        }
    }

    /// Tells the allocator what has changed since its last run. A standby has no `now`.
    pub fn refresh(&mut self, registry: &Registry, now: Option<Millis>) {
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
        mirror.refresh(&cluster, touched, now);
        mirror.follow_revivals(self.filters.revivals());
    }
}
