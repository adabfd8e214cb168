//! The requests of the leader's store. It makes them after a majority of the voters has the chunks,
//! so a tree that has a record is durable.

use caprock_jobs::record::Key;
use caprock_jobs::record::trees::{ResultRecord, TreeRecord};
use caprock_jobs::timeline::EndReason;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use caprock_model::account::Work;
use caprock_model::job_task::Tally;
use caprock_model::tree::TreeId;
use caprock_proto::mesos::v1::TaskState;

use super::{Store, TreeKey};
use crate::faults::{self, Fault};
use crate::job::{Job, Live, Run};
use crate::runner::lifecycle::end::End;
use crate::runner::{Changed, Jobs};
use crate::task::{self, Place};

/// About what the record of a tree or of a result adds to the replicated state.
const RECORD_BYTES: usize = 768;

/// Why a request of the store has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotStored {
    /// The task is not the current attempt at its index. Repeating the request is useless.
    #[error("{0}")]
    Superseded(String),
    /// The owner has filled its share of the replicated state.
    #[error("{0}")]
    Full(String),
    /// The runner cannot decide now.
    #[error("{0}")]
    Unavailable(String),
    /// An input of the task is gone.
    #[error("{0}")]
    Missing(String),
}

impl Store {
    /// Notes that the masters have all chunks of a tree. The caller has to make something keep it.
    fn receive(&mut self, key: &TreeKey, size: u64, changed: &mut Changed) {
        let old = self.trees.get(key);
        if old.is_some_and(|it| !it.lost) {
            return;
        }
        let record = TreeRecord {
            owner: key.0.clone(),
            id: key.1,
            size,
            uploaded_at: old.and_then(|it| it.uploaded_at),
            released_at: old.and_then(|it| it.released_at),
            is_replaced: old.is_some_and(|it| it.is_replaced),
            lost: false,
        };
        self.put_tree(key, Some(record));
        changed.insert(Key::Tree(key.0.clone(), key.1));
    }

    /// Turns the success of a task into a failure, if its results are not recorded. Its agent has
    /// waited for the record, so only a restore can have lost it.
    pub(crate) fn end_without_results(
        &self,
        job: &Job,
        (index, number): (Index, u32),
        end: &End,
    ) -> Option<End> {
        let is_needed = end.state == TaskState::TaskFinished
            && !faults::is(Fault::SucceedUnsaved)
            && !job.spec.results.is_empty()
            && !task::are_results_optional(&job.spec, index);
        let key = (job.id, Index(job.spec.task_index(index)));
        let files = self.results.get(&key).and_then(|it| it.files);
        (is_needed && files.is_none_or(|(_, attempt)| attempt != number)).then(|| End {
            state: TaskState::TaskFailed,
            cause: EndReason::Exit.into(),
            message: "the command has succeeded, but the masters do not have its results".into(),
            ..end.clone()
        })
    }
}

impl Jobs {
    /// Records an upload, or renews it. It stays for a day unless a job uses it.
    ///
    /// # Errors
    /// See [`NotStored`].
    pub fn add_tree(
        &mut self,
        now: Millis,
        owner: &str,
        id: TreeId,
        size: u64,
    ) -> Result<(), NotStored> {
        self.require_store()?;
        let key = (owner.to_owned(), id);
        if !self.store.trees.contains_key(&key) {
            self.take_records(owner, 1, Work::New)?;
        }
        self.receive_tree(&key, size);
        (self.store).edit_tree(&key, &mut self.changed, |it| it.uploaded_at = Some(now.0));
        Ok(())
    }

    /// Records what a task has left, with the size of each tree. Without `files`, its index keeps
    /// those of an earlier attempt. An agent of the previous release sends no `tally`.
    ///
    /// # Errors
    /// See [`NotStored`].
    pub fn add_result(
        &mut self,
        now: Millis,
        (agent, task): (&str, &str),
        files: Option<(TreeId, u64)>,
        logs: (TreeId, u64),
        tally: Option<Tally>,
    ) -> Result<(), NotStored> {
        self.require_store()?;
        let (job, place) = self.job_of_task(task)?;
        let key = (job.id, Index(job.spec.task_index(place.index)));
        let old = self.store.results.get(&key);
        let new_files = files.map(|(id, _)| (id, place.number));
        let kept_files = new_files.or(old.and_then(|it| it.files));
        let content = (place.number, logs.0, kept_files);
        if old.is_some_and(|it| (it.attempt, it.logs, it.files) == content) {
            // The agent has missed the answer.
            return Ok(());
        }
        self.current_attempt(job, &place, (agent, task))?;
        let sources = job.spec.sources.as_ref();
        let Some(sources) = sources.filter(|_| !job.spec.results.is_empty()) else {
            let text = format!("job {} has no 'results'", job.id);
            return Err(NotStored::Superseded(text));
        };
        let (file_count, checkpoint) = match files {
            Some(_) => self.count_files(&job.spec, old, tally),
            None => old.map_or((None, None), |it| (it.file_count, it.checkpoint)),
        };
        let record = ResultRecord {
            owner: sources.owner.clone(),
            attempt: place.number,
            saved_at: now.0,
            logs: logs.0,
            files: kept_files,
            file_count,
            checkpoint,
        };
        // A later attempt replaces as many records as it adds.
        if old.is_none() {
            self.take_records(&record.owner, 3, Work::Accepted)?;
        }
        for (id, size) in files.into_iter().chain([logs]) {
            self.receive_tree(&(record.owner.clone(), id), size);
        }
        self.store.set_result(key, Some(record), &mut self.changed);
        Ok(())
    }

    /// Records for each of these trees whether no master has it. Unknown ones are ignored.
    pub fn set_trees_lost(&mut self, trees: Vec<(String, TreeId, bool)>) {
        if !self.mode.is_enabled() {
            return;
        }
        for (owner, id, is_lost) in trees {
            (self.store).edit_tree(&(owner, id), &mut self.changed, |it| it.lost = is_lost);
        }
        self.store.find_suspects();
        self.queue.wake();
    }

    fn receive_tree(&mut self, key: &TreeKey, size: u64) {
        let was_lost = self.store.trees.get(key).is_some_and(|it| it.lost);
        self.queue.wake_if(was_lost);
        self.store.receive(key, size, &mut self.changed);
    }

    pub(super) fn require_store(&self) -> Result<(), NotStored> {
        let checked = self.mode.require_enabled();
        checked.map_err(|refusal| NotStored::Unavailable(refusal.to_string()))
    }

    fn take_records(&mut self, owner: &str, count: usize, work: Work) -> Result<(), NotStored> {
        let taken = self.sizes.take_for(owner, count * RECORD_BYTES, work);
        taken.map_err(|full| NotStored::Full(format!("no space for its record: {full}")))
    }

    pub(super) fn job_of_task(&self, task: &str) -> Result<(&Job, Place), NotStored> {
        let place = self.jobs.place(task);
        let job = place.as_ref().and_then(|it| self.jobs.get(&it.job));
        let unknown = || self.unknown_task(task, place.as_ref().map(|it| it.job));
        job.zip(place.clone()).ok_or_else(unknown)
    }

    /// After a restore, a task can arrive before the runner has adopted it.
    fn unknown_task(&self, task: &str, job: Option<JobId>) -> NotStored {
        let is_finished = |id| self.jobs.get(&id).is_some_and(|it| it.phase.is_finished());
        let is_forgotten = |id| !self.jobs.contains_key(&id) && !self.quarantine.is_enabled;
        match job.is_none_or(|id| is_finished(id) || is_forgotten(id)) {
            true => NotStored::Superseded(format!("the job of task {task} has finished")),
            false => NotStored::Unavailable(format!("the job runner has not adopted task {task}")),
        }
    }

    /// Checks that a task runs on an agent, and that nothing has replaced it. A batch task that was
    /// given up with its agent counts until the next attempt starts, and has no [`Live`].
    pub(super) fn current_attempt<'a>(
        &self,
        job: &'a Job,
        place: &Place,
        (agent, task): (&str, &str),
    ) -> Result<Option<&'a Live>, NotStored> {
        let run = job.runs.get(place.index.position());
        let is_known = |run: &&Run| place.number < run.next_number();
        let Some(run) = run.filter(is_known).filter(|_| self.hosts.are_known) else {
            return Err(self.unknown_task(task, Some(job.id)));
        };
        let live = run.tasks().find(|it| it.task == task);
        let last = run.attempts.last();
        let given_up = last.filter(|it| it.task == task && it.state == TaskState::TaskUnreachable);
        let home = live.map(|it| &it.agent).or(given_up.map(|it| &it.agent));
        let is_newest = run.outcome.is_none() && place.number + 1 == run.next_number();
        match home.is_some_and(|it| it.id == agent) && (is_newest || job.is_service()) {
            true => Ok(live),
            false => Err(NotStored::Superseded(format!(
                "task {task} is not the current attempt at its index"
            ))),
        }
    }
}
