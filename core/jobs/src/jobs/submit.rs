//! What users ask for: submit, cancel, another policy.

use std::sync::Arc;

use caprock_model::Millis;

use super::{Jobs, Key};
use crate::check::{Problem, check};
use crate::job::{Awaited, Job, JobId, Killed, Outcome, Phase, Run};
use crate::queue::Rules;
use crate::spec::Spec;

/// Jobs that are not over, and their runs, at most: every member keeps them in memory.
const JOBS_MAX: usize = 10_000;
const RUNS_MAX: usize = 100_000;

/// Jobs that are submitted together: all or none.
#[derive(Clone, Debug, Default)]
pub struct Submission {
    pub specs: Vec<Spec>,
    pub principal: Option<String>,
    /// The same for every attempt to submit them; empty: each attempt counts.
    pub key: String,
}

/// Why nothing was done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("job '{name}': {problem}")]
    Invalid { name: String, problem: Problem },
    #[error("there is no job '{0}': 'caprock job list --all' shows them")]
    Unknown(String),
    #[error(
        "job '{name}': after: there is no job '{awaited}' to wait for; submit that one first, or \
         both in one file"
    )]
    UnknownAwaited { name: String, awaited: String },
    #[error("there is a {0} of this name, which it would replace: take another name, or cancel it")]
    OtherKind(&'static str),
    #[error(
        "there are {jobs} jobs with {runs} tasks that are not over, and no more than {JOBS_MAX} \
         with {RUNS_MAX} are taken: try again when some have ended"
    )]
    Full { jobs: usize, runs: usize },
}

impl Jobs {
    /// Takes jobs in, and returns their numbers. A service or a scheduled job of a known name
    /// replaces what that one is to do, and keeps its number.
    ///
    /// # Errors
    /// Nothing was changed.
    pub fn submit(&mut self, now: Millis, submission: Submission) -> Result<Vec<JobId>, Refusal> {
        let Submission {
            specs,
            principal,
            key,
        } = submission;
        let same_key = |job: &&Job| !key.is_empty() && job.key == key;
        let known: Vec<JobId> = self
            .jobs
            .values()
            .filter(same_key)
            .map(|job| job.id)
            .collect();
        if !known.is_empty() {
            return Ok(known);
        }
        let mut taken: Vec<(String, JobId)> = Vec::new();
        let mut jobs = Vec::new();
        let mut last_id = self.common.last_id;
        for spec in specs {
            let name = spec.name.clone();
            check(&spec).map_err(|problem| Refusal::Invalid {
                name: name.clone(),
                problem,
            })?;
            let after = self.awaited(&spec, &taken)?;
            let stands = spec.service.is_some() || spec.schedule.is_some();
            if stands && taken.iter().any(|(taken, _)| *taken == name) {
                return Err(Refusal::OtherKind("job in the same submission"));
            }
            let replaced = self.replaced(&spec)?;
            let id = replaced.unwrap_or(last_id + 1);
            last_id = last_id.max(id);
            taken.push((name, id));
            jobs.push(Job {
                id,
                phase: match after.is_empty() {
                    true => Phase::Active,
                    false => Phase::Blocked,
                },
                submitted_at: now,
                principal: principal.clone(),
                key: key.clone(),
                after,
                started_by: None,
                scheduled_to: spec.schedule.is_some().then_some(now),
                version: 1,
                versions: 1,
                former: None,
                update_failed: String::new(),
                ended_at: None,
                reason: String::new(),
                runs: Vec::new(),
                spec: Arc::new(spec),
            });
        }
        self.check_room(&jobs)?;
        for job in jobs {
            self.take_in(now, job);
        }
        Ok(taken.into_iter().map(|(_, id)| id).collect())
    }

    fn check_room(&self, more: &[Job]) -> Result<(), Refusal> {
        let open = self.jobs.values().filter(|job| !job.phase.is_over());
        let (mut jobs, mut runs) = (more.len(), 0);
        for job in open {
            jobs += 1;
            runs += job.width();
        }
        let added: usize = more.iter().map(Job::width).sum();
        match jobs > JOBS_MAX || runs + added > RUNS_MAX {
            true => Err(Refusal::Full {
                jobs: jobs - more.len(),
                runs,
            }),
            false => Ok(()),
        }
    }

    /// The jobs that it waits for. Those of the same submission come first.
    fn awaited(&self, spec: &Spec, taken: &[(String, JobId)]) -> Result<Vec<Awaited>, Refusal> {
        let mut found = Vec::new();
        for text in &spec.after {
            let (name, any) = match text.strip_suffix(":any") {
                Some(name) => (name.trim(), true),
                None => (text.trim(), false),
            };
            let beside = taken.iter().rev().find(|(taken, _)| taken == name);
            let beside = beside.map(|(_, id)| *id);
            let known = beside.or_else(|| self.find(name).ok());
            let job = known.ok_or_else(|| Refusal::UnknownAwaited {
                name: spec.name.clone(),
                awaited: name.to_owned(),
            })?;
            found.push(Awaited { job, any });
        }
        Ok(found)
    }

    /// The user of the service or scheduled job that submitting this spec would replace.
    pub fn user_of_replaced(&self, spec: &Spec) -> Option<&str> {
        let id = self.replaced(spec).ok()??;
        Some(&self.jobs.get(&id)?.spec.user)
    }

    /// The service or scheduled job that this one takes the place of.
    fn replaced(&self, spec: &Spec) -> Result<Option<JobId>, Refusal> {
        let standing = |job: &&Job| {
            let stands = job.is_service() || job.is_scheduled();
            stands
                && job.spec.name == spec.name
                && matches!(job.phase, Phase::Active | Phase::Blocked)
        };
        let Some(job) = self.jobs.values().find(standing) else {
            return Ok(None);
        };
        match (
            job.is_service(),
            spec.service.is_some(),
            spec.schedule.is_some(),
        ) {
            (true, true, _) | (false, _, true) => Ok(Some(job.id)),
            (true, ..) => Err(Refusal::OtherKind("service")),
            (false, ..) => Err(Refusal::OtherKind("scheduled job")),
        }
    }

    fn take_in(&mut self, now: Millis, job: Job) {
        let id = job.id;
        if let Some(present) = self.jobs.get_mut(&id) {
            (present.key, present.principal) = (job.key, job.principal);
            present.scheduled_to = job.scheduled_to;
            self.changed.insert(Key::Job(id));
            return self.change_spec(now, id, job.spec);
        }
        let id = self.add(job);
        self.release(now, id);
    }

    /// Adds a job under the next number.
    pub(super) fn add(&mut self, mut job: Job) -> JobId {
        self.common.last_id += 1;
        job.id = self.common.last_id;
        job.runs = vec![Run::default(); job.width()];
        let id = job.id;
        self.jobs.insert(id, job);
        self.changed.extend([Key::Common, Key::Job(id)]);
        self.enqueue(id);
        self.plan_start(id);
        id
    }

    /// The job that a user means: a number, or the name of the newest one that has it.
    ///
    /// # Errors
    /// There is none.
    pub fn find(&self, text: &str) -> Result<JobId, Refusal> {
        let number = text.parse::<JobId>().ok();
        if let Some(id) = number.filter(|id| self.jobs.contains_key(id)) {
            return Ok(id);
        }
        let mut newest = self.jobs.values().rev();
        let named = newest.find(|job| job.spec.name == text).map(|job| job.id);
        named.ok_or_else(|| Refusal::Unknown(text.to_owned()))
    }

    /// Ends a job: what waits never starts, what runs is killed. One that is over stays as it is.
    ///
    /// # Errors
    /// There is none of this name or number.
    pub fn cancel(&mut self, now: Millis, text: &str) -> Result<JobId, Refusal> {
        let id = self.find(text)?;
        let Some(job) = self.jobs.get_mut(&id) else {
            return Ok(id);
        };
        if job.phase.is_over() || job.phase == Phase::Cancelling {
            return Ok(id);
        }
        job.phase = Phase::Cancelling;
        self.changed.insert(Key::Job(id));
        self.plan_start(id);
        self.end_runs(id);
        self.settle(now, id);
        Ok(id)
    }

    /// Kills the tasks of a job, and ends the runs that have none.
    pub(super) fn end_runs(&mut self, id: JobId) {
        let width = self.jobs.get(&id).map_or(0, |job| job.runs.len());
        for index in 0..u32::try_from(width).unwrap_or(u32::MAX) {
            self.dequeue(id, index);
            self.kill_run(id, index, Killed::Cancelled);
            let Some(run) = self.run_mut(id, index) else {
                continue;
            };
            // It is killed if its agent ever comes back.
            run.former
                .take_if(|former| former.unreachable_since.is_some());
            if run.outcome.is_none() && run.tasks().next().is_none() {
                run.outcome = Some(Outcome::Cancelled);
                self.changed.insert(Key::Run(id, index));
            }
        }
    }

    /// The policy of the queue.
    pub fn rules(&self) -> Rules {
        self.common.rules
    }

    /// Changes the policy of the queue.
    pub fn set_rules(&mut self, rules: Rules) {
        if self.common.rules != rules {
            self.common.rules = rules;
            self.changed.insert(Key::Common);
            self.revive = true;
        }
    }
}
