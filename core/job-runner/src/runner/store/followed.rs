//! Schedules that read the results of other schedules. Such an input is *followed*: each run looks
//! it up again, and then refers to one run, as any batch job does.
//!
//! The `sources` of the reader have the ID of the followed schedule, or that of one of its runs if
//! they were written before log revision 13. The lookup goes by name, so that it also finds a
//! schedule that was cancelled and submitted again.

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_model::team;

use super::Store;
use super::inputs::Lacking;
use super::sources::owner_of;
use crate::faults::{self, Fault};
use crate::job::{Dependency, Job, Phase};
use crate::runner::{JobTable, Jobs};

/// Stands in the `sources` of a run for an input that it has not found.
pub(crate) const NO_RUN: JobId = JobId::MIN;

/// Why a run has no job to read.
#[derive(Debug, thiserror::Error)]
enum NoInput {
    #[error("is no longer a schedule: submit it again")]
    NoSchedule,
    #[error("now belongs to another team or user: run both schedules in one team")]
    OtherOwner,
    #[error("has had no run: start one with 'caprock job run'")]
    NoRun,
    #[error("has skipped its last run: {0}")]
    Skipped(String),
    #[error("has a missed run that is held after a restore: see 'caprock restore status'")]
    Held,
    #[error("has left no results in its last run, job {0}: start one with 'caprock job run'")]
    NoResults(JobId),
    #[error("has not succeeded in its last run, job {0}: retry that job")]
    Failed(JobId),
}

/// The followed inputs of a new run.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub after: Vec<Dependency>,
    /// Why the run fails, if it does.
    pub failure: Option<String>,
}

impl JobTable {
    /// Returns the followed inputs of a schedule's definition: the position of each in `inputs`,
    /// and its qualified name or its ID.
    pub(crate) fn followed(&self, reader: JobId, spec: &Spec) -> Vec<(usize, String)> {
        let inputs = spec.inputs.iter().zip(spec.input_jobs()).enumerate();
        let inputs = inputs.take_while(|_| spec.schedule.is_some());
        let followed = inputs.filter_map(|(position, (text, id))| {
            let text = text.trim();
            let is_name = text.parse::<JobId>().is_err();
            // Results that are read keep their job, so a missing one was a schedule.
            let is_followed = self.get(&id).is_none_or(|job| {
                job.is_scheduled() || (is_name && job.started_by.is_some_and(|it| it != reader))
            });
            is_followed.then(|| (position, key_of(text, spec)))
        });
        followed.collect()
    }

    /// Returns the unfinished schedule with a qualified name or an ID.
    pub(crate) fn schedule_called(&self, key: &str) -> Option<&Job> {
        let by_id = key.parse().ok().and_then(|id| self.get(&id));
        let job = by_id.or_else(|| self.updatable_named(key));
        job.filter(|it| it.is_scheduled() && it.is_updatable())
    }

    /// Returns the runs of a schedule that are still known, newest first.
    pub(crate) fn newest_runs(&self, schedule: &Job) -> impl Iterator<Item = &Job> + use<'_> {
        let id = schedule.id;
        let named = self.named(&schedule.spec.qualified_name()).rev();
        let later = named.take_while(move |job| job.id > id);
        later.filter(move |job| job.started_by == Some(id))
    }

    /// Returns the newest run of a schedule. The history may have deleted it, and kept an older one
    /// for its results.
    pub(crate) fn newest_run(&self, schedule: &Job) -> Option<JobId> {
        let known = self.newest_runs(schedule).next().map(|run| run.id);
        known.max(schedule.schedule.last_run)
    }
}

/// Returns an entry of `inputs` as a qualified name or an ID.
pub(super) fn key_of(text: &str, reader: &Spec) -> String {
    match text.trim().parse::<JobId>() {
        Ok(id) => id.to_string(),
        Err(_) => team::resolve(text.trim(), reader.team()),
    }
}

impl Store {
    /// Returns the newest run of a schedule that has succeeded and still has its results.
    pub(super) fn newest_results(&self, key: &str, jobs: &JobTable) -> Option<JobId> {
        let mut runs = jobs.newest_runs(jobs.schedule_called(key)?);
        let run = runs.find(|run| run.phase == Phase::Succeeded && self.has_results(run.id));
        run.map(|run| run.id)
    }

    /// Returns the schedules whose followed inputs a change of this job may affect.
    pub(super) fn followers_of(&self, job: &Job) -> Vec<JobId> {
        let schedule = job.started_by.or(job.is_scheduled().then_some(job.id));
        let Some(schedule) = schedule.filter(|_| !self.followers.is_empty()) else {
            return Vec::new();
        };
        let keys = [job.spec.qualified_name(), schedule.to_string()];
        let pairs = keys.into_iter().flat_map(|key| {
            self.followers
                .range((key.clone(), JobId::MIN)..=(key, JobId::MAX))
        });
        pairs.map(|(_, reader)| *reader).collect()
    }
}

impl Jobs {
    /// Makes the definition of a new run refer to the newest runs of the followed schedules.
    pub(crate) fn follow_inputs(&self, schedule: &Job, spec: &mut Spec) -> Found {
        let mut found = Found::default();
        for (position, key) in self.jobs.followed(schedule.id, &schedule.spec) {
            let run = self.run_to_read(&key, spec);
            let id = match &run {
                Ok(id) | Err(NoInput::Failed(id)) => *id,
                Err(_) => NO_RUN,
            };
            if let Some(sources) = &mut spec.sources {
                sources.inputs[position] = id;
            }
            // The retry of a failed run requeues the jobs that depend on it.
            found.after.extend((id != NO_RUN).then_some(Dependency {
                job: id,
                any: false,
                unless_succeeded: false,
                readiness: None,
            }));
            if let Err(why) = run {
                let name = &spec.inputs[position];
                (found.failure).get_or_insert(format!("its input '{name}' {why}"));
            }
        }
        found
    }

    fn run_to_read(&self, key: &str, reader: &Spec) -> Result<JobId, NoInput> {
        let schedule = self.jobs.schedule_called(key).ok_or(NoInput::NoSchedule)?;
        if owner_of(&schedule.spec).is_some_and(|it| Some(it) != owner_of(reader)) {
            return Err(NoInput::OtherOwner);
        }
        if self.quarantine.holds_run_of(schedule.id) {
            return Err(NoInput::Held);
        }
        if !schedule.schedule.skip_reason.is_empty() {
            return Err(NoInput::Skipped(schedule.schedule.skip_reason.clone()));
        }
        let oldest = || Some(self.jobs.newest_runs(schedule).last()?.id);
        let stale = faults::is(Fault::ReadFirstRun).then(oldest).flatten();
        let id = stale.or_else(|| self.jobs.newest_run(schedule));
        let id = id.ok_or(NoInput::NoRun)?;
        let run = self.jobs.get(&id).filter(|it| !it.spec.results.is_empty());
        if owner_of(&run.ok_or(NoInput::NoResults(id))?.spec) != owner_of(reader) {
            return Err(NoInput::OtherOwner);
        }
        match self.store.lacking_results(id, &self.jobs) {
            None | Some(Lacking::RunningInput(_)) => Ok(id),
            Some(Lacking::FailedInput(_)) => Err(NoInput::Failed(id)),
            Some(_) => Err(NoInput::NoResults(id)),
        }
    }
}
