//! All jobs by ID, with the indexes that find them by name and by idempotency key.
//!
//! `table[&id]` and `table[(id, index)]` panic if the job or the run is missing. They are for IDs
//! that the current step has found, and for those in an index of unfinished jobs: only finished
//! jobs are deleted, and only between steps. An ID from a request, a task or a record needs `get`.
//!
//! A clone shares the jobs with the original until they change, which keeps a reader's copy cheap.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{self, RangeBounds};
use std::sync::{Arc, OnceLock};

use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use caprock_model::job_task::JobTaskId;
use rpds::RedBlackTreeSetSync;

use super::Changed;
use super::paged::Paged;
use super::view::may_be_troubled;
use crate::job::{Job, Phase, Run};
use crate::task::Place;

#[derive(Clone, Default)]
pub(crate) struct JobTable {
    all: Paged<Arc<Job>>,
    /// Pairs of the qualified name of a job and the job.
    names: RedBlackTreeSetSync<(String, JobId)>,
    /// Pairs of the idempotency key of a job's last submission and the job.
    keys: RedBlackTreeSetSync<(String, JobId)>,
    /// Pairs of the idempotency key of a job's last action and the job, if it has had one.
    action_keys: RedBlackTreeSetSync<(String, JobId)>,
    /// The jobs that may be unfinished. A finished job that is borrowed mutably may be revived, so
    /// it is here until [`Self::settle`].
    open: Paged<()>,
    /// The last service or schedule of each name.
    updatable: BTreeMap<String, JobId>,
    /// The tasks of lost services whose name another service has taken, each with that service.
    inherited: BTreeMap<String, JobId>,
    surveys: Surveys,
}

/// What periodic checks ask about all jobs. An answer lasts until a job is added, removed or
/// borrowed mutably, so that an idle leader visits no job.
#[derive(Clone, Default)]
struct Surveys {
    has_only_idle_schedules: OnceLock<bool>,
    /// The jobs that may be troubled, after the times at which they have failed, in that order.
    suspects: OnceLock<Arc<[(Millis, JobId)]>>,
}

impl JobTable {
    pub fn insert(&mut self, job: Job) {
        self.surveys = Surveys::default();
        let (id, name) = (job.id, job.spec.qualified_name());
        self.keys.insert_mut((job.key.clone(), id));
        self.names.insert_mut((name.clone(), id));
        if !job.action_key.is_empty() {
            self.action_keys.insert_mut((job.action_key.clone(), id));
        }
        if !job.phase.is_finished() {
            self.open.insert(id, ());
        }
        if job.is_updatable() {
            self.updatable.insert(name, id);
        }
        self.all.insert(id, Arc::new(job));
    }

    /// Removes a job, which must exist.
    #[track_caller]
    pub fn remove(&mut self, id: JobId) -> Job {
        self.surveys = Surveys::default();
        let Some(job) = self.all.remove(id) else {
            missing_job(id)
        };
        self.keys.remove_mut(&(job.key.clone(), id));
        self.action_keys.remove_mut(&(job.action_key.clone(), id));
        self.open.remove(id);
        let name = job.spec.qualified_name();
        if self.updatable.get(&name) == Some(&id) {
            self.updatable.remove(&name);
        }
        self.names.remove_mut(&(name, id));
        Arc::unwrap_or_clone(job)
    }

    pub fn get(&self, id: &JobId) -> Option<&Job> {
        self.all.get(*id).map(Arc::as_ref)
    }

    pub fn contains_key(&self, id: &JobId) -> bool {
        self.get(id).is_some()
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Job> {
        self.all.values().map(Arc::as_ref)
    }

    pub fn range(
        &self,
        ids: impl RangeBounds<JobId>,
    ) -> impl DoubleEndedIterator<Item = (&JobId, &Job)> {
        self.all.range(ids).map(|(id, job)| (id, &**job))
    }

    pub fn get_mut(&mut self, id: &JobId) -> Option<&mut Job> {
        self.surveys = Surveys::default();
        let job = Arc::make_mut(self.all.get_mut(*id)?);
        if job.phase.is_finished() {
            self.open.insert(*id, ());
        }
        Some(job)
    }

    /// Lets [`Self::unfinished`] skip a job that has finished.
    pub fn settle(&mut self, id: JobId) {
        if self.get(&id).is_some_and(|job| job.phase.is_finished()) {
            self.open.remove(id);
        }
    }

    /// Returns the number of jobs that [`Self::unfinished`] visits.
    #[cfg(test)]
    pub fn open_len(&self) -> usize {
        self.open.len()
    }

    /// Records the idempotency key of an action.
    pub fn note_action(&mut self, id: JobId, key: &str, changed: &mut Changed) {
        changed.insert(Key::Job(id));
        let job = &mut self[&id];
        // The run of a schedule keeps the key that has started it, so that it starts once.
        if job.started_by.is_some() && !job.action_key.is_empty() {
            return;
        }
        let earlier = std::mem::replace(&mut job.action_key, key.to_owned());
        self.action_keys.remove_mut(&(earlier, id));
        if !key.is_empty() {
            self.action_keys.insert_mut((key.to_owned(), id));
        }
    }

    /// Returns the newest job whose last action had this idempotency key.
    pub fn with_action_key(&self, key: &str) -> Option<JobId> {
        let range = (key.to_owned(), JobId::MIN)..=(key.to_owned(), JobId::MAX);
        self.action_keys.range(range).next_back().map(|(_, id)| *id)
    }

    /// Replaces the idempotency key of a job that is submitted again.
    pub fn set_key(&mut self, id: JobId, key: String) {
        let earlier = std::mem::replace(&mut self[&id].key, key.clone());
        self.keys.remove_mut(&(earlier, id));
        self.keys.insert_mut((key, id));
    }

    /// Returns the jobs whose last submission had this idempotency key.
    pub fn with_key<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a Job> + use<'a> {
        let range = (key.to_owned(), JobId::MIN)..=(key.to_owned(), JobId::MAX);
        self.keys.range(range).map(|(_, id)| &self[id])
    }

    /// Returns the jobs with a qualified name, oldest first.
    pub fn named<'a>(&'a self, name: &str) -> impl DoubleEndedIterator<Item = &'a Job> + use<'a> {
        let range = (name.to_owned(), JobId::MIN)..=(name.to_owned(), JobId::MAX);
        self.names.range(range).map(|(_, id)| &self[id])
    }

    /// Returns the service or schedule that a submission with this qualified name updates.
    pub fn updatable_named(&self, name: &str) -> Option<&Job> {
        Some(&self[self.updatable.get(name)?]).filter(|job| job.is_updatable())
    }

    /// Returns the unfinished jobs, at a cost that does not grow with the history.
    pub fn unfinished(&self) -> impl Iterator<Item = &Job> {
        self.unfinished_in(..)
    }

    /// Returns whether every unfinished job is a schedule that waits for its next start.
    pub fn has_only_idle_schedules(&self) -> bool {
        let is_idle = |job: &Job| job.is_scheduled() && job.phase == Phase::Active;
        let known = &self.surveys.has_only_idle_schedules;
        *known.get_or_init(|| self.unfinished().all(is_idle))
    }

    /// Returns the jobs that may be troubled by ID, except those that have failed before `since`.
    pub fn suspects(&self, since: Millis) -> impl Iterator<Item = &Job> {
        let all = self.surveys.suspects.get_or_init(|| {
            let failed_at = |job: &Job| job.ended_at.filter(|_| job.phase == Phase::Failed);
            let entry = |job: &Job| (failed_at(job).unwrap_or(Millis(i64::MAX)), job.id);
            let jobs = self.values().filter(|job| may_be_troubled(job));
            let mut entries = Vec::from_iter(jobs.map(entry));
            entries.sort_unstable();
            entries.into()
        });
        let recent = &all[all.partition_point(|(at, _)| *at < since)..];
        let ids = BTreeSet::from_iter(recent.iter().map(|(_, id)| *id));
        ids.into_iter().map(|id| &self[&id])
    }

    /// Returns whether both surveys would be answered without a visit to any job.
    #[cfg(test)]
    pub fn has_surveys(&self) -> bool {
        self.surveys.has_only_idle_schedules.get().is_some()
            && self.surveys.suspects.get().is_some()
    }

    pub fn unfinished_in(&self, ids: impl RangeBounds<JobId>) -> impl Iterator<Item = &Job> {
        let open = self.open.range(ids).map(|(id, ())| &self[id]);
        open.filter(|job| !job.phase.is_finished())
    }

    pub fn run(&self, id: JobId, index: Index) -> Option<&Run> {
        self.get(&id)?.runs.get(index.position())
    }

    pub fn run_mut(&mut self, id: JobId, index: Index) -> Option<&mut Run> {
        self.get_mut(&id)?.runs.get_mut(index.position())
    }

    /// Returns the indexes of a job's runs.
    pub fn indexes(&self, id: JobId) -> impl Iterator<Item = Index> + use<> {
        let width = self.get(&id).map_or(0, |job| job.runs.len());
        Index::first(width)
    }

    /// Makes a task of a lost service an instance of its successor, which then replaces it.
    pub fn inherit(&mut self, task: &str, heir: Option<JobId>) {
        self.inherited
            .extend(heir.map(|heir| (task.to_owned(), heir)));
    }

    pub fn is_inherited(&self, task: &str) -> bool {
        self.inherited.contains_key(task)
    }

    /// Returns whether a task is in a run, or is no main task of the runner.
    pub fn knows_task(&self, task: &str) -> bool {
        self.place(task).is_none_or(|place| {
            let run = self.run(place.job, place.index);
            run.is_some_and(|run| run.tasks().any(|it| it.task == task))
        })
    }

    /// Returns the run that a task ID names, which may not exist. Returns `None` if the runner did
    /// not create the ID.
    pub fn place(&self, task: &str) -> Option<Place> {
        let id = JobTaskId::parse_main(task)?;
        let (job, index, number) = match self.inherited.get(task) {
            // It precedes all of the heir's own tasks.
            Some(heir) => (*heir, id.index, 0),
            None => (JobId(id.job), id.index, id.attempt),
        };
        let run = self
            .get(&job)
            .map_or(Some(Index(index)), |it| it.spec.run_of(index));
        let index = run.unwrap_or(Index::MAX);
        Some(Place { job, index, number })
    }
}

/// Shows the sets without the shapes of their trees, so that equal tables look the same.
impl fmt::Debug for JobTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobTable")
            .field("all", &self.all)
            .field("names", &Vec::from_iter(&self.names))
            .field("keys", &Vec::from_iter(&self.keys))
            .field("action_keys", &Vec::from_iter(&self.action_keys))
            .field("updatable", &self.updatable)
            .field("inherited", &self.inherited)
            .finish_non_exhaustive()
    }
}

impl ops::Index<&JobId> for JobTable {
    type Output = Job;

    #[track_caller]
    fn index(&self, id: &JobId) -> &Job {
        let Some(job) = self.all.get(*id) else {
            missing_job(*id)
        };
        job
    }
}

impl ops::IndexMut<&JobId> for JobTable {
    #[track_caller]
    fn index_mut(&mut self, id: &JobId) -> &mut Job {
        let Some(job) = self.get_mut(id) else {
            missing_job(*id)
        };
        job
    }
}

impl ops::Index<(JobId, Index)> for JobTable {
    type Output = Run;

    #[track_caller]
    fn index(&self, (id, index): (JobId, Index)) -> &Run {
        let Some(run) = self[&id].runs.get(index.position()) else {
            missing_run(id, index)
        };
        run
    }
}

impl ops::IndexMut<(JobId, Index)> for JobTable {
    #[track_caller]
    fn index_mut(&mut self, (id, index): (JobId, Index)) -> &mut Run {
        let Some(run) = self[&id].runs.get_mut(index.position()) else {
            missing_run(id, index)
        };
        run
    }
}

// The messages name the job, so that an operator can cancel the one that stops the runner.

#[track_caller]
fn missing_job(id: JobId) -> ! {
    panic!("job {id} does not exist")
}

#[track_caller]
fn missing_run(id: JobId, index: Index) -> ! {
    panic!("job {id} has no run {index}")
}
