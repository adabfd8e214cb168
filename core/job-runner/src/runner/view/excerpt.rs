//! Selects the tasks of a large array that a user looks at first.

use caprock_jobs::Index;
use caprock_jobs::view::{Attempt, Task};

use super::task::task;
use super::timeline::timeline;
use crate::job::{Job, Kind, Outcome, Run};
use crate::runner::Explainer;

/// Which runs of a batch job are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selection {
    All,
    /// Failed and running ones are preferred.
    AtMost(usize),
    /// The one with this index, as users know it.
    Index(Index),
}

/// The kinds among which the runs of each rank are. The last rank is searched among all runs.
const KINDS: [Kind; 4] = [Kind::Failed, Kind::Placed, Kind::Retried, Kind::Unfinished];

fn rank(run: &Run) -> usize {
    match run.outcome {
        Some(Outcome::Failed) => 0,
        _ if run.live().is_some() => 1,
        _ if run.failures > 0 => 2,
        None => 3,
        Some(Outcome::Succeeded | Outcome::Cancelled) => KINDS.len(),
    }
}

/// Returns the selected runs by index with their attempts, or `None` if the job is shown whole.
pub(super) fn of(
    job: &Job,
    selection: Selection,
    explainer: &Explainer<'_>,
) -> Option<(Vec<Task>, Vec<Attempt>)> {
    let shown = match selection {
        _ if job.is_service() => return None,
        Selection::AtMost(max) if job.runs.len() > max => most_relevant(job, max),
        Selection::Index(index) if job.runs.len() > 1 => {
            let at = job.spec.run_of(index.0);
            Vec::from_iter(at.and_then(|at| Some((at, job.runs.get(at.position())?))))
        }
        Selection::All | Selection::AtMost(_) | Selection::Index(_) => return None,
    };
    let attempts = shown.iter().flat_map(|(_, run)| run.attempts.iter());
    let tasks = shown.iter().map(|(index, run)| Task {
        value: job.spec.values.get(index.position()).cloned(),
        ..task(Index(job.spec.task_index(*index)), run, explainer)
    });
    Some((tasks.collect(), timeline(attempts, explainer)))
}

fn most_relevant(job: &Job, max: usize) -> Vec<(Index, &Run)> {
    // A rank is searched only if the earlier ones have fewer than `max` runs, so few are skipped.
    let ranked = KINDS.into_iter().enumerate().flat_map(|(wanted, kind)| {
        let runs = job.runs.with(kind);
        runs.filter(move |(_, run)| rank(run) == wanted)
    });
    let rest = job.used_runs().filter(|(_, run)| rank(run) == KINDS.len());
    let mut shown = Vec::from_iter(ranked.chain(rest).take(max));
    shown.sort_by_key(|(index, _)| *index);
    shown
}
