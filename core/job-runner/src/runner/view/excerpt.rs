//! Selects the tasks of a large array that a user looks at first.

use caprock_jobs::Index;
use caprock_jobs::view::{Attempt, Task};

use super::task::task;
use super::timeline::timeline;
use crate::job::{Job, Outcome, Run};
use crate::runner::Explainer;

const RANKS: usize = 5;

fn rank(run: &Run) -> usize {
    match run.outcome {
        Some(Outcome::Failed) => 0,
        _ if run.live().is_some() => 1,
        _ if run.failures > 0 => 2,
        None => 3,
        Some(Outcome::Succeeded | Outcome::Cancelled) => 4,
    }
}

/// Returns `max` runs by index with their attempts, or `None` if the job is shown whole.
pub(super) fn of(
    job: &Job,
    max: usize,
    explainer: &Explainer<'_>,
) -> Option<(Vec<Task>, Vec<Attempt>)> {
    if job.is_service() || job.runs.len() <= max {
        return None;
    }
    let mut ranked: [Vec<(Index, &Run)>; RANKS] = Default::default();
    for (index, run) in job.used_runs() {
        let peers = &mut ranked[rank(run)];
        if peers.len() < max {
            peers.push((index, run));
        }
    }
    let mut shown = Vec::from_iter(ranked.into_iter().flatten().take(max));
    shown.sort_by_key(|(index, _)| *index);
    let attempts = shown.iter().flat_map(|(_, run)| run.attempts.iter());
    let tasks = shown.iter().map(|(index, run)| Task {
        value: job.spec.values.get(index.position()).cloned(),
        ..task(Index(job.spec.task_index(*index)), run, explainer)
    });
    Some((tasks.collect(), timeline(attempts, explainer)))
}
