//! Collects the instances and batch tasks that keep drains from finishing.

use std::collections::BTreeMap;

use caprock_jobs::view::drains::{Reason, Wait};
use caprock_jobs::{Index, JobId};

use crate::job::Job;
use crate::runner::{Explainer, Jobs};

impl Jobs {
    /// Returns what each agent that `is_draining` waits for, the longest waits first.
    pub(crate) fn drain_waits(
        &self,
        explainer: &Explainer<'_>,
        is_draining: impl Fn(&str) -> bool,
    ) -> BTreeMap<&str, Vec<Wait>> {
        let mut waits = BTreeMap::<&str, Vec<Wait>>::new();
        for job in self.services.all(&self.jobs) {
            for (index, run) in Index::all().zip(&job.runs) {
                for task in run.tasks().filter(|it| is_draining(&it.agent.id)) {
                    let wait = job.drain_wait((index, run), task, explainer);
                    waits.entry(&task.agent.id).or_default().push(wait);
                }
            }
        }
        let mut counts = BTreeMap::<(&str, JobId), usize>::new();
        for (job, task) in self.live.tasks_that_drains_await(&self.jobs) {
            if is_draining(&task.agent.id) {
                *counts.entry((&task.agent.id, job.id)).or_default() += 1;
            }
        }
        for ((agent, id), count) in counts {
            let wait = batch_wait(&self.jobs[&id], count, explainer);
            waits.entry(agent).or_default().push(wait);
        }
        for list in waits.values_mut() {
            list.sort_by_key(|it| it.reason);
        }
        waits
    }
}

fn batch_wait(job: &Job, count: usize, explainer: &Explainer<'_>) -> Wait {
    let subject = if explainer.may_name_job(job.id) {
        format!("job {} ({})", job.id, job.spec.qualified_name())
    } else {
        "a job that you may not see".to_owned()
    };
    Wait {
        reason: Reason::BatchJob,
        message: format!("{subject} has {count} unfinished task(s)"),
        instance: None,
    }
}
