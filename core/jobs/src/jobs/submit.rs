//! Submission: validation, and the resolution of dependencies.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use caprock_model::{Millis, team};
use caprock_registry::{JOB_ROUTES_REVISION, JOBS_SCHEMA_2_REVISION};

use super::services::Versions;
use super::{Jobs, QueueLimits};
use crate::check::{Problem, check};
use crate::faults::{self, Fault};
use crate::job::{Dependency, Job, JobId, Phase, Run};
use crate::plan::CountChange;
use crate::queue::{Order, Rules};
use crate::record::Key;
use crate::revision;
use crate::spec::{Awaited, Spec};

/// Jobs that are accepted or rejected together.
#[derive(Clone, Debug, Default)]
pub struct Submission {
    pub specs: Vec<Spec>,
    pub principal: Option<String>,
    /// The idempotency key. If it is empty, every attempt counts as a new submission.
    pub key: String,
}

/// Why a request was rejected. A rejected request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("job '{name}': {problem}")]
    Invalid { name: String, problem: Problem },
    #[error("there is no job '{0}': run 'caprock job list --all' to see all jobs")]
    Unknown(String),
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
        self.mode.require_enabled()?;
        if let Some(ids) = self.repeated(&submission) {
            return Ok(ids);
        }
        let Submission {
            specs,
            principal,
            key,
        } = submission;
        let specs = specs.into_iter().map(|spec| self.as_update(spec));
        let mut specs: Vec<Spec> = specs.collect();
        for spec in &mut specs {
            spec.admit_time_limit(&self.teams)?;
        }
        let mut positions = Positions::new();
        for (at, spec) in specs.iter().enumerate() {
            positions.entry(spec.qualified_name()).or_default().push(at);
        }
        let ids = self.assign_ids(&specs, &positions)?;
        self.roles.check(&self.jobs, &specs, principal.as_deref())?;
        self.check_routes(&specs)?;
        let dependencies = (0..specs.len()).map(|at| self.resolve(at, &specs, &ids, &positions));
        let dependencies: Vec<Vec<Dependency>> = dependencies.collect::<Result<_, _>>()?;
        if let Some(at) = find_cycle(&ids, &dependencies) {
            let text = "the dependencies form a cycle, so it could never start; remove one of them";
            return Err(invalid(&specs[at], "after", text.to_owned()));
        }
        let mut jobs = Vec::new();
        for ((spec, id), after) in specs.into_iter().zip(&ids).zip(dependencies) {
            jobs.push(Job {
                id: *id,
                principal: principal.clone(),
                key: key.clone(),
                phase: match after.iter().any(|one| !self.has_finished(one.job)) {
                    true if faults::is(Fault::IgnoreDependencies) => Phase::Active,
                    true => Phase::Blocked,
                    false => Phase::Active,
                },
                after,
                scheduled_to: spec.schedule.is_some().then_some(self.clock.wall_time(now)),
                ..Job::new(Arc::new(spec), now)
            });
        }
        self.check_admission(&jobs)?;
        self.sizes.take_space(&self.jobs, &self.live, &jobs)?;
        for job in jobs {
            match self.jobs.contains_key(&job.id) {
                true => self.resubmit(now, job),
                false => self.add(now, job),
            }
        }
        // A dependency may come later in the submission, so all jobs are added first.
        for id in &ids {
            self.dependents.link(&mut self.jobs, *id);
            self.replace_waiting_runs(now, *id);
        }
        Ok(ids)
    }

    /// Returns how submitting a specification would change the count of an existing service.
    pub fn count_change(&self, spec: &Spec) -> Option<CountChange> {
        let job = self.counted_service(spec).filter(|_| !keeps_count(spec))?;
        (job.spec.count != spec.count).then(|| CountChange {
            id: job.id,
            name: spec.name.clone(),
            previous_count: job.spec.count,
            count: spec.count,
        })
    }

    /// Completes a submitted specification with the count of its `array`, and with what an update
    /// keeps: the count with `keep_count`, and the order of ports that an earlier release sorted.
    pub(super) fn as_update(&self, mut spec: Spec) -> Spec {
        if let Some(indexes) = spec.array.as_ref().filter(|_| spec.count == 1) {
            spec.count = indexes.count();
        }
        if let Some(job) = self.jobs.updatable_named(&spec.qualified_name()) {
            spec.named_ports = spec.named_ports.succeeding(&job.spec.named_ports);
        }
        if let Some(job) = self.counted_service(&spec).filter(|_| keeps_count(&spec)) {
            spec.count = job.spec.count;
        }
        spec
    }

    /// Returns the service with a `count` that a specification updates.
    fn counted_service(&self, spec: &Spec) -> Option<&Job> {
        let job = self.jobs.updatable_named(&spec.qualified_name())?;
        (job.is_service() && !job.spec.every_agent && !spec.every_agent).then_some(job)
    }

    /// Returns the IDs that an earlier attempt with the same idempotency key returned.
    fn repeated(&self, submission: &Submission) -> Option<Vec<JobId>> {
        if submission.key.is_empty() || faults::is(Fault::SubmitAgain) {
            return None;
        }
        let mut known: BTreeMap<String, VecDeque<JobId>> = BTreeMap::new();
        for job in self.jobs.with_key(&submission.key) {
            known
                .entry(job.spec.qualified_name())
                .or_default()
                .push_back(job.id);
        }
        let specs = submission.specs.iter();
        let ids = specs.filter_map(|spec| known.get_mut(&spec.qualified_name())?.pop_front());
        let mut ids: Vec<JobId> = ids.collect();
        ids.extend(known.into_values().flatten());
        (!ids.is_empty()).then_some(ids)
    }

    fn assign_ids(&self, specs: &[Spec], positions: &Positions) -> Result<Vec<JobId>, Refusal> {
        let mut last_id = self.common.last_id;
        let mut ids = Vec::new();
        for (at, spec) in specs.iter().enumerate() {
            check(spec).map_err(|problem| Refusal::Invalid {
                name: spec.name.clone(),
                problem,
            })?;
            let (revision, feature) = revision::needed_by(spec);
            self.mode.require_revision(revision, &feature)?;
            (self.services.volumes).check(&self.hosts, spec, self.roles.role_of(spec))?;
            let is_first = positions[&spec.qualified_name()].first() == Some(&at);
            if !is_first && (spec.service.is_some() || spec.schedule.is_some()) {
                return Err(Refusal::Conflict(format!(
                    "the name '{}' appears twice in the submission: a service or a schedule needs \
                     a name of its own",
                    spec.name
                )));
            }
            let id = self.updated_by(spec)?.unwrap_or(last_id.next());
            last_id = last_id.max(id);
            ids.push(id);
        }
        Ok(ids)
    }

    /// Returns the users whose service, schedule or volumes a specification would take over.
    pub fn users_of_replaced(&self, spec: &Spec) -> BTreeSet<&str> {
        let name = spec.qualified_name();
        let job = self.jobs.updatable_named(&name).map(|job| &job.spec.user);
        let claims = self
            .services
            .volumes
            .of(&name)
            .filter(|_| spec.is_stateful());
        let users = claims.map(|(_, claim)| &claim.user).chain(job);
        let strays = self.hold.users_of_strays(&name).into_iter();
        let users = users.chain(strays.filter(|_| spec.service.is_some()));
        users.map(String::as_str).collect()
    }

    /// Returns the service or schedule that a specification updates.
    fn updated_by(&self, spec: &Spec) -> Result<Option<JobId>, Refusal> {
        let Some(job) = self.jobs.updatable_named(&spec.qualified_name()) else {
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

    /// Resolves the `after` field of one job. A name means the nearest earlier job of the same
    /// submission, else the next one in it, else the newest job that already exists.
    fn resolve(
        &self,
        at: usize,
        specs: &[Spec],
        ids: &[JobId],
        positions: &Positions,
    ) -> Result<Vec<Dependency>, Refusal> {
        let spec = &specs[at];
        let mut found = self.namesakes(spec, specs[..at].iter().zip(ids));
        for (name, awaited) in spec.awaited() {
            let any = awaited != Awaited::Success;
            let unless_succeeded = awaited == Awaited::Failure;
            let sibling = positions
                .get(&team::resolve(name, spec.team()))
                .and_then(|all| {
                    let (earlier, later) = all.split_at(all.partition_point(|other| *other < at));
                    let next = later.iter().find(|other| **other != at);
                    earlier.last().or(next).copied()
                });
            let existing = self
                .jobs
                .find_awaited(spec, name)
                .and_then(|id| self.jobs.get(&id));
            let (job, other, phase) = match (sibling, existing) {
                (Some(sibling), _) => (ids[sibling], &specs[sibling], Phase::Active),
                (None, Some(job)) => (job.id, &*job.spec, job.phase),
                (None, None) => {
                    return Err(Refusal::UnknownAwaited {
                        name: spec.name.clone(),
                        awaited: name.to_owned(),
                    });
                }
            };
            let obstacle = match phase {
                Phase::Succeeded if unless_succeeded => Some("has succeeded;"),
                _ if any => None,
                Phase::Failed => Some("has failed; submit it again, or"),
                Phase::Cancelling | Phase::Cancelled => Some("was cancelled; submit it again, or"),
                _ if other.service.is_some() => Some("is a service, which never succeeds;"),
                _ if other.schedule.is_some() => Some("is a schedule, which never succeeds;"),
                _ => None,
            };
            if let Some(obstacle) = obstacle {
                let text = format!("job '{name}' {obstacle} remove it from 'after'");
                return Err(invalid(spec, "after", text));
            }
            found.push(Dependency {
                job,
                any,
                unless_succeeded,
            });
        }
        Ok(found)
    }

    /// Returns the batch jobs that a singleton waits for, including the `earlier` ones of its
    /// submission.
    pub(super) fn namesakes<'a>(
        &'a self,
        spec: &Spec,
        earlier: impl Iterator<Item = (&'a Spec, &'a JobId)>,
    ) -> Vec<Dependency> {
        if !spec.slurm.as_ref().is_some_and(|it| it.singleton) {
            return Vec::new();
        }
        let jobs = self.jobs.named(&spec.qualified_name());
        let open = jobs.filter(|job| !job.phase.is_finished());
        let all = open.map(|job| (&*job.spec, &job.id)).chain(earlier);
        let same = all.filter(|(other, _)| {
            (other.slurm_name(), other.team()) == (spec.slurm_name(), spec.team())
                && other.user == spec.user
                && other.service.is_none()
                && other.schedule.is_none()
        });
        let dependency = |(_, job): (&Spec, &JobId)| Dependency {
            job: *job,
            any: true,
            unless_succeeded: false,
        };
        same.map(dependency).collect()
    }

    fn has_finished(&self, id: JobId) -> bool {
        self.jobs
            .get(&id)
            .is_some_and(|job| job.phase.is_finished())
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
            if job.phase == Phase::Blocked && present.phase == Phase::Active {
                self.mode.require_revision(
                    JOBS_SCHEMA_2_REVISION,
                    "an update that waits for other jobs",
                )?;
            }
        }
        let more_runs = added.saturating_sub(removed);
        let owners: BTreeSet<_> = jobs.iter().map(Job::owner).collect();
        let mut owners = owners.into_iter();
        owners.try_for_each(|owner| self.check_limits(&owner, new_jobs, more_runs))
    }

    /// Adds a job under the next ID.
    pub(super) fn add(&mut self, now: Millis, mut job: Job) {
        self.common.last_id = self.common.last_id.next();
        let id = self.common.last_id;
        job.id = id;
        job.runs = vec![Run::default(); job.width()];
        self.insert(job);
        self.changed.extend([Key::Common, Key::Job(id)]);
        Versions::of(&mut self.jobs[&id], &mut self.changed).record(now);
        self.enqueue(id);
        self.schedules.plan(&mut self.jobs[&id]);
        self.wake_service(id);
    }

    /// Returns the policy of the queue.
    pub fn rules(&self) -> Rules {
        self.common.rules
    }

    /// Changes the policy of the queue.
    ///
    /// # Errors
    /// A master does not support the policy.
    pub fn set_rules(&mut self, rules: Rules) -> Result<(), Refusal> {
        if rules.order == Order::Fair {
            self.mode
                .require_revision(JOB_ROUTES_REVISION, "the fair policy")?;
        }
        if self.common.rules != rules {
            self.common.rules = rules;
            self.changed.insert(Key::Common);
            self.queue.wake();
        }
        Ok(())
    }
}

fn keeps_count(spec: &Spec) -> bool {
    spec.service.as_ref().is_some_and(|it| it.keep_count)
}

pub(super) fn invalid(spec: &Spec, field: &'static str, text: String) -> Refusal {
    Refusal::Invalid {
        name: spec.name.clone(),
        problem: Problem { field, text },
    }
}

/// Returns the position of a job on a dependency cycle. The search keeps its own stack, because a
/// chain of dependencies can be as long as the queue.
fn find_cycle(ids: &[JobId], dependencies: &[Vec<Dependency>]) -> Option<usize> {
    #[derive(Clone, Copy, PartialEq)]
    enum Mark {
        New,
        OnPath,
        Done,
    }
    let positions: BTreeMap<JobId, usize> = ids.iter().copied().zip(0..).collect();
    let mut marks = vec![Mark::New; ids.len()];
    for start in 0..ids.len() {
        if marks[start] != Mark::New {
            continue;
        }
        let mut path = vec![(start, 0)];
        while let Some((at, next)) = path.pop() {
            let Some(dependency) = dependencies[at].get(next) else {
                marks[at] = Mark::Done;
                continue;
            };
            marks[at] = Mark::OnPath;
            path.push((at, next + 1));
            match positions.get(&dependency.job).map(|to| (*to, marks[*to])) {
                Some((to, Mark::OnPath)) => return Some(to),
                Some((to, Mark::New)) => path.push((to, 0)),
                Some((_, Mark::Done)) | None => {}
            }
        }
    }
    None
}
