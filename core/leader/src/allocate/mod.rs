//! Decides when the allocator runs and on which agents, and turns its grants into offers.
//!
//! Mesos waits for the next interval after a task finishes or an offer is declined. In Caprock,
//! every event that frees resources or adds demand requests a run: immediately for an isolated
//! event, and after a short delay during a burst (`pace`). Each interval visits the remaining
//! agents on which something might be granted, which in an idle cluster are none. The allocator is
//! incremental (`mirror`): a run (`handler`) reads the changes in the `cluster`, checks filters and
//! constraints (`restrictions`), and visits the agents with newly freed resources. `consistency`
//! verifies this in tests, and `explain` exposes it to operators.

mod cluster;
mod consistency;
pub(crate) mod explain;
mod failures;
mod grants;
mod handler;
mod mirror;
mod pace;
mod restrictions;
mod round;

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_allocator::Options;
use caprock_model::role::is_within;
use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, Quantities, Resources, Role};
use caprock_registry::Registry;

use crate::agents::Agents;
use crate::claims::keeping::{Keeping, has_job_volumes};
use crate::claims::waiting::WaitingJobs;
use crate::claims::{Demand, InstancePlaces, Supply};
use crate::config::Config;
use crate::context::StepContext;
use crate::input::{SessionId, TimerKey};
use crate::state::LeaderState;
pub(crate) use cluster::{Cluster, Touched};
use failures::Failures;
use grants::GrantCounts;
use handler::AllocationHandler;
use mirror::Mirror;
use pace::Pace;
use round::Round;

/// The allocator and the work pending for its next run.
#[derive(Debug)]
pub(crate) struct Allocation {
    /// Agents that may have free resources.
    dirty: BTreeSet<AgentId>,
    /// Whether demand has changed, so that all agents must be visited.
    everything: bool,
    /// Whether a periodic allocation has run in this term.
    is_settled: bool,
    round: Round,
    wake_at: Option<Millis>,
    /// When the oldest pending run was requested.
    asked_at: Option<Millis>,
    /// The delay between the request for the last run and its start.
    waited: Option<DurationMs>,
    pace: Pace,
    mirror: Box<Mirror>,
    policy: Policy,
    failures: Failures,
    pub jobs: WaitingJobs,
    /// The seed for the agent order of the next run.
    seed: u64,
}

/// The allocator's inputs other than the cluster state.
#[derive(Debug)]
pub(crate) struct Policy {
    options: Options,
    grants: GrantCounts,
    keeping: Keeping,
}

fn options_of(config: &Config) -> Options {
    Options {
        min_allocatable: config.min_allocatable_resources.clone(),
        filter_gpu_resources: config.filter_gpu_resources,
        excluded_from_shares: config.excluded_from_shares.clone(),
        role_sorter: config.role_sorter,
        framework_sorter: config.framework_sorter,
        placement: config.placement.clone(),
        ..Options::default()
    }
}

impl Allocation {
    pub fn new(config: &Config) -> Self {
        let options = options_of(config);
        Self {
            dirty: BTreeSet::new(),
            everything: false,
            is_settled: false,
            round: Round::default(),
            wake_at: None,
            asked_at: None,
            waited: None,
            pace: Pace::default(),
            mirror: Box::new(Mirror::new(options.clone())),
            policy: Policy {
                options,
                grants: GrantCounts::default(),
                keeping: Keeping::default(),
            },
            failures: Failures::default(),
            jobs: WaitingJobs::default(),
            seed: 0,
        }
    }

    /// Sets the options. If they have changed, the next refresh builds the allocator again.
    pub fn configure(&mut self, config: &Config) {
        self.policy.options = options_of(config);
        self.mirror.configure(self.policy.options.clone());
    }

    pub fn set_seed(&mut self, seed: u64) {
        self.seed = seed;
    }

    pub fn take_wait(&mut self) -> Option<DurationMs> {
        self.waited.take()
    }

    /// Returns the resources that jobs can claim, as of the last refresh.
    pub fn supply(&self) -> &Arc<Supply> {
        &self.mirror.supply
    }

    /// Replaces the job runner's demand, and requests a run for the agents that it releases.
    pub fn set_job_demand(
        &mut self,
        cx: &mut StepContext<'_>,
        stream: Option<SessionId>,
        demand: Demand,
    ) {
        for agent in self.jobs.replace(stream, demand) {
            self.filter_expired(cx, &agent);
        }
    }

    pub fn keeping(&self) -> &Keeping {
        &self.policy.keeping
    }

    pub fn keeping_mut(&mut self) -> &mut Keeping {
        &mut self.policy.keeping
    }

    /// Replaces the places of instances, and returns the agents on which they have changed.
    pub fn set_places(
        &mut self,
        cx: &mut StepContext<'_>,
        agents: &mut Agents,
        places: InstancePlaces,
    ) -> Vec<AgentId> {
        let mut changed = self.policy.keeping.replace(places);
        // The places of a removed agent are kept on the one that has its volumes now.
        if changed.iter().any(|id| cx.registry.agent(id).is_none()) {
            let heirs = cx.registry.agents().filter(|it| has_job_volumes(it));
            changed.extend(heirs.map(|it| it.id.clone()));
            changed.sort();
            changed.dedup();
        }
        for agent in &changed {
            // A new leader learns all places at once, and tasks fill nearly all of them.
            let keeps_more = cx.registry.agent(agent).is_none_or(|it| {
                let kept = (self.policy.keeping).on((cx.registry, &*agents), it, Resources::new);
                !kept.is_empty()
            });
            if keeps_more || !self.supply().kept_on(agent).is_empty() {
                agents.touch(agent);
            }
            self.mark_dirty(cx, agent);
        }
        changed
    }

    /// Forgets a framework that was removed.
    pub fn forget_framework(&mut self, framework: &FrameworkId) {
        self.policy.grants.forget(framework);
    }

    /// Requests a run because this agent may have free resources.
    pub fn mark_dirty(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.dirty.insert(agent.clone());
        self.ask_for_run(cx, DurationMs::ZERO);
    }

    /// Requests a run because a filter on this agent has expired.
    pub fn filter_expired(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.mirror.allocator.wake(agent);
        self.mark_dirty(cx, agent);
    }

    /// Requests a slightly delayed run, because more resources are likely to be freed on this agent
    /// soon and one combined offer saves calls.
    pub fn gather(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.dirty.insert(agent.clone());
        self.ask_for_run(cx, cx.config.gather_delay);
    }

    /// Requests a delayed run for resources that a framework returned. Without the delay, a
    /// framework that declines everything would keep the leader busy.
    pub fn mark_returned(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.dirty.insert(agent.clone());
        self.ask_for_run(cx, cx.config.return_delay);
    }

    /// Requests a run over all agents because a framework's demand has increased.
    pub fn request_allocation(&mut self, cx: &mut StepContext<'_>) {
        self.everything = true;
        let at = self.pace.full(cx.now);
        self.wake_for_run(cx, at);
    }

    fn ask_for_run(&mut self, cx: &mut StepContext<'_>, delay: DurationMs) {
        let at = self.pace.any(cx.now + delay);
        self.wake_for_run(cx, at);
    }

    fn wake_for_run(&mut self, cx: &mut StepContext<'_>, at: Millis) {
        self.asked_at.get_or_insert(cx.now);
        if self.wake_at.is_none_or(|other| at < other) {
            self.wake_at = Some(at);
            cx.wake(at, TimerKey::Allocate);
        }
    }
}

impl LeaderState {
    /// Returns the allocator's view of the cluster.
    pub(crate) fn cluster<'a>(&'a self, registry: &'a Registry) -> Cluster<'a> {
        let policy = &self.allocation.policy;
        Cluster::new(
            registry,
            &self.agents,
            &self.offers,
            &self.sessions,
            policy,
            &self.master,
        )
    }

    /// Borrows what a run of the allocator needs.
    fn allocation_handler(&mut self) -> AllocationHandler<'_> {
        AllocationHandler {
            master: &self.master,
            allocation: &mut self.allocation,
            agents: &mut self.agents,
            sessions: &mut self.sessions,
            offers: &mut self.offers,
            filters: &self.filters,
        }
    }

    /// Tells the allocator what has changed, without running it.
    pub(crate) fn refresh_allocator(&mut self, registry: &Registry, now: Option<Millis>) {
        self.allocation_handler().refresh(registry, now);
    }

    /// Runs the allocator if a requested run is due.
    pub(crate) fn allocate_dirty(&mut self, cx: &mut StepContext<'_>) {
        let grants = self.allocation_handler().run_if_due(cx);
        self.offer(cx, grants);
    }

    /// Runs the allocator on those of these agents that wait for a run, and refreshes the supply.
    pub(crate) fn allocate_now<'a>(
        &mut self,
        cx: &mut StepContext<'_>,
        agents: impl Iterator<Item = &'a AgentId>,
    ) {
        let grants = self.allocation_handler().run_now(cx, agents);
        self.offer(cx, grants);
    }

    /// Runs the periodic allocation, together with other periodic work.
    pub(crate) fn allocate_all(&mut self, cx: &mut StepContext<'_>) {
        self.sweep(cx);
        let grants = self.allocation_handler().run_at_interval(cx);
        self.offer(cx, grants);
    }

    /// Returns a role's current quota consumption, including offers and uncommitted launches.
    pub(crate) fn charged(&self, registry: &Registry, role: &Role) -> Quantities {
        let mut charged = Quantities::new();
        for (other, amounts) in self.cluster(registry).charged() {
            if is_within(&other, role) {
                charged += &amounts;
            }
        }
        charged
    }
}
