//! Finds what the `workspace` and the `inputs` of a submitted job refer to.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_jobs::spec::{Sources, Spec};
use caprock_model::Millis;
use caprock_registry::Feature;

use super::followed::key_of;
use super::inputs::Lacking;
use super::uses::workspace_of;
use crate::job::Job;
use crate::runner::requests::after::find_cycle;
use crate::runner::requests::submit::invalid;
use crate::runner::{Jobs, Refusal};

impl Jobs {
    /// Sets the `sources` of the jobs of a submission, whose dependencies are resolved.
    pub(crate) fn resolve_sources(&self, jobs: &mut [Job]) -> Result<(), Refusal> {
        for job in jobs.iter_mut() {
            let sources = job.spec.uses_store().then(|| self.sources_of(job));
            Arc::make_mut(&mut job.spec).sources = sources;
        }
        if jobs.iter().all(|job| job.spec.sources.is_none()) {
            return Ok(());
        }
        let mut submitted = Vec::from_iter(jobs.iter());
        submitted.sort_by_key(|job| job.id);
        for job in jobs.iter() {
            self.check_workspace(&job.spec)?;
            for (id, name) in job.spec.input_jobs().zip(&job.spec.inputs) {
                let sibling = submitted.binary_search_by_key(&id, |it| it.id).ok();
                let input = sibling.map_or_else(|| &self.jobs[&id], |at| submitted[at]);
                if let Some(text) = self.obstacle_to_input(&job.spec, input, name) {
                    return Err(invalid(&job.spec, "inputs", text));
                }
            }
        }
        self.check_cycles(&submitted)?;
        if !Feature::FollowedSchedules.is_in(self.mode.revision()) {
            jobs.iter_mut().try_for_each(|job| self.name_runs(job))?;
        }
        Ok(())
    }

    /// Refuses schedules that would follow each other. None of them could have a first run.
    fn check_cycles(&self, submitted: &[&Job]) -> Result<(), Refusal> {
        let schedules = submitted.iter().copied().filter(|job| job.is_scheduled());
        let mut nodes = Vec::from_iter(schedules);
        let new = nodes.len();
        let mut positions = BTreeMap::new();
        for (at, job) in nodes.iter().enumerate() {
            positions.extend([(job.spec.qualified_name(), at), (job.id.to_string(), at)]);
        }
        let mut edges: Vec<Vec<usize>> = Vec::new();
        while let Some(job) = nodes.get(edges.len()).copied() {
            let spec = job.pending.as_ref().unwrap_or(&job.spec);
            let followed = self.jobs.followed(job.id, spec).into_iter();
            // A new batch job is as unknown as a deleted schedule, but no schedule has its name.
            let targets = followed.filter_map(|(_, key)| {
                if let Some(at) = positions.get(&key) {
                    return Some(*at);
                }
                nodes.push(self.jobs.schedule_called(&key)?);
                positions.insert(key, nodes.len() - 1);
                Some(nodes.len() - 1)
            });
            edges.push(targets.collect());
        }
        let Some(at) = find_cycle(&edges) else {
            return Ok(());
        };
        let text = format!(
            "the schedules form a cycle, in which '{}' would read its own results: remove an \
             input, or write the ID of one run",
            nodes[at].spec.name
        );
        Err(invalid(&nodes[at.min(new - 1)].spec, "inputs", text))
    }

    /// Replaces each followed schedule with a run, which is all that a leader of the previous
    /// release can read.
    fn name_runs(&self, job: &mut Job) -> Result<(), Refusal> {
        let inputs = job.spec.inputs.len();
        for position in 0..inputs {
            let dependency = &job.after[job.after.len() - inputs + position];
            if !dependency.is_followed() {
                continue;
            }
            let key = key_of(&job.spec.inputs[position], &job.spec);
            let run = self.store.newest_results(&key, &self.jobs);
            match run.filter(|_| key.parse::<JobId>().is_err()) {
                Some(run) => {
                    if let Some(sources) = &mut Arc::make_mut(&mut job.spec).sources {
                        sources.inputs[position] = run;
                    }
                }
                None => self.mode.require_revision(
                    Feature::FollowedSchedules.revision(),
                    "a schedule in 'inputs' by its ID, or before its first results",
                )?,
            }
        }
        Ok(())
    }

    /// Notes that accepted jobs use their workspaces, which then no longer stay as mere uploads.
    pub(crate) fn take_uploads(&mut self, now: Millis, ids: &[JobId]) {
        for id in ids {
            let job = &self.jobs[id];
            if let Some(key) = workspace_of(job.pending.as_ref().unwrap_or(&job.spec)) {
                (self.store).follow_job(now, *id, &mut self.jobs, &mut self.changed);
                (self.store).edit_tree(&key, &mut self.changed, |it| it.uploaded_at = None);
                self.replace_lost_workspaces(now, *id);
            }
        }
    }

    /// Gives the workspace of a submitted job to the batch jobs that have lost the same content.
    /// A new checkout has other times, so its upload does not bring their own tree back.
    fn replace_lost_workspaces(&mut self, now: Millis, submitted: JobId) {
        if self.store.lost.is_empty() {
            return;
        }
        let identity = |spec: &Spec| Some((workspace_of(spec)?.0, spec.workspace_name()?.content));
        let is_lost =
            |spec: &Spec| workspace_of(spec).is_some_and(|it| self.store.lost.contains(&it));
        let source = Arc::clone(&self.jobs[&submitted].spec);
        let Some(wanted) = identity(&source).filter(|_| !is_lost(&source)) else {
            return;
        };
        let jobs = self
            .jobs
            .unfinished()
            .filter(|it| it.spec.is_batch() && is_lost(&it.spec));
        let jobs = jobs.filter(|it| identity(&it.spec).as_ref() == Some(&wanted));
        for id in Vec::from_iter(jobs.map(|it| it.id)) {
            let spec = Arc::make_mut(&mut self.jobs[&id].spec);
            spec.workspace.clone_from(&source.workspace);
            self.changed.insert(Key::Job(id));
            (self.store).follow_job(now, id, &mut self.jobs, &mut self.changed);
            self.queue.wake();
        }
    }

    /// The files belong to the job's owner. An update that names the same files as a kept version
    /// may leave them with their earlier owner, so that an administrator can edit a service.
    fn sources_of(&self, job: &Job) -> Sources {
        // The inputs are the last dependencies.
        let inputs = job.after.iter().rev().take(job.spec.inputs.len()).rev();
        let own = Sources {
            owner: job.owner().into_owned(),
            inputs: inputs.map(|it| it.job).collect(),
        };
        let (workspace, owner) = (job.spec.workspace_tree(), Some(own.owner.as_str()));
        let mut known = own.inputs.iter().filter_map(|id| self.jobs.get(id));
        if workspace.is_none_or(|id| self.store.has_tree(&own.owner, id))
            && known.all(|it| owner_of(&it.spec) == owner)
        {
            return own;
        }
        let kept = self.jobs.get(&job.id).into_iter().flat_map(Job::kept_specs);
        let same = kept.filter(|it| it.workspace == job.spec.workspace);
        let mut earlier = same.filter_map(|it| it.sources.as_ref());
        let earlier = earlier.find(|it| it.inputs == own.inputs).cloned();
        earlier.unwrap_or(own)
    }

    fn check_workspace(&self, spec: &Spec) -> Result<(), Refusal> {
        let Some(name) = &spec.workspace else {
            return Ok(());
        };
        let text = match workspace_of(spec) {
            Some((owner, id)) if self.is_dry_run || self.store.has_tree(&owner, id) => {
                return Ok(());
            }
            Some(_) => format!(
                "the owner of this job has not uploaded {name}, or it has expired: name the \
                 directory instead, or send it to POST /trees with the job's team and user"
            ),
            None => format!(
                "the masters cannot read the directory '{name}': submit the job with the CLI or \
                 with Python, or send a tar archive to POST /trees and write the name that it \
                 returns"
            ),
        };
        Err(invalid(spec, "workspace", text))
    }

    fn obstacle_to_input(&self, spec: &Spec, input: &Job, name: &str) -> Option<String> {
        if input.spec.results.is_empty() {
            return Some(format!(
                "job '{name}' has no 'results': add them to that job, or only wait for it with \
                 'after'"
            ));
        }
        if owner_of(&input.spec) != owner_of(spec) {
            return Some(format!(
                "the results of job '{name}' belong to another team or user: run both jobs in one \
                 team, or copy the files with 'caprock job cp'"
            ));
        }
        // A job of the same submission is not in the table yet, and each run looks up a schedule.
        self.jobs.get(&input.id).filter(|it| !it.is_scheduled())?;
        match self.store.lacking_results(input.id, &self.jobs)? {
            Lacking::RunningInput(_) => None,
            lacking => Some(lacking.to_string()),
        }
    }
}

pub(super) fn owner_of(spec: &Spec) -> Option<&str> {
    spec.sources.as_ref().map(|it| it.owner.as_str())
}
