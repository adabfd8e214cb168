//! Decides where the files of a job's tasks are read: in the store, or in their sandboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use caprock_model::tree::TreeId;

use super::{Detail, NoLog, RunState, State, StoredResult, Task};
use crate::ids::Index;
use crate::spec::IndexSet;

/// The response header which says that an archive has a directory for each index.
pub const INDEXED: &str = "caprock-indexed";
/// The response header with the result of [`failed`].
pub const FAILED: &str = "caprock-failed";
/// The response header with the ID of the job.
pub const JOB_ID: &str = "caprock-job-id";
/// Proxies limit the headers of a response to 4 kB together.
const FAILED_BYTES_MAX: usize = 2 << 10;

/// A place that may have the files of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Store {
        owner: String,
        tree: TreeId,
        /// It has only the results among the files that were asked for.
        is_partial: bool,
    },
    Sandbox {
        agent_id: String,
        /// The virtual path on the agent, with a slash at its end.
        directory: String,
    },
}

/// Returns the places that may have a path, for each selected index, in the order in which to try
/// them. The path is relative to the sandbox, and `.` means the results of a job that has any.
///
/// # Errors
/// The job has no such task, or has forgotten its tasks.
pub fn places(
    detail: &Detail,
    index: Option<Index>,
    path: &str,
) -> Result<BTreeMap<Index, Vec<Place>>, NoLog> {
    let mut tasks = BTreeMap::<Index, (Option<&Task>, Option<&StoredResult>)>::new();
    for run in &detail.runs {
        tasks.entry(run.index).or_default().0 = Some(run);
    }
    for stored in &detail.results {
        tasks.entry(stored.index).or_default().1 = Some(stored);
    }
    if tasks.is_empty() && detail.details_expired {
        return Err(NoLog::Expired(detail.summary.id));
    }
    tasks.retain(|own, _| index.is_none_or(|index| index == *own));
    if tasks.is_empty() {
        return Err(NoLog::Index(detail.summary.id, index.unwrap_or_default()));
    }
    let coverage = Coverage::of(path, &detail.spec.results);
    // Only the first task of a gang has to leave results.
    if detail.spec.gang && index.is_none() && coverage != Coverage::Nothing {
        tasks.retain(|own, (_, stored)| {
            *own == Index::MIN || stored.is_none_or(|it| it.files.is_some())
        });
    }
    let of_task = |(run, stored): (Option<&Task>, Option<&StoredResult>)| {
        let stored = stored.filter(|_| coverage != Coverage::Nothing);
        let store = stored.and_then(|stored| {
            Some(Place::Store {
                owner: stored.owner.clone(),
                tree: stored.files.as_ref()?.id,
                is_partial: coverage == Coverage::Part,
            })
        });
        let sandbox = run.and_then(|run| sandbox(run, &detail.framework_id));
        // A running attempt has a newer checkpoint than the one that was stored before it.
        let is_running = run.is_some_and(|run| run.started_at.is_some() && run.ended_at.is_none());
        let order = match coverage {
            Coverage::Results => [store, None],
            Coverage::Whole if !is_running => [store, sandbox],
            _ => [sandbox, store],
        };
        Vec::from_iter(order.into_iter().flatten())
    };
    let tasks = tasks.into_iter();
    Ok(tasks.map(|(index, task)| (index, of_task(task))).collect())
}

/// Returns the indexes whose files come from an attempt that has failed or was cancelled, or `*`
/// for the whole archive. A command that fails often leaves empty or partial files, but its logs
/// are as complete as they can be.
pub fn failed(
    detail: &Detail,
    tasks: &BTreeMap<Index, Vec<Place>>,
    path: &str,
    is_indexed: bool,
) -> Option<String> {
    let is_log = matches!(path.trim_start_matches("./"), "stdout" | "stderr");
    if is_log || detail.spec.service.is_some() || detail.summary.state == State::Succeeded {
        return None;
    }
    let runs = BTreeMap::from_iter(detail.runs.iter().map(|run| (run.index, run)));
    let has_failed = |index: &Index, first: &Place| match runs.get(index) {
        Some(run) if run.state == RunState::Succeeded => false,
        Some(run) if matches!(run.state, RunState::Failed | RunState::Cancelled) => true,
        // While a retry runs, only its sandbox has newer files than the failed attempt's.
        Some(run) => {
            run.failures > 0 && (run.ended_at.is_some() || matches!(first, Place::Store { .. }))
        }
        None => detail.summary.state.is_finished(),
    };
    let tasks = tasks.iter();
    let tasks =
        tasks.filter(|(index, places)| places.iter().take(1).any(|it| has_failed(index, it)));
    let indexes = IndexSet::of(BTreeSet::from_iter(tasks.map(|(index, _)| index.0)))?.to_string();
    let is_listed = is_indexed && indexes.len() <= FAILED_BYTES_MAX;
    Some(if is_listed { indexes } else { "*".to_owned() })
}

/// Returns the sandbox of the latest attempt.
fn sandbox(run: &Task, framework: &str) -> Option<Place> {
    let current = run.id.as_ref().zip(run.agent.as_ref());
    let current = current.map(|(id, agent)| (id, agent, run.has_sidecars == Some(true)));
    let previous = run.attempts.last();
    let previous = previous.map(|it| (&it.id, &it.agent, it.has_sidecars));
    let (task, agent, has_sidecars) = current.or(previous)?;
    let mut directory = format!("/frameworks/{framework}/executors/{task}/runs/latest/");
    if has_sidecars {
        directory += &format!("tasks/{task}/");
    }
    Some(Place::Sandbox {
        agent_id: agent.id.clone(),
        directory,
    })
}

/// How much of a path the declared results hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coverage {
    /// The path is `.`, which means the results themselves.
    Results,
    Whole,
    /// The path is a directory that contains a result, and maybe other files.
    Part,
    Nothing,
}

impl Coverage {
    fn of(path: &str, results: &[String]) -> Self {
        // The leading `.` makes `./out` equal to `out`.
        let rooted = |path: &str| Path::new(".").join(path);
        let path = rooted(path);
        if path == Path::new(".") && !results.is_empty() {
            Self::Results
        } else if results.iter().any(|it| path.starts_with(rooted(it))) {
            Self::Whole
        } else if results.iter().any(|it| rooted(it).starts_with(&path)) {
            Self::Part
        } else {
            Self::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_cover_whole_components_of_a_path() {
        let results = ["./out/model/".to_owned()];
        for (path, coverage) in [
            (".", Coverage::Results),
            ("", Coverage::Results),
            ("out/model", Coverage::Whole),
            ("./out/model/weights", Coverage::Whole),
            ("out/.", Coverage::Part),
            ("out/models", Coverage::Nothing),
        ] {
            assert_eq!(Coverage::of(path, &results), coverage, "{path}");
        }
    }
}
