//! Requests that change an existing job: cancellation, and the actions.

mod preconditions;
mod queued;

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_jobs::api::Amendment;
use caprock_jobs::check::check_count;
use caprock_jobs::deployment::DeploymentRequest;
use caprock_jobs::record::Key;
use caprock_jobs::spec::Spec;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;

use super::submit::invalid;
use crate::job::{Kind, Phase};
use crate::runner::limits::sizes::Change;
use crate::runner::services::Origin;
use crate::runner::{JobTable, Jobs, Refusal};

/// A change to a service, a schedule or a batch job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sets the number of instances of a service.
    Scale(u32),
    /// Replaces all instances of a service in a rolling update.
    Restart,
    /// Returns a service to a version; by default it undoes the last update.
    Rollback(Option<u32>),
    /// Continues an update whose canaries are ready.
    Promote,
    /// Lets an instance whose agent is unavailable start elsewhere with empty volumes.
    Detach(Index),
    /// Starts a run of a schedule now.
    Run,
    /// Stops a schedule from starting runs.
    Pause,
    /// Resumes a paused schedule. Missed runs are not started.
    Resume,
    /// Keeps a batch job from starting tasks.
    Hold,
    /// Lets a batch job that is on hold start tasks.
    Release,
    /// Gives a batch job another priority or time limit.
    Update(Amendment),
}

impl Action {
    /// Returns the kind of deployment that the action begins, if it begins one.
    pub(crate) fn deployment(self) -> Option<DeploymentRequest> {
        match self {
            Self::Scale(_) => Some(DeploymentRequest::Scale),
            Self::Restart => Some(DeploymentRequest::Restart),
            Self::Rollback(_) => Some(DeploymentRequest::Rollback),
            Self::Promote => Some(DeploymentRequest::Promote),
            Self::Detach(_)
            | Self::Run
            | Self::Pause
            | Self::Resume
            | Self::Hold
            | Self::Release
            | Self::Update(_) => None,
        }
    }
}

impl JobTable {
    /// Returns every definition with which an unfinished job may still start tasks.
    pub fn unfinished_specs(&self) -> Vec<(JobId, Arc<Spec>)> {
        let jobs = self.unfinished();
        jobs.flat_map(|job| job.specs().map(|spec| (job.id, Arc::clone(spec))))
            .collect()
    }
}

impl Jobs {
    /// Applies an action. Returns the ID of the job, or for [`Action::Run`] that of the new run.
    /// Repeating the call with the same non-empty `key` has no further effect.
    ///
    /// # Errors
    /// The job does not exist, or the action does not apply to it.
    pub fn act(
        &mut self,
        now: Millis,
        id: JobId,
        action: Action,
        key: &str,
    ) -> Result<JobId, Refusal> {
        self.mode.require_enabled()?;
        let job = self.jobs.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(id.to_string()))?;
        let required = match action {
            Action::Scale(_)
            | Action::Restart
            | Action::Rollback(_)
            | Action::Promote
            | Action::Detach(_) => Some((job.is_service(), "service")),
            Action::Run | Action::Pause | Action::Resume => Some((job.is_scheduled(), "schedule")),
            // A retry of these succeeds even if the job has finished since.
            Action::Hold | Action::Release | Action::Update(_) => None,
        };
        if let Some((_, kind)) = required.filter(|it| !it.0 || job.phase != Phase::Active) {
            let text = format!("is not an active {kind}: see 'caprock job status {id}'");
            return Err(job.conflict(&text));
        }
        if let Some(done) = self.jobs.with_action_key(key) {
            return Ok(done);
        }
        let (spec, before) = (Arc::clone(&job.spec), job.goals());
        let (mut affected, wall) = (id, self.clock.wall_time(now));
        match action {
            Action::Scale(count) => self.scale(now, id, &spec, count)?,
            Action::Restart if job.awaits_promotion() => {
                return Err(Refusal::Conflict(format!(
                    "an update of '{}' waits for promotion: promote it or roll it back first",
                    spec.name
                )));
            }
            Action::Restart => {
                job.require_definition(&spec)?;
                self.require_files(job, &spec)?;
                self.sizes.take_to_change(
                    &self.jobs[&id],
                    &self.live,
                    &spec,
                    Change::NewVersion,
                )?;
                self.change_service(id, |versions| versions.start(now, spec));
                self.change_service(id, |versions| versions.skip_canaries());
            }
            Action::Promote => {
                job.check_promotion()?;
                self.change_service(id, |versions| versions.skip_canaries());
            }
            Action::Detach(index) => self.detach(now, id, index)?,
            Action::Rollback(version) => self.roll_back_to(now, id, version)?,
            Action::Run => {
                let failed = |why| Refusal::Conflict(format!("cannot start a run: {why}"));
                affected = self.start_run(now, id).map_err(failed)?;
            }
            Action::Pause => {
                self.schedules.set_paused(&mut self.jobs[&id], true, wall);
            }
            Action::Resume => self.schedules.set_paused(&mut self.jobs[&id], false, wall),
            Action::Hold => self.set_on_hold(id, true)?,
            Action::Release => self.set_on_hold(id, false)?,
            Action::Update(amendment) => self.amend(id, amendment)?,
        }
        if let Some(request) = action.deployment() {
            self.begin_deployment(id, &before, Origin::new(request, key));
        }
        self.jobs.note_action(affected, key, &mut self.changed);
        Ok(affected)
    }

    /// Returns the unfinished jobs that may still start a task with this qualified secret.
    pub fn users_of_secret(&self, name: &str) -> Vec<JobId> {
        let uses = |spec: &Arc<Spec>| {
            let mut names = spec.secret_names();
            names.any(|(_, used)| spec.qualified_secret(used) == name)
        };
        let jobs = self.jobs.unfinished();
        let jobs = jobs.filter(|job| job.specs().any(uses));
        jobs.map(|job| job.id).collect()
    }

    /// Returns the stored environments with which a task may still start, also after a retry or a
    /// rollback. Returns `None` if the runner may not know all jobs.
    pub fn environments(&self) -> Option<std::collections::BTreeSet<String>> {
        let can_start =
            |job: &&crate::job::Job| job.phase != Phase::Succeeded && job.expired.is_none();
        let specs = self.jobs.values().filter(can_start).flat_map(|job| {
            let versions = job.history.values().map(|version| &version.spec);
            job.specs().chain(versions)
        });
        let names = specs.filter_map(|spec| spec.stored_environment());
        let is_enabled = self.mode.is_enabled();
        is_enabled.then(|| names.map(str::to_owned).collect())
    }

    fn scale(&mut self, now: Millis, id: JobId, spec: &Spec, count: u32) -> Result<(), Refusal> {
        if spec.every_agent {
            let text = "a service with 'every_agent' cannot be scaled; change its constraints";
            return Err(invalid(spec, "count", text.to_owned()));
        }
        let scaled = spec.with_count(count);
        check_count(&scaled).map_err(|problem| invalid(spec, problem.field, problem.text))?;
        let owner = self.jobs[&id].owner();
        self.check_limits(&owner, 0, count.saturating_sub(spec.count) as usize)?;
        self.sizes
            .take_to_change(&self.jobs[&id], &self.live, &scaled, Change::InPlace)?;
        let job = &mut self.jobs[&id];
        let fallback = job.fallback.iter_mut().map(|fallback| &mut fallback.spec);
        for other in fallback.chain(&mut job.pending) {
            *other = Arc::new(other.with_count(count));
        }
        self.update_service(now, id, Arc::new(scaled));
        Ok(())
    }

    /// Cancels a job: queued tasks never start and running ones are killed. A finished job is
    /// left as it is. A schedule that is given by name is cancelled with its unfinished runs.
    ///
    /// # Errors
    /// There is no such job.
    pub fn cancel(&mut self, now: Millis, text: &str) -> Result<JobId, Refusal> {
        let id = self.find_to_cancel(text)?;
        self.cancel_id(now, id, text.parse::<JobId>().is_err());
        Ok(id)
    }

    /// Looks up a job like [`Jobs::find_to_change`], but also finds one whose record is corrupt.
    ///
    /// # Errors
    /// There is no such job.
    pub fn find_to_cancel(&self, text: &str) -> Result<JobId, Refusal> {
        let corrupt = text.parse().ok().filter(|id| self.mode.is_corrupt(*id));
        corrupt.map_or_else(|| self.find_to_change(text), Ok)
    }

    /// Cancels a job and, if `with_runs` is set, the unfinished runs of a schedule.
    pub fn cancel_id(&mut self, now: Millis, id: JobId, with_runs: bool) {
        let runs = self.schedules.runs_of(id).filter(|_| with_runs);
        let ids: Vec<JobId> = runs.chain([id]).collect();
        for id in ids {
            if !self.mode.is_enabled() {
                self.cancel_while_disabled(id);
                continue;
            }
            let Some(job) = self.jobs.get_mut(&id) else {
                continue;
            };
            if job.phase.is_finished() || job.phase == Phase::Cancelling {
                continue;
            }
            job.phase = Phase::Cancelling;
            self.places.note_change(job);
            self.changed.insert(Key::Job(id));
            self.schedules.update_next_start(job);
            self.quarantine.note_cancellation(id, &mut self.changed);
            self.cancel_runs(now, id);
        }
    }

    /// Kills the tasks of a cancelled job and finishes the runs that have none.
    pub(crate) fn cancel_runs(&mut self, now: Millis, id: JobId) {
        let open = self.jobs.get(&id).into_iter().flat_map(|job| {
            let runs = job.runs.with(Kind::Unfinished);
            runs.chain(job.runs.with(Kind::Placed))
        });
        for index in BTreeSet::from_iter(open.map(|(index, _)| index)) {
            self.cancel_run(id, index);
        }
        self.settle(now, id);
    }
}
