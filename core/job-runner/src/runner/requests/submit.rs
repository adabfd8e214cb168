//! Submission: validates jobs, and accepts all of them or none.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use caprock_jobs::deployment::{DeploymentId, DeploymentRequest, Membership};
use caprock_jobs::queue::Rules;
use caprock_jobs::record::Key;
use caprock_jobs::spec::{Omitted, Spec, revision};
use caprock_jobs::view::dry_run::CountChange;
use caprock_jobs::{JobId, Problem, QueueLimits, check};
use caprock_model::Millis;

use super::after::Siblings;
use crate::faults::{self, Fault};
use crate::job::{Dependency, Job, Phase, Runs};
use crate::runner::limits::time_limits::admit_time_limit;
use crate::runner::services::successors::{Misfit, SuccessorCheck};
use crate::runner::services::{Origin, Versions};
use crate::runner::{JobTable, Jobs, OwnJobs};

/// Jobs that are accepted or rejected together.
#[derive(Clone, Debug, Default)]
pub struct Submission {
    pub specs: Vec<Spec>,
    pub principal: Option<String>,
    /// The idempotency key. If it is empty, every attempt counts as a new submission.
    pub key: String,
}

/// Why a request was rejected. A rejected request changes no definition and no task.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("job '{name}': {problem}")]
    Invalid { name: String, problem: Problem },
    #[error("there is no job '{0}': run 'caprock job list --all' to see all jobs")]
    Unknown(String),
    #[error(
        "you have no job named '{name}'. The job of that name from '{submitter}' needs its ID: \
         write {id}"
    )]
    NotOwn {
        name: String,
        id: JobId,
        submitter: String,
    },
    #[error(
        "job '{name}': after: there is no job '{awaited}' to wait for; submit it first, or in the \
         same command"
    )]
    UnknownAwaited { name: String, awaited: String },
    /// The request does not apply to the job in its current state.
    #[error("{0}")]
    Conflict(String),
    #[error(
        "the queue is full for you: it holds {jobs} unfinished jobs with {runs} tasks, and owners \
         share a limit of {} jobs with {} tasks (--max-queued-jobs, --max-queued-tasks). You have \
         {} jobs with {} tasks; try again when some have finished",
        .limits.jobs, .limits.tasks, .own.0, .own.1
    )]
    Full {
        jobs: usize,
        runs: usize,
        limits: QueueLimits,
        /// The caller's jobs and runs.
        own: (usize, usize),
    },
}

/// The positions of the jobs of a submission, by qualified name.
type Positions = BTreeMap<String, Vec<usize>>;

impl Jobs {
    /// Accepts jobs and returns their IDs. A service or a schedule with a known name is updated
    /// and keeps its ID.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn submit(&mut self, now: Millis, submission: Submission) -> Result<Vec<JobId>, Refusal> {
        let own = OwnJobs::of_principal(submission.principal.as_deref());
        self.submit_by(now, submission, &own, false)
    }

    /// Works like [`Jobs::submit`] for a caller that may be a job. A forced update may change the
    /// volume at a path.
    pub(crate) fn submit_by(
        &mut self,
        now: Millis,
        submission: Submission,
        own: &OwnJobs,
        is_forced: bool,
    ) -> Result<Vec<JobId>, Refusal> {
        self.mode.require_enabled()?;
        if let Some(ids) = self.jobs.repeated(&submission.specs, &submission.key) {
            return Ok(ids);
        }
        let Submission {
            specs,
            principal,
            key,
        } = submission;
        let specs = specs.into_iter().map(|spec| self.jobs.as_update(spec));
        let mut specs: Vec<Spec> = specs.collect();
        for spec in &mut specs {
            admit_time_limit(spec, &self.teams)?;
        }
        let mut positions = Positions::new();
        for (at, spec) in specs.iter().enumerate() {
            positions.entry(spec.qualified_name()).or_default().push(at);
        }
        let ids = self.assign_ids(&specs, &positions)?;
        // The checks of `assign_ids` concern what the user has written, so the defaults follow.
        for spec in &mut specs {
            self.jobs.complete_graces(spec);
        }
        self.roles
            .check((&self.jobs, &self.teams), &specs, principal.as_deref())?;
        self.services
            .check_routes(&self.jobs, &self.teams, &specs)?;
        self.schedules.check_zones(&specs)?;
        let dependencies = self.jobs.dependencies(&Siblings {
            specs: &specs,
            ids: &ids,
            positions: &positions,
            principal: principal.as_deref(),
            own,
        })?;
        let is_open = |it: &Dependency| !it.is_followed() && !self.jobs.has_finished(it.job);
        let mut jobs = Vec::new();
        for ((spec, id), after) in specs.into_iter().zip(&ids).zip(dependencies) {
            jobs.push(Job {
                id: *id,
                principal: principal.clone(),
                key: key.clone(),
                phase: match after.iter().any(is_open) {
                    true if faults::is(Fault::IgnoreDependencies) => Phase::Active,
                    true => Phase::Blocked,
                    false => Phase::Active,
                },
                after,
                scheduled_to: spec.schedule.is_some().then_some(self.clock.wall_time(now)),
                ..Job::new(Arc::new(spec), now)
            });
        }
        self.resolve_sources(&mut jobs)?;
        if let Err(refusal) = self.check_can_start(&jobs, is_forced) {
            self.record_rejected_updates(&jobs, &refusal);
            return Err(refusal);
        }
        self.check_admission(&jobs)?;
        self.sizes.take_space(&self.jobs, &self.live, &jobs)?;
        let first = self.jobs.first_of_several_services(&jobs);
        for (position, job) in jobs.into_iter().enumerate() {
            let (id, is_batch) = (job.id, job.spec.is_batch());
            let before = self.jobs.get(&id).map(Job::goals);
            match before.is_some() {
                true => self.resubmit(now, job),
                false => self.add(now, job),
            }
            if !is_batch {
                let origin = Origin {
                    membership: first.map(|first| Membership { first, position }),
                    ..Origin::new(DeploymentRequest::Submit, &key)
                };
                self.begin_deployment(id, &before.unwrap_or_default(), origin);
            }
        }
        // A dependency may come later in the submission, so all jobs are added first.
        for id in &ids {
            self.dependents.link(&mut self.jobs, *id);
            self.services.wake_awaited(&mut self.jobs, *id);
        }
        self.replace_waiting_runs(now, &ids);
        self.take_uploads(now, &ids);
        Ok(ids)
    }

    fn assign_ids(&self, specs: &[Spec], positions: &Positions) -> Result<Vec<JobId>, Refusal> {
        let mut last_id = self.common.last_id;
        let mut ids = Vec::new();
        for (at, spec) in specs.iter().enumerate() {
            let confinement = self.teams.confinement(spec.team());
            check(spec)
                .and_then(|()| check::check_output_is_kept(spec, confinement))
                .map_err(|problem| invalid(spec, problem.field, problem.text))?;
            let (revision, feature) = revision::needed_by(spec);
            self.mode.require_revision(revision, &feature)?;
            let is_first = positions[&spec.qualified_name()].first() == Some(&at);
            if !is_first && (spec.service.is_some() || spec.schedule.is_some()) {
                return Err(Refusal::Conflict(format!(
                    "the name '{}' appears twice in the submission: a service or a schedule needs \
                     a name of its own",
                    spec.name
                )));
            }
            let id = self.jobs.updated_by(spec)?.unwrap_or(last_id.next());
            last_id = last_id.max(id);
            ids.push(id);
        }
        Ok(ids)
    }

    /// Returns the users whose service, schedule or volumes a specification would take over.
    pub fn users_of_replaced(&self, spec: &Spec) -> BTreeSet<&str> {
        let name = spec.qualified_name();
        let job = self.jobs.updatable_named(&name).map(|job| &job.spec.user);
        let bindings = self
            .services
            .volumes
            .of(&name)
            .filter(|_| spec.is_stateful());
        let users = bindings.map(|(_, binding)| &binding.user).chain(job);
        users.map(String::as_str).collect()
    }

    /// Refuses a valid definition whose instances could never start on their agents or volumes.
    fn check_can_start(&self, jobs: &[Job], is_forced: bool) -> Result<(), Refusal> {
        for Job { id, spec, .. } in jobs {
            if !is_forced {
                self.check_volume_names(spec)?;
            }
            (self.services.volumes).check(&self.hosts, spec, self.roles.role_of(spec))?;
            if let Some(present) = self.jobs.get(id)
                && let Some(Misfit { field, text }) =
                    SuccessorCheck::new(self, present, spec).find_misfit()
            {
                let text = format!("{text}: correct the job, or stop the service first");
                return Err(invalid(spec, field, text));
            }
        }
        self.check_port_exchange(&jobs.iter().map(|it| (it.id, &*it.spec)).collect())
    }

    /// Gives each existing service of a submission a failed deployment. Otherwise the rollback in
    /// `submit --wait || rollback` would undo the deployment before it. An update in progress stays
    /// the newest deployment, because clients and other jobs wait for that one.
    fn record_rejected_updates(&mut self, jobs: &[Job], refusal: &Refusal) {
        let reason = format!("the update was rejected: {refusal}");
        for job in jobs {
            if let Some(service) = self.jobs.get_mut(&job.id)
                && service.is_service()
                && service.fallback.is_none()
                && service.pending.is_none()
            {
                service.add_rejected_deployment(job.principal.clone(), &reason);
                self.changed.insert(Key::Job(job.id));
            }
        }
    }

    fn check_admission(&self, jobs: &[Job]) -> Result<(), Refusal> {
        let (mut new_jobs, mut added, mut removed) = (0, 0, 0);
        for job in jobs {
            added += job.width();
            let Some(present) = self.jobs.get(&job.id) else {
                new_jobs += 1;
                continue;
            };
            removed += present.runs.len();
        }
        let more_runs = added.saturating_sub(removed);
        let owners: BTreeSet<_> = jobs.iter().map(Job::owner).collect();
        let mut owners = owners.into_iter();
        owners.try_for_each(|owner| self.check_limits(&owner, new_jobs, more_runs))
    }

    /// Adds a job under the next ID.
    pub(crate) fn add(&mut self, now: Millis, mut job: Job) {
        self.common.last_id = self.common.last_id.next();
        let id = self.common.last_id;
        job.id = id;
        job.runs = Runs::fresh(job.width());
        self.insert(job);
        self.changed.extend([Key::Common, Key::Job(id)]);
        Versions::of(&mut self.jobs[&id], &mut self.changed).record(now);
        self.enqueue(id);
        self.schedules.update_next_start(&mut self.jobs[&id]);
        self.wake_service(id);
    }

    /// Returns the policy of the queue.
    pub fn rules(&self) -> Rules {
        self.common.rules
    }

    /// Changes the policy of the queue.
    pub fn set_rules(&mut self, rules: Rules) {
        if self.common.rules != rules {
            self.common.rules = rules;
            self.changed.insert(Key::Common);
            self.queue.wake();
        }
    }
}

impl JobTable {
    /// Returns the IDs that an earlier attempt with the same idempotency key returned.
    pub(crate) fn repeated(&self, specs: &[Spec], key: &str) -> Option<Vec<JobId>> {
        if key.is_empty() || faults::is(Fault::SubmitAgain) {
            return None;
        }
        // A late retry must not undo the submissions that have followed its first attempt.
        let lasting = specs.iter().filter(|spec| !spec.is_batch());
        let updated = lasting.filter_map(|spec| self.updatable_named(&spec.qualified_name()));
        let updated = updated.filter(|it| it.key != key && it.deployments.with_key(key).is_some());
        let mut known: BTreeMap<String, VecDeque<JobId>> = BTreeMap::new();
        for job in self.with_key(key).chain(updated) {
            let ids = known.entry(job.spec.qualified_name()).or_default();
            ids.push_back(job.id);
        }
        let specs = specs.iter();
        let ids = specs.filter_map(|spec| known.get_mut(&spec.qualified_name())?.pop_front());
        let mut ids: Vec<JobId> = ids.collect();
        ids.extend(known.into_values().flatten());
        (!ids.is_empty()).then_some(ids)
    }

    /// Returns the deployment that identifies a submission, if that has more than one service.
    fn first_of_several_services(&self, jobs: &[Job]) -> Option<DeploymentId> {
        let mut services = jobs.iter().filter(|job| job.is_service());
        let (job, _) = (services.next()?.id, services.next()?);
        let number = self.next_deployment(job);
        Some(DeploymentId { job, number })
    }

    /// Returns how submitting a specification would change the count of an existing service.
    pub fn count_change(&self, spec: &Spec) -> Option<CountChange> {
        let job = self.counted_service(spec).filter(|_| !spec.keeps_count())?;
        (job.spec.count != spec.count).then(|| CountChange {
            id: job.id,
            name: spec.name.clone(),
            previous_count: job.spec.count,
            count: spec.count,
        })
    }

    /// Completes a submitted specification with its number of tasks, and with what an update
    /// keeps: the count unless it sets one, and the order of ports that an earlier release sorted.
    pub(crate) fn as_update(&self, mut spec: Spec) -> Spec {
        spec.count = spec.task_count();
        if let Some(job) = self.updatable_named(&spec.qualified_name()) {
            spec.named_ports = spec.named_ports.succeeding(&job.spec.named_ports);
        }
        if let Some(job) = self.counted_service(&spec).filter(|_| spec.keeps_count()) {
            spec.count = job.spec.count;
        }
        spec.count_omitted = Omitted(false);
        spec
    }

    /// Gives the health checks of a submitted specification the `grace` that they omit.
    pub(crate) fn complete_graces(&self, spec: &mut Spec) {
        let job = self.updatable_named(&spec.qualified_name());
        let stored = job.into_iter().flat_map(|job| {
            let fallback = job.fallback.as_ref().map(|it| &it.spec);
            [Some(&job.spec), job.pending.as_ref(), fallback]
        });
        spec.complete_graces(stored.flatten().map(|it| &**it));
    }

    /// Returns the service with a `count` that a specification updates.
    fn counted_service(&self, spec: &Spec) -> Option<&Job> {
        let job = self.updatable_named(&spec.qualified_name())?;
        (job.is_service() && !job.spec.every_agent && !spec.every_agent).then_some(job)
    }

    /// Returns the service or schedule that a specification updates.
    fn updated_by(&self, spec: &Spec) -> Result<Option<JobId>, Refusal> {
        let Some(job) = self.updatable_named(&spec.qualified_name()) else {
            return Ok(None);
        };
        let kind = match job.is_service() {
            true if spec.service.is_none() => "a service",
            true if job.spec.every_agent && !spec.every_agent => "a service with 'every_agent'",
            true if !job.spec.every_agent && spec.every_agent => "a service with a 'count'",
            false if spec.schedule.is_none() => "a scheduled job",
            _ => return Ok(Some(job.id)),
        };
        Err(Refusal::Conflict(format!(
            "the name '{}' belongs to {kind} (job {}): choose another name, or cancel that job",
            spec.name, job.id
        )))
    }

    fn has_finished(&self, id: JobId) -> bool {
        self.get(&id).is_some_and(|job| job.phase.is_finished())
    }
}

pub(crate) fn invalid(spec: &Spec, field: &'static str, text: String) -> Refusal {
    Refusal::Invalid {
        name: spec.name.clone(),
        problem: Problem { field, text },
    }
}
