//! The restrictions that can veto an offer: filters, waiting jobs, offer constraints and crash
//! loop throttling.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::{Booked, Restrictions};
use caprock_model::{
    AgentId, AgentTraits, FrameworkId, Millis, OfferConstraints, Quantities, Resources, Role,
};
use caprock_proto::mesos::v1::scheduler;
use caprock_registry::{Framework, Registry};

use super::failures::Failures;
use crate::claims::waiting::WaitingJobs;
use crate::offers::Offers;
use crate::offers::filters::{Filters, FiltersOfAgent};
use crate::offers::turns::TurnsOnAgent;

/// Compiled offer constraints, each stored with its source.
#[derive(Debug, Default, Clone)]
pub(super) struct Constraints {
    by_framework: BTreeMap<FrameworkId, (Arc<scheduler::OfferConstraints>, Arc<OfferConstraints>)>,
}

impl Constraints {
    /// Compiles a framework's constraints unless they are already cached. Returns whether they
    /// have changed.
    pub fn compile(&mut self, framework: &Framework) -> bool {
        let Some(constraints) = &framework.constraints else {
            return self.by_framework.remove(&framework.id).is_some();
        };
        let compiled = self.by_framework.get(&framework.id);
        if compiled.is_some_and(|(source, _)| Arc::ptr_eq(source, constraints)) {
            return false;
        }
        // Constraints were validated when they were accepted. Unparsable ones exclude nothing.
        let parsed = Arc::new(OfferConstraints::parse(constraints).unwrap_or_default());
        self.by_framework
            .insert(framework.id.clone(), (Arc::clone(constraints), parsed));
        true
    }

    pub fn of(&self, framework: &FrameworkId) -> Option<Arc<OfferConstraints>> {
        let compiled = self.by_framework.get(framework);
        compiled.map(|(_, parsed)| Arc::clone(parsed))
    }

    pub fn forget(&mut self, framework: &FrameworkId) {
        self.by_framework.remove(framework);
    }
}

/// The restrictions in effect during one run.
pub(super) struct Known<'a> {
    registry: &'a Registry,
    now: Millis,
    filters: &'a Filters,
    offers: &'a Offers,
    failures: &'a Failures,
    constraints: &'a Constraints,
    jobs: &'a WaitingJobs,
    /// The roles whose jobs get a turn, with the amounts that these jobs use.
    pub job_roles: Vec<(Role, Quantities)>,
    present: RefCell<Present<'a>>,
    questions: Cell<usize>,
}

/// Cached data for the agent that is being allocated.
#[derive(Default)]
struct Present<'a> {
    id: Option<AgentId>,
    filters: Option<&'a FiltersOfAgent>,
    turns: Option<&'a TurnsOnAgent>,
    /// The frameworks that are throttled on this agent.
    waiting: Option<&'a BTreeSet<FrameworkId>>,
    /// Looked up when a constraint first needs it. Holds `None` if the agent is unknown.
    traits: OnceCell<Option<AgentTraits<'a>>>,
}

impl<'a> Known<'a> {
    pub fn new(
        registry: &'a Registry,
        now: Millis,
        filters: &'a Filters,
        offers: &'a Offers,
        failures: &'a Failures,
        constraints: &'a Constraints,
        jobs: &'a WaitingJobs,
    ) -> Self {
        Self {
            registry,
            now,
            filters,
            offers,
            failures,
            constraints,
            jobs,
            job_roles: Vec::new(),
            present: RefCell::default(),
            questions: Cell::new(0),
        }
    }

    /// Returns the number of offers that were checked.
    pub fn questions(&self) -> usize {
        self.questions.get()
    }
}

impl Restrictions for Known<'_> {
    fn turn_to(&self, agent: &AgentId) {
        self.present.replace(Present {
            id: Some(agent.clone()),
            filters: self.filters.of_agent(agent),
            turns: self.filters.turns.on(agent),
            waiting: self.failures.on(agent),
            traits: OnceCell::new(),
        });
    }

    fn is_excluded(&self, framework: &FrameworkId, role: &Role, _: &AgentId) -> bool {
        self.questions.set(self.questions.get() + 1);
        let Some((_, constraints)) = self.constraints.by_framework.get(framework) else {
            return false;
        };
        let present = self.present.borrow();
        let traits = present.traits.get_or_init(|| {
            let agent = self.registry.agent(present.id.as_ref()?)?;
            Some(AgentTraits::from(&*agent.info))
        });
        let traits = traits.as_ref();
        traits.is_some_and(|traits| !constraints.matches(role, traits))
    }

    fn has_to_wait(&self, framework: &FrameworkId, _: &AgentId) -> bool {
        let waiting = self.present.borrow().waiting;
        waiting.is_some_and(|waiting| waiting.contains(framework))
    }

    fn has_refused(
        &self,
        framework: &FrameworkId,
        role: &Role,
        _: &AgentId,
        offered: &Resources,
    ) -> bool {
        let filters = self.present.borrow().filters;
        filters.is_some_and(|filters| filters.refuse(framework, role, offered, self.now))
    }

    fn booked(&self, agent: &AgentId) -> &[Booked] {
        self.jobs
            .demand
            .booked
            .get(agent)
            .map_or(&[], Vec::as_slice)
    }

    fn all_booked(&self) -> Vec<&Booked> {
        self.jobs.demand.booked.values().flatten().collect()
    }

    fn waiting_jobs(&self, agent: &AgentId) -> &[(Role, Quantities)] {
        match self.jobs.passed.contains(agent) {
            true => &[],
            false => &self.job_roles,
        }
    }

    fn has_had_turn(
        &self,
        framework: &FrameworkId,
        role: &Role,
        _: &AgentId,
        offered: &Resources,
    ) -> bool {
        let turns = self.present.borrow().turns;
        turns.is_some_and(|turns| turns.has_had(framework, role, offered))
    }

    fn unanswered<'r>(&'r self, framework: &FrameworkId, agent: &AgentId) -> Vec<&'r Resources> {
        self.offers.to_framework_of(framework, agent).collect()
    }

    fn used<'r>(&'r self, framework: &FrameworkId, agent: &AgentId) -> Option<&'r Resources> {
        self.registry.agent(agent)?.used_by.get(framework)
    }
}
