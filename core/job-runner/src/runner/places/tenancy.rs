//! Gathers the facts about the instances of a service, and applies the `rule` to them.

use std::collections::BTreeSet;

use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::{AgentState, InstancePlace};
use caprock_model::{AgentId, Amount, DurationMs, Resources};

use super::rule::{ByAgent, Facts, Holding, Standing, next_holding};
use super::{RunId, union};
use crate::job::{Job, Live, Phase, Run};
use crate::runner::lifecycle::end::service_backoff;
use crate::runner::{Jobs, runs_of};
use crate::task;

/// An instance that has worked gives up its place when it has been crashing for this long.
const CRASHING_MAX: DurationMs = DurationMs::from_secs(3600);
/// One that has never worked does so after this many failures in a row.
const FAILURES_MAX: u32 = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Tenancy {
    pub holding: Holding,
    /// What its tasks use, including those that are exiting.
    pub used: ByAgent,
    pub next: Option<Next>,
    /// Whether its claim may still be lost, so that its records have to stay.
    pub is_launching: bool,
    /// The number of its only task, if it holds nothing else.
    pub settled: Option<u32>,
    /// See [`InstancePlace::awaited_volume`].
    pub awaited_volume: Option<(String, String)>,
}

/// The room that is secured for the next task of an instance.
#[derive(Clone, Debug)]
pub(super) struct Next {
    pub agent: AgentId,
    pub resources: Resources,
    /// Whether the current evaluation of the service has asked for it.
    pub is_requested: bool,
}

impl Tenancy {
    pub fn agents(&self) -> impl Iterator<Item = &AgentId> {
        let next = self.next.as_ref().map(|next| &next.agent);
        self.holding.held.keys().chain(next)
    }

    pub fn place_on(&self, agent: &AgentId) -> Option<InstancePlace> {
        let mut place = InstancePlace::default();
        place.held += self.holding.held.get(agent).cloned().unwrap_or_default();
        if let Some(next) = self.next.as_ref().filter(|next| next.agent == *agent) {
            place.held = union(&place.held, &next.resources);
        }
        (place != InstancePlace::default()).then(|| InstancePlace {
            awaited_volume: self.awaited_volume.clone(),
            ..place
        })
    }
}

/// Returns what these tasks have needed to start.
pub(super) fn resources_of<'a>(job: &Job, tasks: impl IntoIterator<Item = &'a Live>) -> ByAgent {
    let mut by_agent = ByAgent::new();
    for task in tasks {
        let sum = by_agent.entry(task.agent.id.as_str().into()).or_default();
        *sum += &task.resources;
        // An adopted task lacks the resources of the sidecars that have finished.
        if let Some(version) = job.history.get(&task.version).filter(|_| task.has_sidecars) {
            let lacking = task::demand(&version.spec) - &task.resources.counts();
            for name in ["cpus", "mem"] {
                if let Some(entry) = task.resources.iter().find(|it| it.name().as_str() == name) {
                    sum.insert(&entry.with_amount(Amount::Scalar(lacking.get(name))));
                }
            }
        }
    }
    by_agent
}

/// Which runs of a service wait for room that they do not have.
#[derive(Clone, Copy, Default)]
struct Homeless {
    /// One of the new version. It may need what the update has freed.
    new: bool,
    /// One of the proven version, which goes before a new one that is down.
    proven: bool,
}

impl Jobs {
    /// Adjusts the places of a service to its tasks. No claim may be in flight.
    pub(crate) fn review_places(&mut self, id: JobId) {
        if !self.places.is_resumed && !self.is_dry_run {
            return;
        }
        self.places.outdated.remove(&id);
        self.note_working_instances(id);
        let tenancies = &self.places.tenancies;
        let mut gone: BTreeSet<Index> = tenancies.range(runs_of(id)).map(|it| it.0.1).collect();
        let mut changes = Vec::new();
        if let Some(job) = self.jobs.get(&id).filter(|job| job.phase == Phase::Active) {
            let homeless = self.homeless(job);
            for (index, run) in job.used_runs() {
                gone.remove(&index);
                let before = tenancies.get(&(id, index));
                let settled = before.and_then(|it| it.settled);
                let has_ended = self.places.ended.contains_key(&(id, index));
                if has_ended || settled.is_none() || settled != only_task(run) {
                    let before = before.cloned().unwrap_or_default();
                    changes.push((index, self.review_tenancy((job, index), before, homeless)));
                }
            }
        }
        self.places
            .ended
            .extract_if(runs_of(id), |_, _| true)
            .for_each(drop);
        changes.extend(gone.into_iter().map(|index| (index, Tenancy::default())));
        let agents = changes.into_iter();
        let agents = agents.flat_map(|(index, it)| self.set_tenancy((id, index), it));
        let agents = agents.collect();
        self.withhold_on(agents);
    }

    /// Records the instances that are ready, in a service that has never had all of them ready.
    fn note_working_instances(&mut self, id: JobId) {
        let job = self.jobs.get(&id).filter(|job| !job.has_worked());
        let runs = job.into_iter().flat_map(Job::used_runs);
        let runs = runs.filter(|(_, run)| !run.has_worked && run.kept().any(|it| it.stable));
        for index in Vec::from_iter(runs.map(|(index, _)| index)) {
            self.jobs[(id, index)].has_worked = true;
            self.changed.insert(Key::Run(id, index));
        }
    }

    fn homeless(&self, job: &Job) -> Homeless {
        let mut homeless = Homeless::default();
        let is_movable = !job.spec.every_agent && !job.proven().0.is_stateful();
        let ready = self.queue.ready.range(runs_of(job.id));
        let lacks_room = |run: RunId| !self.has_place(run) || self.is_stranded(job, run.1);
        for (_, index) in ready.filter(|run| job.fallback.is_some() && lacks_room(*run)) {
            let is_new = job.target(index).1 == job.version;
            homeless.new |= is_new && !job.spec.every_agent;
            homeless.proven |= !is_new && is_movable && !job.stops_first();
        }
        homeless
    }

    /// Returns whether a run that can move holds resources only on agents that it has had to leave.
    fn is_stranded(&self, job: &Job, index: Index) -> bool {
        let is_active = |agent: &AgentId| {
            let host = self.hosts.get(agent);
            host.is_some_and(|it| it.stock.state == AgentState::Active)
        };
        let tenancy = self.places.tenancies.get(&(job.id, index));
        self.pin(job, index).is_none() && tenancy.is_some_and(|it| !it.agents().any(is_active))
    }

    /// Returns whether a run holds resources beyond those of the tasks that keep running.
    pub(crate) fn has_place(&self, id: RunId) -> bool {
        self.places.tenancies.get(&id).is_some_and(|tenancy| {
            let staying = resources_of(&self.jobs[&id.0], self.jobs[id].kept());
            let mut held = tenancy.holding.held.iter();
            tenancy.next.is_some()
                || held.any(|(agent, it)| staying.get(agent).is_none_or(|used| !used.contains(it)))
        })
    }

    fn standing(job: &Job, index: Index, homeless: Homeless) -> Standing {
        let run = &job.runs[index.position()];
        let may_roll_back = job.has_joined(index) && !homeless.new && !homeless.proven;
        let yields = homeless.proven && job.target(index).1 != job.proven().1;
        match run.live() {
            Some(task) if task.killed.is_some() => Standing::Leaving,
            Some(task) if may_roll_back || job.is_obsolete(index, task) => Standing::OnTrial,
            Some(_) => Standing::Running,
            None if job.keeps_crashing(run) || yields => Standing::GivenUp,
            None => Standing::Down,
        }
    }

    fn review_tenancy(
        &self,
        (job, index): (&Job, Index),
        mut tenancy: Tenancy,
        homeless: Homeless,
    ) -> Tenancy {
        let run = &job.runs[index.position()];
        let standing = Self::standing(job, index, homeless);
        let ended = self.places.ended.get(&(job.id, index));
        let ended = ended.cloned().unwrap_or_default();
        let serving = || run.live().into_iter().chain(run.previous());
        let exiting = run.tasks.stopping().iter();
        let exiting = resources_of(job, exiting.filter(|_| serving().next().is_none()));
        tenancy.used = resources_of(job, run.tasks());
        let pin = self.pin(job, index);
        let is_possible = |agent: &AgentId| {
            self.hosts.get(agent).is_some_and(|host| match pin {
                Some(pin) => pin == agent.as_str(),
                None => host.stock.state == AgentState::Active,
            })
        };
        let spec = job.target(index).0;
        let home = self.services.volumes.binding(&self.hosts, spec, index);
        let removed = home.filter(|it| self.hosts.get(&it.agent).is_none());
        tenancy.awaited_volume = removed.and_then(|binding| {
            let (_, name, _) = spec.persistent_volumes().next()?;
            let id = task::volumes::id(&spec.qualified_name(), index, name);
            Some((binding.hostname.clone(), id))
        });
        // With `every_agent`, a run that was given to another agent is another instance.
        let own_agent = job.pins.get(index.position());
        let facts = Facts {
            standing,
            is_unserved: run.kept().next().is_none(),
            // The leader tells the place of a task by its ID, and an inherited one names another
            // job.
            serving: resources_of(
                job,
                serving().filter(|it| !self.jobs.is_inherited(&it.task)),
            ),
            ended,
            exiting,
            spare_ports: job.spare_ports(),
            exists: &|it| {
                self.hosts.get(it).is_some() && own_agent.is_none_or(|own| own == it.as_str())
            },
            home: home.map(|it| it.agent.as_str().into()),
        };
        tenancy.holding = next_holding(tenancy.holding, &facts);
        let awaits_task = matches!(standing, Standing::Leaving | Standing::Down);
        tenancy.next.take_if(|next| {
            !(std::mem::take(&mut next.is_requested) || awaits_task) || !is_possible(&next.agent)
        });
        tenancy.is_launching = false;
        let holds_more = tenancy.holding.was_down || tenancy.next.is_some();
        tenancy.settled = only_task(run).filter(|_| !holds_more);
        tenancy
    }

    /// Notes the end of a task for the next review, which may be the first to see that task.
    pub(crate) fn note_end_for_place(&mut self, (id, index): RunId, task: &Live) {
        let job = self.jobs.get(&id);
        let Some(job) = job.filter(|job| job.is_service() && job.phase == Phase::Active) else {
            return;
        };
        self.places.outdated.insert(id);
        // A predecessor that is still exiting does not count, because its agent may be leaving.
        let run = job.runs.get(index.position());
        let was_last = run.is_some_and(|it| it.kept().next().is_none());
        // The new version beside it may be smaller, and may still be rolled back.
        let was_cover =
            task.killed.is_none() && job.has_joined(index) && task.version == job.proven().1;
        if was_last || was_cover {
            let ended = self.places.ended.entry((id, index)).or_default();
            for (agent, resources) in resources_of(job, [task]) {
                let sum = ended.entry(agent).or_default();
                *sum = union(sum, &resources);
            }
        }
    }
}

impl Job {
    /// Returns whether all instances of the proven version have been ready at some time.
    pub(crate) fn has_worked(&self) -> bool {
        let version = self.history.get(&self.proven().1);
        version.is_some_and(|it| it.deployed)
    }

    /// Returns whether a run has crashed for too long to keep its place. The time is the sum of its
    /// backoffs, which every leader computes alike, whatever its clock.
    pub(crate) fn keeps_crashing(&self, run: &Run) -> bool {
        if !run.attempts.last().is_some_and(|it| it.is_crash()) {
            return false;
        }
        if !run.has_worked && !self.has_worked() {
            return run.failures >= FAILURES_MAX;
        }
        let mut waited = DurationMs::ZERO;
        (1..run.failures).any(|failures| {
            // Without a backoff, each attempt still takes some time.
            waited = waited + service_backoff(&self.spec, failures).max(DurationMs::from_secs(1));
            waited >= CRASHING_MAX
        })
    }
}

/// Returns the number of a run's live task, if it has no other and that one is not being killed.
fn only_task(run: &Run) -> Option<u32> {
    let task = run.live().filter(|it| it.killed.is_none())?;
    (run.tasks().count() == 1).then_some(task.number)
}
