//! What a task finds in its sandbox, and what keeps it from starting if that is not there.

use std::collections::BTreeMap;

use caprock_jobs::spec::{INPUTS_DIRECTORY, Spec};
use caprock_jobs::{Index, JobId};
use caprock_model::job_task::{InputLinks, Inputs};
use caprock_model::tree::TreeId;

use super::uses::workspace_of;
use super::{NO_RUN, NotStored, Store, indexes_of};
use crate::faults::{self, Fault};
use crate::job::{Job, Phase};
use crate::runner::{JobTable, Jobs, Refusal};

/// Why the tasks of a definition cannot get their files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Lacking {
    #[error("its workspace has expired or was cleaned: submit the job again")]
    Workspace,
    #[error("its workspace is lost: submit the same directory again, or cancel the job")]
    LostWorkspace,
    #[error("its input, job {0}, has not finished")]
    RunningInput(JobId),
    #[error("its input, job {0}, has not succeeded: retry that job")]
    FailedInput(JobId),
    #[error("the results of job {0} have expired or were cleaned: submit that job again")]
    Results(JobId),
    #[error("the results of job {0} are lost: retry that job with --index")]
    LostResults(JobId),
    #[error("it has found no run of a schedule to read: start a new one with 'caprock job run'")]
    NoRun,
}

impl Store {
    /// Returns why a task of this definition cannot start now. The cost does not depend on the
    /// number of results.
    pub(crate) fn lacking(&self, spec: &Spec, jobs: &JobTable) -> Option<Lacking> {
        let mut inputs = spec.input_jobs();
        (self.lacking_workspace(spec))
            .or_else(|| inputs.find_map(|id| self.lacking_results(id, jobs)))
    }

    fn lacking_workspace(&self, spec: &Spec) -> Option<Lacking> {
        match self.trees.get(&workspace_of(spec)?) {
            Some(tree) => tree.lost.then_some(Lacking::LostWorkspace),
            None => Some(Lacking::Workspace),
        }
    }

    pub(super) fn lacking_results(&self, id: JobId, jobs: &JobTable) -> Option<Lacking> {
        if id == NO_RUN {
            return Some(Lacking::NoRun);
        }
        let Some(job) = jobs.get(&id) else {
            return Some(Lacking::Results(id));
        };
        match job.phase {
            Phase::Succeeded => {}
            Phase::Failed | Phase::Cancelled => return Some(Lacking::FailedInput(id)),
            Phase::Blocked | Phase::Active | Phase::Cancelling => {
                return Some(Lacking::RunningInput(id));
            }
        }
        let is_complete = match job.spec.gang {
            true => (self.results.get(&(id, Index::MIN))).is_some_and(|it| it.files.is_some()),
            false => self.final_files.get(&id) == Some(&(job.spec.count as usize)),
        };
        if !is_complete {
            return Some(Lacking::Results(id));
        }
        let suspects = self.suspects.range(indexes_of(id));
        let mut suspects = suspects.filter_map(|key| self.results.get(key));
        let is_lost = suspects.any(|it| it.final_files().is_some() && self.has_lost_files(it));
        is_lost.then_some(Lacking::LostResults(id))
    }

    /// Returns the results of a job that has succeeded, each with its place in a sandbox.
    fn unpacked<'a>(
        &'a self,
        job: &'a Job,
        directory: &'a str,
    ) -> impl Iterator<Item = (String, TreeId)> {
        let newest = self.results_of(job.id).map(|(_, it)| it.attempt).max();
        // A rank that has stored nothing in the gang's last attempt has only a checkpoint.
        let results = self.results_of(job.id);
        let results = results.filter(|it| it.0 == Index::MIN || !faults::is(Fault::OmitInputs));
        let results = results.filter(move |(_, it)| !job.spec.gang || Some(it.attempt) == newest);
        results.filter_map(move |(index, result)| {
            let path = match job.spec.has_task_directories() {
                true => format!("{INPUTS_DIRECTORY}/{directory}/{index}"),
                false => format!("{INPUTS_DIRECTORY}/{directory}"),
            };
            Some((path, result.final_files()?))
        })
    }
}

impl Jobs {
    /// Returns what the agent unpacks for a task besides its workspace.
    ///
    /// # Errors
    /// See [`NotStored`].
    pub fn inputs_of(&self, agent: &str, task: &str) -> Result<Inputs, NotStored> {
        self.require_store()?;
        let (job, place) = self.job_of_task(task)?;
        let live = self.current_attempt(job, &place, (agent, task))?;
        let spec = match live.filter(|_| job.is_service()) {
            Some(live) => job.history.get(&live.version).map(|it| &it.spec),
            None => Some(&job.spec),
        };
        let Some(spec) = spec.filter(|it| !it.is_stand_in()) else {
            let text = format!("the definition of task {task} is no longer known");
            return Err(NotStored::Missing(text));
        };
        let mut inputs = Vec::new();
        for (id, directory) in spec.input_jobs().zip(spec.input_directories()) {
            if let Some(lacking) = self.store.lacking_results(id, &self.jobs) {
                return Err(NotStored::Missing(lacking.to_string()));
            }
            inputs.extend(self.store.unpacked(&self.jobs[&id], directory));
        }
        let own = (job.id, Index(spec.task_index(place.index)));
        let own = self.store.results.get(&own);
        if let Some((id, _)) = own.and_then(|it| self.store.resumed_from(it)) {
            // A job that continues an earlier one of its name has got further than that one.
            let path = format!("{INPUTS_DIRECTORY}/{}", spec.name);
            inputs.retain(|(other, _)| *other != path);
            inputs.push((path, id));
        }
        Ok(Inputs {
            trees: inputs,
            links: self.links_of(spec),
        })
    }

    /// A program finds its input whether that has one task or several, and whether its submitter
    /// could write the name or had to write the ID.
    fn links_of(&self, spec: &Spec) -> InputLinks {
        let inputs = spec.input_jobs().map(|id| &self.jobs[&id].spec);
        let inputs = Vec::from_iter(inputs.zip(spec.input_directories()));
        let mut claims = BTreeMap::from([(spec.name.as_str(), 1_usize)]);
        for (input, directory) in &inputs {
            *claims.entry(directory).or_default() += 1;
            *claims.entry(&input.name).or_default() += usize::from(input.name != *directory);
        }
        let mut links = InputLinks::default();
        for (input, directory) in inputs {
            if !input.has_task_directories() {
                links.single_tasks.push(directory.to_owned());
            }
            if input.name != directory && claims[input.name.as_str()] == 1 {
                (links.aliases).push((input.name.clone(), directory.to_owned()));
            }
        }
        links
    }

    /// Returns why the next task of a run waits for its files. A dry run assumes that it gets them.
    pub(crate) fn lacking_files(&self, job: &Job, index: Index) -> Option<Lacking> {
        let spec = job.target(index).0;
        if spec.sources.is_none() || self.is_dry_run {
            return None;
        }
        self.store.lacking(spec, &self.jobs)
    }

    /// Rejects a retry that would replace results under a job that reads them. Results that are
    /// incomplete or lost are of no use to that job, and only a retry repairs them.
    pub(crate) fn require_unread(&self, job: &Job) -> Result<(), Refusal> {
        let is_usable = self.store.lacking_results(job.id, &self.jobs).is_none();
        let pairs = (self.store.readers).range((job.id, JobId::MIN)..=(job.id, JobId::MAX));
        // The next run of a schedule that follows this job's schedule waits for the retry.
        let is_follower = |reader: &JobId| {
            let reader = self.jobs.get(reader).filter(|_| job.started_by.is_some());
            reader.is_some_and(|it| {
                it.is_scheduled() && !it.spec.inputs.contains(&job.id.to_string())
            })
        };
        let mut readers = pairs.map(|(_, reader)| *reader);
        match readers.find(|it| !is_follower(it)).filter(|_| is_usable) {
            Some(reader) => Err(job.conflict(&format!(
                "is an input of job {reader}, which has not finished: wait for that job, or cancel \
                 it"
            ))),
            None => Ok(()),
        }
    }

    /// Rejects a request that would start tasks which cannot get their files. They can wait for an
    /// input that has not succeeded yet.
    pub(crate) fn require_files(&self, job: &Job, spec: &Spec) -> Result<(), Refusal> {
        let inputs = spec.input_jobs();
        let inputs = inputs.filter_map(|id| self.store.lacking_results(id, &self.jobs));
        let mut all = self.store.lacking_workspace(spec).into_iter().chain(inputs);
        match all.find(|it| !matches!(it, Lacking::RunningInput(_) | Lacking::FailedInput(_))) {
            Some(lacking) => Err(job.conflict(&format!("cannot start tasks, because {lacking}"))),
            None => Ok(()),
        }
    }
}
