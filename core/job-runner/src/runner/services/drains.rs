//! Collects the instances that keep drains from finishing.

use std::collections::BTreeMap;

use caprock_jobs::Index;
use caprock_jobs::view::drains::Wait;

use super::Services;
use crate::runner::{Explainer, JobTable};

impl Services {
    /// Returns the instances on each agent that `is_draining`, the longest waits first.
    pub fn drain_waits<'a>(
        &'a self,
        jobs: &'a JobTable,
        explainer: &Explainer<'_>,
        is_draining: impl Fn(&str) -> bool,
    ) -> BTreeMap<&'a str, Vec<Wait>> {
        let mut waits = BTreeMap::<&str, Vec<Wait>>::new();
        for job in self.all(jobs) {
            for (index, run) in Index::all().zip(&job.runs) {
                for task in run.tasks().filter(|it| is_draining(&it.agent.id)) {
                    let wait = job.drain_wait((index, run), task, explainer);
                    waits.entry(&task.agent.id).or_default().push(wait);
                }
            }
        }
        for list in waits.values_mut() {
            list.sort_by_key(|it| it.reason);
        }
        waits
    }
}
