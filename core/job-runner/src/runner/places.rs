//! The places of instances: resources that belong to an instance, and not to its current task.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `rule` | what an instance holds, and when it gives that up |
//! | `tenancy` | gathers the facts for that rule, and applies it |
//! | `successor` | starts the next task of an instance in its place |
//! | `holders` | tells users which services keep resources |
//!
//! The unused part of a place is taken out of the supply, here and by the leader, so no other code
//! has to know about it. A place has a record only while it has such a part.

pub(crate) mod holders;
mod rule;
mod successor;
mod tenancy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::{InstancePlaces, JobCall, Kept};
use caprock_model::{AgentId, Ranges, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1;
use caprock_registry::Map;

use super::Jobs;
use crate::faults::{self, Fault};
use crate::job::{Job, Live};
use tenancy::Tenancy;

type RunId = (JobId, Index);

#[derive(Clone, Debug, Default)]
pub(crate) struct Places {
    tenancies: Map<RunId, Tenancy>,
    /// The same by agent, as the leader needs it.
    by_agent: InstancePlaces,
    /// The places that the tasks of their instance do not fill.
    unused: BTreeSet<(AgentId, RunId)>,
    stored: BTreeMap<(AgentId, RunId), Resources>,
    is_resumed: bool,
    /// The services whose places have to be reviewed in this step.
    outdated: BTreeSet<JobId>,
    /// The resources of the tasks that have ended since then, if their instance depended on them.
    ended: BTreeMap<RunId, rule::ByAgent>,
    /// The agents whose places the leader has to be told.
    unsent: BTreeSet<AgentId>,
    has_announced: bool,
    /// Whether they have to be repeated, even without a change.
    is_in_doubt: bool,
    /// What the leader keeps. It may have seen the end of a task before the runner.
    reported: Map<AgentId, Vec<Kept>>,
    /// The queued runs that wait for their place, and that a round therefore leaves alone.
    waiting: BTreeSet<RunId>,
}

/// Returns the least resources that contain both.
fn union(one: &Resources, other: &Resources) -> Resources {
    one - other + other
}

impl Places {
    pub fn has_any(&self, run: RunId) -> bool {
        self.tenancies.contains_key(&run) || self.ended.contains_key(&run)
    }

    /// Has the places of a service reviewed in this step.
    pub fn note_change(&mut self, job: &Job) {
        if job.is_service() {
            self.outdated.insert(job.id);
        }
    }

    pub fn is_waiting(&self, id: JobId, index: Index) -> bool {
        self.waiting.contains(&(id, index))
    }

    /// Returns the agent on which the next task of a run has its room.
    pub fn secured_on(&self, run: RunId) -> Option<&AgentId> {
        let next = self.tenancies.get(&run)?.next.as_ref()?;
        Some(&next.agent)
    }

    /// Returns the ports, by agent, that the next task of an instance prefers as automatic ones.
    /// After a failure it has none, because the port may have been the cause.
    pub fn ports_to_reuse(&self, job: &Job, index: Index) -> BTreeMap<&str, Ranges> {
        let last = job
            .runs
            .get(index.position())
            .and_then(|it| it.attempts.last());
        let was_stopped = last.is_some_and(|it| !it.is_crash());
        let Some(tenancy) = self.tenancies.get(&(job.id, index)).filter(|_| was_stopped) else {
            return BTreeMap::new();
        };
        // Another service may be waiting for a port that used to be fixed.
        let former = job.former_ports();
        let held = tenancy.holding.held.iter();
        held.map(|(agent, it)| (agent.as_str(), it.ports().minus(&former)))
            .collect()
    }

    /// Returns whether a task was killed, and its exit frees its resources for other jobs.
    pub fn is_leaving(&self, job: &Job, task: &Live) -> bool {
        let is_kept = || {
            let run = job.runs.get(task.index.position());
            self.has_any((job.id, task.index)) && run.is_some_and(|run| run.kept().next().is_none())
        };
        task.killed.is_some() && !is_kept()
    }

    /// Returns what the tasks of an instance use on an agent.
    fn used(&self, agent: &AgentId, run: RunId) -> Resources {
        let own = self.tenancies.get(&run).and_then(|it| it.used.get(agent));
        let own = own.cloned().unwrap_or_default();
        let mut reported = self.reported.get(agent).into_iter().flatten();
        match reported.find(|it| it.instance == (run.0.0, run.1.0)) {
            Some(kept) => &own - &(&own - &kept.used),
            None => own,
        }
    }

    /// Returns the record of a place: its resources in the JSON format of Mesos.
    pub fn record(&self, agent: &str, run: RunId) -> Option<Vec<u8>> {
        let resources = self.stored.get(&(agent.into(), run))?.to_protos();
        Some(serde_json::to_vec(&resources).expect("resources are plain data"))
    }

    pub fn load(&mut self, agent: &str, run: RunId, value: &[u8]) -> serde_json::Result<()> {
        let corrupt = |text: String| serde_json::Error::io(std::io::Error::other(text));
        let entries = v1::Resource::list_from_json(value).map_err(|it| corrupt(it.to_string()))?;
        let resources = Resources::from_protos(&entries).map_err(|it| corrupt(it.to_string()))?;
        self.stored.insert((agent.into(), run), resources);
        Ok(())
    }
}

impl Jobs {
    /// Takes the places out of a new supply, as far as the leader may not have done that.
    pub(crate) fn withhold_places(&mut self) {
        self.places.reported = self.hosts.supply.kept.clone();
        let unused = self.places.unused.iter().map(|(agent, _)| agent);
        self.withhold_on(unused.chain(&self.places.unsent).cloned().collect());
    }

    fn withhold_on(&mut self, agents: BTreeSet<AgentId>) {
        for agent in agents {
            let first = (agent.clone(), (JobId::MIN, Index::MIN));
            let unused = self.places.unused.range(first..).next();
            if unused.is_none_or(|(other, _)| *other != agent)
                && !self.places.reported.contains_key(&agent)
                && self.hosts.supply.kept_on(&agent).is_empty()
            {
                // Tasks fill all places on this agent.
                continue;
            }
            let used_by = |(id, index)| self.places.used(&agent, (JobId(id), Index(index)));
            Arc::make_mut(&mut self.hosts.supply).keep(&agent, &self.places.by_agent, used_by);
        }
    }

    /// Replaces what a run holds. Returns the agents on which the supply has to follow.
    #[must_use]
    fn set_tenancy(&mut self, run: RunId, tenancy: Tenancy) -> BTreeSet<AgentId> {
        let places = &mut self.places;
        if faults::is(Fault::ForgetPlaces) {
            return BTreeSet::new();
        }
        let before = places.tenancies.get(&run).into_iter();
        let agents = before.chain([&tenancy]).flat_map(Tenancy::agents);
        let (agents, instance): (BTreeSet<_>, _) = (agents.cloned().collect(), (run.0.0, run.1.0));
        for agent in &agents {
            let (place, key) = (tenancy.place_on(agent), (agent.clone(), run));
            let used = tenancy.used.get(agent).cloned().unwrap_or_default();
            let held = place.as_ref().map(|it| &it.held);
            let held = held.filter(|held| !used.contains(held));
            match held.is_some() {
                true => places.unused.insert(key.clone()),
                false => places.unused.remove(&key),
            };
            if !tenancy.is_launching && places.stored.get(&key) != held {
                (self.changed).insert(Key::Place(agent.to_string(), run.0, run.1));
                match held {
                    Some(held) => places.stored.insert(key, held.clone()),
                    None => places.stored.remove(&key),
                };
            }
            let mut here = places.by_agent.get(agent).cloned().unwrap_or_default();
            if here.get(&instance) != place.as_ref() {
                places.by_agent.remove_mut(agent);
                match place {
                    Some(place) => Arc::make_mut(&mut here).insert(instance, place),
                    None => Arc::make_mut(&mut here).remove(&instance),
                };
                if !here.is_empty() {
                    places.by_agent.insert_mut(agent.clone(), here);
                }
                places.unsent.insert(agent.clone());
                self.queue.wake();
            }
        }
        match tenancy.agents().count() > 0 {
            true => places.tenancies.insert_mut(run, tenancy),
            false => drop(places.tenancies.remove_mut(&run)),
        }
        agents
    }

    fn change_tenancy(&mut self, run: RunId, change: impl FnOnce(&mut Tenancy)) {
        let mut tenancy = self.places.tenancies.get(&run).cloned().unwrap_or_default();
        tenancy.settled = None;
        change(&mut tenancy);
        let agents = self.set_tenancy(run, tenancy);
        self.withhold_on(agents);
    }

    /// Adjusts the places after a reconciliation. The first one continues with the stored places.
    pub(crate) fn resume_places(&mut self) {
        // The last call may not have reached the leader.
        self.places.is_in_doubt = self.places.has_announced;
        if !std::mem::replace(&mut self.places.is_resumed, true) {
            self.places.outdated.extend(self.services.ids());
            for ((agent, run), resources) in self.places.stored.clone() {
                self.places.outdated.insert(run.0);
                self.change_tenancy(run, |it| it.holding.resume(&[(agent, resources)].into()));
            }
        }
        self.review_outdated_places();
    }

    /// Reviews the services that have changed since their evaluation. That precedes each round and
    /// each write, so the end of a task is stored together with the place that it leaves.
    fn review_outdated_places(&mut self) {
        for id in std::mem::take(&mut self.places.outdated) {
            self.review_places(id);
        }
    }

    /// Tells the leader of changed places, before the claims that rely on them.
    pub(crate) fn announce_places(&mut self) {
        self.review_outdated_places();
        if !std::mem::take(&mut self.places.unsent).is_empty() || self.places.is_in_doubt {
            (self.places.has_announced, self.places.is_in_doubt) = (true, false);
            let call = JobCall::Keep(self.places.by_agent.clone());
            self.outbox.claims.insert(0, call);
        }
    }
}
