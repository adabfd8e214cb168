//! When the allocator runs, on what, and how its grants become offers.
//!
//! Mesos waits for the next interval when a task ends or an offer is declined; here each
//! event that frees resources or adds demand asks for a run: at once if it comes alone, and
//! soon if others came before (`pace`). The interval remains as a floor. The allocator keeps
//! what it knows (`mirror`): a run (`handler`) looks at what has changed in the `cluster`, asks
//! what stands against an offer (`restrictions`), and goes over the agents that something became
//! free on. `consistency` checks all that for tests, `explain` shows it to operators.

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

use caprock_allocator::Options;
use caprock_model::role::is_within;
use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, Quantities, Role};
use caprock_registry::Registry;

use crate::config::Config;
use crate::context::StepContext;
use crate::input::{Term, TimerKey};
use crate::state::LeaderState;
pub(crate) use cluster::{Cluster, Touched};
use failures::Failures;
use grants::GrantCounts;
use handler::AllocationHandler;
use mirror::Mirror;
use pace::Pace;
use round::Round;

/// The allocator, and what its next run has to look at.
#[derive(Debug)]
pub(crate) struct Allocation {
    /// Agents on which something may be free.
    dirty: BTreeSet<AgentId>,
    /// Demand has changed: all agents.
    everything: bool,
    round: Round,
    wake_at: Option<Millis>,
    /// When the first run was asked for that has not begun.
    asked_at: Option<Millis>,
    /// How long after that the last run began.
    waited: Option<DurationMs>,
    pace: Pace,
    mirror: Box<Mirror>,
    policy: Policy,
    failures: Failures,
    /// Seed of the next run's order of agents.
    seed: u64,
}

/// What runs follow beside the state of the cluster.
#[derive(Debug)]
pub(crate) struct Policy {
    options: Options,
    grants: GrantCounts,
}

impl Allocation {
    pub fn new(config: &Config, term: Term) -> Self {
        let options = Options {
            min_allocatable: config.min_allocatable_resources.clone(),
            filter_gpu_resources: config.filter_gpu_resources,
            excluded_from_shares: config.excluded_from_shares.clone(),
            role_sorter: config.role_sorter,
            framework_sorter: config.framework_sorter,
            placement: config.placement.clone(),
            ..Options::default()
        };
        Self {
            dirty: BTreeSet::new(),
            everything: false,
            round: Round::default(),
            wake_at: None,
            asked_at: None,
            waited: None,
            pace: Pace::default(),
            mirror: Box::new(Mirror::new(options.clone())),
            policy: Policy {
                options,
                grants: GrantCounts::default(),
            },
            failures: Failures::default(),
            seed: term,
        }
    }

    pub fn take_wait(&mut self) -> Option<DurationMs> {
        self.waited.take()
    }

    /// Forgets a framework that was removed.
    pub fn forget_framework(&mut self, framework: &FrameworkId) {
        self.policy.grants.forget(framework);
    }

    /// Something of this agent may be free.
    pub fn mark_dirty(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.dirty.insert(agent.clone());
        self.ask_for_run(cx, DurationMs::ZERO);
    }

    /// More is likely to become free on this agent soon, and one offer for all of it saves calls.
    pub fn gather(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.dirty.insert(agent.clone());
        self.ask_for_run(cx, cx.config.gather_delay);
    }

    /// A framework gave back what it was offered: there is no hurry to offer that again,
    /// and without a pause a framework that declines everything would keep the leader busy.
    pub fn mark_returned(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.dirty.insert(agent.clone());
        self.ask_for_run(cx, cx.config.return_delay);
    }

    /// Some framework wants more than before.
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
    /// What the allocator sees.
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

    /// The time of a run that was asked for.
    pub(crate) fn allocate_dirty(&mut self, cx: &mut StepContext<'_>) {
        let grants = self.allocation_handler().run_if_due(cx);
        self.offer(cx, grants);
    }

    /// The allocation interval: a run over everything, and what else is due now and then.
    pub(crate) fn allocate_all(&mut self, cx: &mut StepContext<'_>) {
        self.sweep(cx);
        let grants = self.allocation_handler().run_at_interval(cx);
        self.offer(cx, grants);
    }

    /// What counts against the quota of a role now: also what is offered, and what is held
    /// by launches on their way through the log.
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
