//! Predicts a submission by applying it to a copy of the runner. Its claims are granted on a copy
//! of the supply, its tasks become ready immediately, and its kills succeed immediately.

pub(super) mod drain;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_access::Rights;
use caprock_allocator::Holder;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::JobKind;
use caprock_jobs::view::dry_run::{
    AgentTasks, DryRun, DryRunAction, JobTasks, change_of_inputs, diff,
};
use caprock_jobs::{Index, JobId};
use caprock_leader_api::{JobCall, Stock};
use caprock_model::Millis;
use caprock_proto::caprock::session::missing_feature::Kind;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::outbox::Outbox;
use super::{Explainer, Jobs, OwnJobs, Refusal, Submission, runs_of};
use crate::cluster::Host;
use crate::job::{Phase, Run};
use crate::runner::view::reason::Reader;
use crate::task::{LaunchNeeds, task_ids};

/// Limits the cost of a dry run, measured as the number of simulated rollout steps multiplied by
/// the number of agents and tasks.
pub(crate) const WORK_MAX: usize = 500_000;
pub(crate) const STEPS_MIN: usize = 4;

/// Numbers of tasks by job and agent.
pub(crate) type Tally = BTreeMap<JobId, BTreeMap<String, usize>>;

impl Jobs {
    /// Describes what submitting these jobs would do. It consumes a clone of the runner.
    ///
    /// # Errors
    /// The submission would be rejected.
    pub fn dry_run(self, now: Millis, specs: Vec<Spec>) -> Result<Vec<DryRun>, Refusal> {
        Simulation::new(self, now).dry_run(now, &Rights::default(), specs)
    }
}

/// A copy of the runner whose effects are carried out only on itself.
pub(crate) struct Simulation {
    pub runner: Jobs,
}

impl Simulation {
    pub(crate) fn new(mut runner: Jobs, now: Millis) -> Self {
        (runner.is_dry_run, runner.hosts.are_known) = (true, true);
        runner.queue.open();
        runner.evictions.since.get_or_insert(now);
        runner.outbox = Outbox::default();
        // A framework's turn on an agent lasts only a moment.
        let supply = Arc::make_mut(&mut runner.hosts.supply);
        for (id, stock) in supply
            .agents
            .clone()
            .iter()
            .filter(|it| it.1.turn.is_some())
        {
            supply.set_stock(
                id,
                Some(Stock {
                    turn: None,
                    ..stock.clone()
                }),
            );
        }
        Self { runner }
    }

    /// Works like [`Jobs::dry_run`] for the submission of a caller, whose share then applies. The
    /// dry run names only the jobs and roles that the caller may see.
    ///
    /// # Errors
    /// The submission would be rejected.
    pub(crate) fn dry_run(
        &mut self,
        now: Millis,
        rights: &Rights,
        specs: Vec<Spec>,
    ) -> Result<Vec<DryRun>, Refusal> {
        let mut dry_runs: Vec<DryRun> = specs.iter().map(|spec| self.compare(spec)).collect();
        for (dry_run, warnings) in dry_runs
            .iter_mut()
            .zip(self.runner.jobs.warnings(&specs, &self.runner.teams))
        {
            dry_run
                .notes
                .extend(warnings.iter().map(ToString::to_string));
        }
        let replaced = specs.iter().map(|spec| {
            let job = self.runner.jobs.updatable_named(&spec.qualified_name());
            job.map(|job| Arc::clone(&job.spec))
        });
        let replaced = Vec::from_iter(replaced);
        let submission = Submission {
            specs,
            principal: rights.principal().map(str::to_owned),
            ..Submission::default()
        };
        let own = OwnJobs::of(rights, &self.runner.jobs);
        let last_id = self.runner.common.last_id;
        let ids = self.runner.submit_by(now, submission, &own, false)?;
        for ((id, dry_run), before) in ids.iter().zip(&mut dry_runs).zip(replaced) {
            let job = &self.runner.jobs[id];
            let after = job.pending.as_ref().unwrap_or(&job.spec);
            dry_run.inputs = self.runner.jobs.resolved_inputs(*id, after);
            for input in &mut dry_run.inputs {
                // Another submission may take the IDs that this one would get now.
                input.job.take_if(|id| *id > last_id);
            }
            if let Some(change) = before.and_then(|it| change_of_inputs(&it, after)) {
                dry_run.action = DryRunAction::Update;
                dry_run.changes.push(change);
            }
        }
        for (id, dry_run) in ids.iter().zip(&mut dry_runs) {
            dry_run.notes.extend(self.skip_waiting(now, *id));
        }
        // Only the evictions of this simulation belong in the dry run.
        let evicted = self.runner.jobs.unfinished();
        let evicted = evicted.filter(|job| job.runs.iter().any(|run| run.eviction.is_some()));
        for id in Vec::from_iter(evicted.map(|job| job.id)) {
            let runs = self.runner.jobs[&id].runs.iter_mut();
            for eviction in runs.filter_map(|run| run.eviction.as_mut()) {
                eviction.for_job = None;
            }
        }
        let (mut starts, mut stops) = (Tally::new(), Tally::new());
        let size = self.runner.hosts.supply.agents.size() + self.runner.occupancy.runs() + 1;
        let mut steps = 0..(WORK_MAX / size).max(STEPS_MIN);
        let is_complete = steps.any(|_| !self.step(now, &ids, &mut starts, &mut stops));
        let mut evicted = self.evicted_by_job();
        let reader = Reader::Caller(rights);
        let explainer = Explainer::new(&self.runner).for_reader(reader);
        for (id, dry_run) in ids.iter().zip(&mut dry_runs) {
            dry_run.starts = self.by_agent(starts.remove(id));
            dry_run.stops = self.by_agent(stops.remove(id));
            dry_run.evicts = evicted.remove(id).unwrap_or_default();
            let hidden = dry_run
                .evicts
                .extract_if(.., |it| !reader.sees_job(&self.runner, it.job));
            if let tasks @ 1.. = hidden.map(|it| it.tasks).sum::<usize>() {
                dry_run
                    .notes
                    .push(format!("it would evict tasks of other owners ({tasks})"));
            }
            let job = &self.runner.jobs[id];
            if !is_complete && job.fallback.is_some() {
                dry_run
                    .notes
                    .push("only the first steps of the update were simulated".to_owned());
            } else if self.runner.live.free_slots(job) > 0 {
                let queued = self.runner.queue.ready.range(runs_of(*id)).map(|it| it.1);
                let unplaced: BTreeSet<Index> = queued.chain(job.runs_without_a_place()).collect();
                dry_run.unplaced = unplaced.len();
                dry_run.reason = explainer.why_waiting(job).unwrap_or_default();
                if dry_run.unplaced == 0 && job.fallback.is_some() {
                    dry_run
                        .notes
                        .push("the update waits for instances that are not healthy".to_owned());
                }
            }
            self.count_failing_launches(&job.spec, dry_run);
            let borrowers = job.live().filter(|task| task.borrows()).count();
            if borrowers > 0 {
                dry_run.notes.push(format!(
                    "{borrowers} of its tasks would use revocable resources"
                ));
            }
            let is_used = |index: Index, name: &str| {
                let mut volumes = job.spec.persistent_volumes();
                index.0 < job.spec.count && volumes.any(|it| name == "*" || it.1 == name)
            };
            let volumes = self.runner.volumes_of_service(*id).into_iter();
            let unused = volumes.filter(|it| !is_used(it.index, &it.name));
            let note =
                unused.map(|it| format!("the volume {} on {} is kept unused", it.id, it.hostname));
            dry_run.notes.extend(note);
            dry_run
                .notes
                .extend(self.runner.secrets.notes(job, &self.runner.clock));
        }
        Ok(dry_runs)
    }

    /// Counts the tasks on agents that lack a feature for them as unplaced.
    fn count_failing_launches(&self, spec: &Spec, dry_run: &mut DryRun) {
        let needs = LaunchNeeds::of(spec);
        dry_run.starts.retain(|start| {
            let host = self.runner.hosts.get(&start.agent_id);
            let missing = host.and_then(|it| needs.missing_on(it.stock));
            // The API asks the agents for networks, which also covers one that was just added.
            let Some(missing) = missing.filter(|it| it.kind() != Kind::Networks) else {
                return true;
            };
            let (hostname, reason) = (&start.hostname, &missing.reason);
            dry_run.unplaced += start.tasks;
            dry_run.reason = format!("the launch would fail on {hostname}: {reason}");
            false
        });
    }

    /// Counts the runs that were evicted for each job.
    fn evicted_by_job(&self) -> BTreeMap<JobId, Vec<JobTasks>> {
        let mut evicted: BTreeMap<JobId, Vec<JobTasks>> = BTreeMap::new();
        for job in self.runner.jobs.unfinished() {
            for for_job in job
                .runs
                .iter()
                .filter_map(|run| run.eviction.as_ref()?.for_job)
            {
                let victims = evicted.entry(for_job).or_default();
                match victims.last_mut().filter(|last| last.job == job.id) {
                    Some(last) => last.tasks += 1,
                    None => victims.push(JobTasks {
                        job: job.id,
                        tasks: 1,
                    }),
                }
            }
        }
        evicted
    }

    fn compare(&self, spec: &Spec) -> DryRun {
        let job = self.runner.jobs.updatable_named(&spec.qualified_name());
        let mut update = self.runner.jobs.as_update(spec.clone());
        self.runner.jobs.complete_graces(&mut update);
        let changes = job.map(|job| diff(&job.spec, &update));
        let kept_order = (update.named_ports != spec.named_ports).then(|| {
            let names: Vec<&str> = update.named_ports.keys().map(String::as_str).collect();
            format!(
                "the ports keep the order in which an earlier release stored them ({}): set 'port' \
                 in routes and health checks that need another than the first",
                names.join(", ")
            )
        });
        DryRun {
            name: spec.name.clone(),
            team: spec.team().map(str::to_owned),
            id: job.map(|job| job.id),
            action: match &changes {
                None => DryRunAction::Create,
                Some(changes) if changes.is_empty() => DryRunAction::Unchanged,
                Some(_) => DryRunAction::Update,
            },
            kind: Some(JobKind::of(spec)),
            revision: self.runner.preconditions().revision_replaced_by(spec),
            changes: changes.unwrap_or_default(),
            previous_count: self
                .runner
                .jobs
                .count_change(spec)
                .map(|it| it.previous_count),
            inputs: Vec::new(),
            starts: Vec::new(),
            stops: Vec::new(),
            evicts: Vec::new(),
            unplaced: 0,
            reason: String::new(),
            notes: kept_order.into_iter().collect(),
        }
    }

    /// Assumes that a job's dependencies succeed and that its canaries are promoted, and notes
    /// these assumptions in the dry run.
    fn skip_waiting(&mut self, now: Millis, id: JobId) -> Vec<String> {
        let mut notes = Vec::new();
        self.runner.dependents.unlink(&mut self.runner.jobs, id);
        let job = &self.runner.jobs[&id];
        if job.phase == Phase::Blocked || job.pending.is_some() {
            let spec = job.pending.as_ref().unwrap_or(&job.spec);
            let awaited = [&spec.after[..], &spec.inputs].concat();
            notes.push(match awaited.is_empty() {
                true => "it first waits for the earlier jobs of its name".to_owned(),
                false => format!("it first waits for {}", awaited.join(", ")),
            });
            self.runner.start_if_unblocked(now, id);
        }
        let job = self.runner.jobs.get(&id);
        let service = job.and_then(|job| job.spec.service.as_ref());
        let canaries = job.map_or(0, |job| job.canaries());
        if canaries > 0 && service.is_some_and(|it| !it.auto_promote) {
            notes.push(format!(
                "the update waits for promotion after its canaries ({canaries})"
            ));
        }
        notes
    }

    /// Simulates one round and the status updates that follow. Returns whether anything happened.
    pub(crate) fn step(
        &mut self,
        now: Millis,
        ids: &[JobId],
        starts: &mut Tally,
        stops: &mut Tally,
    ) -> bool {
        let mut changed = false;
        for id in ids {
            let runs = self
                .runner
                .jobs
                .get_mut(id)
                .into_iter()
                .flat_map(|job| &mut job.runs);
            for task in runs.flat_map(Run::tasks_mut).filter(|it| it.is_healthy()) {
                changed |= !std::mem::replace(&mut task.stable, true);
            }
            self.runner.wake_service(*id);
            if self.runner.jobs[id].check_promotion().is_ok() {
                self.runner
                    .change_service(*id, |versions| versions.skip_canaries());
                changed = true;
            }
        }
        self.runner.queue.wake();
        let grants = self.runner.queue.requests.grants;
        self.runner.tick(now);
        changed |= self.runner.queue.requests.grants != grants;
        let mut updates = self.grant_claims();
        let kills = std::mem::take(&mut self.runner.outbox.calls)
            .into_iter()
            .filter_map(|call| call.kill);
        let killed: BTreeSet<String> = kills.map(|kill| kill.task_id.value).collect();
        updates.extend(killed.into_iter().map(|id| (id, TaskState::TaskKilled)));
        for (id, state) in updates {
            let place = self.runner.jobs.place(&id);
            let run = place
                .as_ref()
                .and_then(|it| self.runner.jobs.run(it.job, it.index));
            let task = run
                .and_then(|run| run.tasks().find(|it| it.task == id))
                .cloned();
            let Some((place, task)) = place.zip(task) else {
                continue;
            };
            let tally = match state {
                TaskState::TaskRunning => &mut *starts,
                _ => {
                    let supply = Arc::make_mut(&mut self.runner.hosts.supply);
                    supply.change(&task.agent.id, &task.resources, Holder::Jobs, false);
                    &mut *stops
                }
            };
            *tally
                .entry(place.job)
                .or_default()
                .entry(task.agent.id)
                .or_default() += 1;
            let status = TaskStatus {
                task_id: id.into(),
                state: state as i32,
                healthy: Some(true),
                ..TaskStatus::default()
            };
            self.runner.update(now, &status);
            changed = true;
        }
        changed
    }

    /// Judges the pending claims as the leader would, and returns the tasks that then run.
    fn grant_claims(&mut self) -> Vec<(String, TaskState)> {
        let mut running = Vec::new();
        for call in std::mem::take(&mut self.runner.outbox.claims) {
            let JobCall::Claim(claim) = &call else {
                continue;
            };
            match Arc::make_mut(&mut self.runner.hosts.supply).grant(claim) {
                Ok(()) => running.extend(task_ids(&call)),
                Err(_) => self.runner.claim_refused(&task_ids(&call)),
            }
        }
        running
            .into_iter()
            .map(|id| (id, TaskState::TaskRunning))
            .collect()
    }

    fn by_agent(&self, tally: Option<BTreeMap<String, usize>>) -> Vec<AgentTasks> {
        let row = |(agent_id, tasks): (String, usize)| AgentTasks {
            hostname: self
                .runner
                .hosts
                .get(&agent_id)
                .map_or("", Host::hostname)
                .to_owned(),
            agent_id,
            tasks,
        };
        tally.into_iter().flatten().map(row).collect()
    }
}
