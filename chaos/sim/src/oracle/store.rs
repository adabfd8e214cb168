//! Promises of the store:
//!
//! - The workspace and the inputs of an unfinished job have records, and so have results until they
//!   expire or are cleaned. A task with results succeeds only with them.
//! - The files of a service's version give way only while no instance runs it.
//! - Every chunk of a recorded tree is on a majority of the masters, less those that have lost
//!   their disks since all had everything. It is never on none.
//! - A task gets the trees of its own owner: exactly the results of the attempts that have ended
//!   its inputs, and at most a checkpoint of its own index. Only a success shrinks that one.
//! - The recorded trees stay within the limit. `store_alone` checks the room of uploads and owners.
//! - After the faults, every master has the recorded trees, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use caprock_job_runner::{Jobs, NotStored};
use caprock_jobs::record::trees::{self, TreeRecord};
use caprock_jobs::view::{Detail, RunState, State};
use caprock_jobs::{JobId, Spec};
use caprock_model::Millis;
use caprock_model::job_task::{Inputs, JobTaskId, Transfers};
use caprock_model::tree::TreeId;
use caprock_registry::Registry;
use caprock_store_core::{Key, charge};

use super::nightly;
use super::property::STORE;
use crate::jobs::Request;
use crate::jobs::nightly::PRODUCER;
use crate::store::contents;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Stored {
    /// The trees in the newest registry that any member has applied.
    records: Vec<TreeRecord>,
    /// Their chunks and manifests, with the size of each.
    needed: BTreeMap<Key, u32>,
    /// The number of disks that were lost since every master last had everything.
    lost_disks: usize,
    /// Whether a record or a file has changed since the copies were counted.
    has_changed: bool,
    /// The jobs that have been cleaned, or whose retention has ended by some leader's clock.
    released: BTreeSet<JobId>,
    /// The number of files in the checkpoint of each task that has asked for its inputs.
    given: BTreeMap<String, u64>,
    /// The tasks whose command has succeeded, and which may therefore store fewer files.
    successes: BTreeSet<String>,
}

impl Stored {
    pub fn note_change(&mut self) {
        self.has_changed = true;
    }

    pub fn note_success(&mut self, task: &str) {
        self.successes.insert(task.to_owned());
    }

    /// Checks that a task gets no fewer files than an earlier attempt since the last success.
    fn check_progress(&mut self, task: &str, inputs: &[(String, TreeId)]) -> Result<(), String> {
        let own = JobTaskId::parse(task).ok_or("its ID is invalid")?;
        let earlier = (1..own.attempt).map(|attempt| JobTaskId { attempt, ..own }.to_string());
        let earlier = Vec::from_iter(earlier.rev());
        let is_given = |task: &&String| {
            contents::files(task).is_some_and(|files| inputs.iter().any(|it| it.1 == files.id()))
        };
        let source = earlier.iter().find(is_given);
        let count = source.map_or(0, |task| contents::file_count(task));
        self.given.insert(task.to_owned(), count);
        let interrupted = earlier
            .iter()
            .take_while(|it| !self.successes.contains(*it));
        match interrupted.filter_map(|it| self.given.get(it)).max() {
            Some(most) if count < *most => Err(format!(
                "its checkpoint has shrunk from {most} files to {count}"
            )),
            _ => Ok(()),
        }
    }

    pub fn note_lost_disk(&mut self) {
        self.lost_disks += 1;
        self.note_change();
    }
}

fn details(jobs: &Jobs) -> BTreeMap<String, Detail> {
    let all = jobs.list(true).into_iter();
    let all = all.filter_map(|job| Some((job.name, jobs.detail(&job.id.to_string()).ok()?)));
    all.collect()
}

/// Returns each index of a job that has succeeded, with the files of the attempt that has ended it.
fn final_files(job: &Detail) -> impl Iterator<Item = (u32, Option<TreeId>)> {
    let runs = job.runs.iter().filter(|it| it.state == RunState::Succeeded);
    let files = |task: &str| Some(contents::files(task)?.id());
    runs.map(move |run| (run.index.0, run.id.as_deref().and_then(files)))
}

/// Checks that a job has the results of its successful tasks, and the log their records.
fn check_results(job: &Detail, registry: &Registry) -> Result<(), String> {
    let name = &job.summary.name;
    for (index, expected) in final_files(job).filter(|_| !job.spec.results.is_empty()) {
        let result = job.results.iter().find(|it| it.index.0 == index);
        let files = result.and_then(|it| it.files.as_ref()).map(|it| it.id);
        let is_recorded = |id| trees::one(registry, &job.summary.user, id).is_some();
        if files != expected || !files.is_some_and(is_recorded) {
            return Err(format!(
                "task {index} of {name} has succeeded, but its results are {result:?}"
            ));
        }
    }
    Ok(())
}

fn check_running_versions(job: &Detail) -> Result<(), String> {
    let replaced = job.runs.iter().filter_map(|it| it.replaces.as_deref());
    let running = BTreeSet::from_iter(job.runs.iter().chain(replaced).filter_map(|it| it.version));
    let mut versions = job.history.iter().filter(|it| it.missing_files.is_some());
    match versions.find(|it| running.contains(&it.version)) {
        Some(it) => Err(format!("version {} runs without its files", it.version)),
        None => Ok(()),
    }
}

impl World {
    fn planned_step(&self, task: &str) -> Option<&Spec> {
        self.planned_job(JobTaskId::parse(task)?.name)
    }

    /// Returns whether the trees must survive the loss of one more disk.
    pub fn can_spare_store(&self) -> bool {
        self.oracles.store.lost_disks < self.case.members / 2
    }

    /// Reads the records of a member that is the first to apply an entry.
    pub(super) fn observe_records(&mut self, member: usize) {
        if !self.case.has_store() {
            return;
        }
        let records = Vec::from_iter(trees::all(&self.members[member].registry).flatten());
        let trees = records.iter().map(|it| Key::of_tree(&it.owner, it.id));
        let needed = BTreeMap::from_iter(trees.flat_map(|it| self.store.parts_of(&it)));
        let used: u64 = needed.values().map(|size| charge((*size).into())).sum();
        // One owner may fill the limit, and all together half as much again.
        if used > self.store.limit * 3 / 2 {
            let text = format!("{used} bytes exceed the limit of {}", self.store.limit);
            self.fail(STORE, text);
        }
        let stored = &mut self.oracles.store;
        (stored.records, stored.needed) = (records, needed);
        self.judge_copies();
    }

    pub fn judge_stores(&mut self) {
        if std::mem::take(&mut self.oracles.store.has_changed) {
            self.judge_copies();
        }
        if self.oracles.store.lost_disks > 0 && self.has_caught_up() {
            self.oracles.store.lost_disks = 0;
        }
    }

    fn present_members(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|it| self.members[*it].present)
    }

    fn judge_copies(&mut self) {
        let stored = &self.oracles.store;
        let majority = self.case.members / 2 + 1;
        let least = majority.saturating_sub(stored.lost_disks).max(1);
        let scarce = stored.needed.keys().find_map(|key| {
            let holders = self.present_members();
            let holders = Vec::from_iter(holders.filter(|it| self.store.has_file(*it, key)));
            let (owner, digest, lost) = (key.owner(), key.digest, stored.lost_disks);
            (holders.len() < least).then(|| {
                format!("{owner}/{digest} has too few copies: on {holders:?}, with {lost} lost")
            })
        });
        if let Some(text) = scarce {
            self.fail(STORE, text);
        }
    }

    /// Returns whether every master has every tree, and no further one is on its way into the log.
    fn has_caught_up(&self) -> bool {
        let is_complete = |member: usize| {
            let (state, mut needed) = (&self.members[member], self.oracles.store.needed.keys());
            state.applied == self.quorum.log.len()
                && state.runner.as_ref().is_none_or(|it| !it.has_recordings())
                && needed.all(|key| self.store.has_file(member, key))
        };
        !self.store.has_uploads() && self.present_members().all(is_complete)
    }

    /// Notes which results a runner may have deleted in a step that has accepted this request.
    pub fn observe_releases(
        &mut self,
        member: usize,
        now: Millis,
        accepted: Option<(usize, &[JobId])>,
    ) {
        let runner = self.members[member].runner.as_ref();
        let Some(runner) = runner.filter(|_| self.case.has_store()) else {
            return;
        };
        let released = &mut self.oracles.store.released;
        let has_expired = |ended_at: Millis| ended_at + self.store.retention <= now;
        let jobs = runner.core.jobs.list(true).into_iter();
        let expired = jobs.filter(|it| it.ended_at.is_some_and(has_expired));
        released.extend(expired.map(|it| it.id));
        if let Some((number, ids)) = accepted
            && let Some(request) = self.case.job_requests.iter().find(|it| it.number == number)
            && matches!(request.what, Request::Clean(_))
        {
            released.extend(ids);
        }
    }

    /// Checks the jobs of a leader whose registry has all of its runner's records.
    pub fn judge_needs_of_jobs(&mut self, member: usize) {
        if self.case.has_store()
            && let Err(text) = self.check_needs_of_jobs(member)
        {
            self.fail(STORE, text);
        }
    }

    fn check_needs_of_jobs(&self, member: usize) -> Result<(), String> {
        let (registry, runner) = (&self.members[member].registry, &self.members[member].runner);
        for run in runner
            .iter()
            .flat_map(|it| nightly::needed_runs(&it.core.jobs))
        {
            let is_read = run.summary.state == State::Succeeded;
            if let Some(text) = check_results(&run, registry).err().filter(|_| is_read) {
                return Err(format!("a schedule still needs an input: {text}"));
            }
        }
        let jobs = runner.as_ref().map(|it| details(&it.core.jobs));
        let jobs = jobs.unwrap_or_default();
        for (name, job) in &jobs {
            if !self.oracles.store.released.contains(&job.summary.id) {
                check_results(job, registry)?;
            }
            if job.summary.state.is_finished() {
                continue;
            }
            let workspace = job.spec.workspace_tree();
            if workspace.is_some_and(|id| trees::one(registry, &job.summary.user, id).is_none()) {
                return Err(format!("the workspace of {name} has no record"));
            }
            check_running_versions(job)?;
            let inputs = job.spec.inputs.iter().filter(|it| *it != PRODUCER);
            for input in inputs.filter_map(|it| jobs.get(it)) {
                let checked = check_results(input, registry);
                checked.map_err(|text| format!("{name} still needs an input: {text}"))?;
            }
        }
        Ok(())
    }

    /// Checks what an agent is told to exchange with the store.
    pub fn judge_transfers(&mut self, task: &str, transfers: &Transfers) {
        let name = JobTaskId::parse(task).map(|it| it.name);
        let versions = self.case.planned_jobs();
        let is_right = versions.filter(|it| Some(&*it.name) == name).any(|job| {
            transfers.owner == job.user
                && transfers.workspace == job.workspace_tree()
                && transfers.results == job.results
                && (transfers.has_inputs || job.inputs.is_empty())
        });
        if !is_right {
            self.fail(STORE, format!("{task} has {transfers:?}"));
        }
    }

    /// Checks the inputs that the leader names for a task.
    pub fn judge_inputs(&mut self, leader: usize, task: &str, inputs: &Result<Inputs, NotStored>) {
        let checked = match inputs {
            Ok(inputs) => (self.check_inputs(leader, task, &inputs.trees))
                .and_then(|()| self.oracles.store.check_progress(task, &inputs.trees)),
            Err(NotStored::Missing(text)) => Err(text.clone()),
            Err(_) => Ok(()),
        };
        if let Err(text) = checked {
            self.fail(STORE, format!("{task} has wrong inputs: {text}"));
        }
    }

    fn check_inputs(
        &self,
        leader: usize,
        task: &str,
        inputs: &[(String, TreeId)],
    ) -> Result<(), String> {
        let runner = self.members[leader].runner.as_ref();
        let runner = &runner.ok_or("there is no runner")?.core.jobs;
        let own = JobTaskId::parse(task).ok_or("its ID is invalid")?;
        let mut jobs = details(runner);
        jobs.remove(PRODUCER);
        let run = nightly::input_of(runner, JobId(own.job));
        jobs.extend(run.map(|it| (PRODUCER.to_owned(), it)));
        let spec = self.planned_step(task).ok_or("its job is unknown")?;
        let mut expected = BTreeMap::new();
        for name in &spec.inputs {
            let job = jobs
                .get(name)
                .filter(|it| it.summary.state == State::Succeeded);
            let job = job.ok_or_else(|| format!("{name} has not succeeded"))?;
            expected.extend(final_files(job).map(|(index, files)| match job.spec.count {
                1 => (format!("inputs/{name}"), files),
                _ => (format!("inputs/{name}/{index}"), files),
            }));
        }
        let mut found = BTreeMap::from_iter(inputs.iter().map(|it| (it.0.clone(), Some(it.1))));
        let earlier = (1..own.attempt).map(|attempt| JobTaskId { attempt, ..own }.to_string());
        let mut earlier = earlier.filter_map(|task| contents::files(&task));
        let checkpoint = found.remove(&format!("inputs/{}", spec.name)).flatten();
        match found == expected && checkpoint.is_none_or(|id| earlier.any(|it| it.id() == id)) {
            true => Ok(()),
            false => Err(format!("{inputs:?} instead of {expected:?}")),
        }
    }

    /// Runs until the stores have settled after the last job, and fails if they do not.
    pub fn settle_stores(&mut self) {
        let deadline = self.now + 3 * self.case.pace.quiet();
        while self.case.has_store() && self.violation.is_none() {
            self.run_until(self.now + 10 * self.case.pace.tick());
            match self.check_settled_stores() {
                Ok(()) => break,
                Err(text) if self.now >= deadline => self.fail(STORE, text),
                Err(_) => {}
            }
        }
    }

    fn check_settled_stores(&self) -> Result<(), String> {
        if self.store.has_uploads() || !self.user.pending.is_empty() {
            return Err("an upload or a request does not end".to_owned());
        }
        let Stored {
            records, needed, ..
        } = &self.oracles.store;
        // An upload that no job has used stays for a day.
        let kept = records.iter().find(|it| it.uploaded_at.is_none());
        if let Some(record) = kept.filter(|_| !self.store.has_skewed_clocks) {
            return Err(format!("{record:?} never expires"));
        }
        for member in self.present_members() {
            let mut files = self.store.files_of(member);
            if let Some((key, _)) = files.find(|(key, _)| !needed.contains_key(*key)) {
                let (owner, digest) = (key.owner(), key.digest);
                return Err(format!("member {member} never deletes {owner}/{digest}"));
            }
            if let Some(key) = needed.keys().find(|it| !self.store.has_file(member, it)) {
                let (owner, digest) = (key.owner(), key.digest);
                return Err(format!("member {member} never fetches {owner}/{digest}"));
            }
        }
        Ok(())
    }
}
