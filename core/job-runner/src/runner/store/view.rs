//! Shows the results of a job, and why they are not there.

use caprock_jobs::Index;
use caprock_jobs::record::trees::ResultRecord;
use caprock_jobs::view::{StoredResult, StoredTree, Task};
use caprock_model::Millis;
use caprock_model::job_task::JobTaskId;

use super::Store;
use crate::job::{Job, Phase};

impl Store {
    /// Returns the results of a job. With `runs`, it returns only theirs.
    pub fn shown(&self, job: &Job, runs: Option<&[Task]>) -> Vec<StoredResult> {
        let show = |(index, result)| self.show(job, index, result);
        let of_run = |run: &Task| Some((run.index, self.results.get(&(job.id, run.index))?));
        match runs {
            Some(runs) => runs.iter().filter_map(of_run).map(show).collect(),
            None => self.results_of(job.id).map(show).collect(),
        }
    }

    /// Returns the result at an index, or else the first one.
    pub fn one(&self, job: &Job, index: Option<Index>) -> Option<StoredResult> {
        let (index, result) = match index {
            Some(index) => (index, self.results.get(&(job.id, index))?),
            None => self.results_of(job.id).next()?,
        };
        Some(self.show(job, index, result))
    }

    fn show(&self, job: &Job, index: Index, result: &ResultRecord) -> StoredResult {
        let tree = |(id, attempt)| {
            let record = self.tree(&result.owner, id);
            let task = JobTaskId {
                name: &job.spec.name,
                job: job.id.0,
                index: index.0,
                attempt,
                sidecar: None,
            };
            StoredTree {
                id,
                size: record.map_or(0, |it| it.size),
                task: task.to_string(),
                lost: record.is_none_or(|it| it.lost),
            }
        };
        let idle_since = self.idle_since.get(&job.id);
        StoredResult {
            index,
            owner: result.owner.clone(),
            files: result.files.map(tree),
            logs: tree((result.logs, result.attempt)),
            saved_at: Millis(result.saved_at),
            expires_at: idle_since.map(|since| *since + self.retention()),
        }
    }

    /// Says what has become of the results of a job that has none any more.
    pub fn note(&self, job: &Job) -> Option<String> {
        if job.spec.results.is_empty() || job.is_scheduled() || self.has_results(job.id) {
            return None;
        }
        let text = match job.phase {
            _ if job.is_cleaned => "its results were deleted by 'caprock job clean'",
            Phase::Succeeded => "its results have expired (store-retention)",
            _ => return None,
        };
        Some(text.to_owned())
    }
}

impl Job {
    /// Says why the results of tasks wait in their sandboxes.
    pub(crate) fn why_results_wait(&self) -> Option<String> {
        let live = self.live().take_while(|_| !self.spec.results.is_empty());
        let mut waiting = live.filter_map(|task| Some((task, task.saving()?.obstacle?)));
        let (task, obstacle) = waiting.next()?;
        Some(match (self.runs.len(), waiting.count()) {
            (1, _) => format!("its results wait in the sandbox: {obstacle}"),
            (_, 0) => format!(
                "the results of task {} wait in its sandbox: {obstacle}",
                self.spec.task_index(task.index)
            ),
            (_, others) => format!(
                "the results of {} tasks wait in their sandboxes: {obstacle}",
                others + 1
            ),
        })
    }
}
