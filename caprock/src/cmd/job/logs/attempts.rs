//! Selects the attempts whose output `caprock job logs` prints.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use caprock_client::Operator;
use caprock_jobs::Index;
use caprock_jobs::timeline::{self, EndReason};
use caprock_jobs::view::{self, Detail, EndDetails, NoLog, Task};
use caprock_model::job_task::JobTaskId;

use crate::cli::LogsFlags;
use crate::cmd::lookup::{Named, State};
use crate::output::visible;

/// What is known about one attempt.
#[derive(Clone, Debug, Default)]
pub struct Attempt {
    pub id: String,
    pub agent: timeline::Agent,
    pub has_sidecars: bool,
    pub has_ended: bool,
    pub is_starting: bool,
    /// The sidecar that ended the task. The containers after it may never have started.
    pub failed_sidecar: Option<String>,
    /// The last message of a task that is terminal and has never run.
    pub never_started: Option<String>,
    /// The agent could not launch the task, so any output is the agent's.
    pub is_launch_failure: bool,
    /// The store has the end of its main container's logs.
    pub is_saved: bool,
}

impl Attempt {
    fn of_run(run: &Task, detail: &Detail) -> Option<Self> {
        let attempt = Self {
            id: run.id.clone()?,
            agent: run.agent.clone()?,
            has_sidecars: run.has_sidecars == Some(true),
            is_starting: run.started_at.is_none(),
            ..Self::default()
        };
        Some(match run.ended_at {
            Some(_) => attempt.ended(run.reason, &run.message, &run.end, detail),
            None => attempt,
        })
    }

    fn of_finished(finished: &view::Attempt, detail: &Detail) -> Self {
        let attempt = Self {
            id: finished.id.clone(),
            agent: finished.agent.clone(),
            has_sidecars: finished.has_sidecars,
            is_starting: finished.started_at.is_none(),
            ..Self::default()
        };
        let reason = Some(finished.reason);
        attempt.ended(reason, &finished.message, &finished.end, detail)
    }

    fn ended(
        self,
        reason: Option<EndReason>,
        message: &str,
        end: &EndDetails,
        detail: &Detail,
    ) -> Self {
        let failed_sidecar = end.failed_sidecar.as_deref().or_else(|| {
            // The records of tasks that ended under 0.6.0 or earlier name it only in the message.
            let (id, _) = message.strip_prefix("Sidecar ")?.split_once(' ')?;
            let is_own = JobTaskId::main_of(id) == Some(self.id.as_str());
            JobTaskId::parse(id)?.sidecar.filter(|_| is_own)
        });
        let is_launch_failure = reason == Some(EndReason::LaunchFailure);
        // A job whose details have expired may lack the start time of a task that has run.
        let is_known = !detail.details_expired || is_launch_failure;
        let has_exited = end.exit_code.is_some() || reason == Some(EndReason::Completed);
        // A sidecar that has failed has output of its own.
        let has_run = !self.is_starting || has_exited || failed_sidecar.is_some();
        let index = Index(self.position().0);
        let stored = detail.results.binary_search_by_key(&index, |it| it.index);
        Self {
            is_saved: stored.is_ok_and(|at| detail.results[at].logs.task == self.id),
            has_ended: true,
            is_starting: false,
            failed_sidecar: failed_sidecar.map(str::to_owned),
            never_started: (is_known && !has_run).then(|| message.to_owned()),
            is_launch_failure,
            ..self
        }
    }

    /// Returns the index, and the number among the attempts of that index.
    pub fn position(&self) -> (u32, u32) {
        JobTaskId::parse_main(&self.id).map_or((0, 0), |id| (id.index, id.attempt))
    }

    /// During an update and after a rollback, tasks may have other sidecars than the definition.
    pub fn is_selected(&self, flags: &LogsFlags) -> bool {
        flags.index.is_none_or(|index| index == self.position().0)
            && (flags.sidecar.is_none() || self.has_sidecars)
    }
}

/// Returns the attempts that the output starts with. A follower also gets the instances that are
/// being replaced.
pub fn selected(detail: &Detail, flags: &LogsFlags, follows: bool) -> anyhow::Result<Vec<Attempt>> {
    let job = detail.summary.id;
    if detail.details_expired && detail.runs.is_empty() {
        let saved = detail.results.iter().map(|stored| Attempt {
            id: stored.logs.task.clone(),
            has_ended: true,
            is_saved: true,
            ..Attempt::default()
        });
        let saved = Vec::from_iter(saved.filter(|it| it.is_selected(flags) && !flags.previous));
        if saved.is_empty() {
            bail!(NoLog::Expired(job));
        }
        return Ok(saved);
    }
    let is_missing = |index: &Index| detail.runs.iter().all(|task| task.index != *index);
    if let Some(index) = flags.index.map(Index).filter(is_missing) {
        bail!(NoLog::Index(job, index));
    }
    let is_selected = |task: &&Task| flags.index.is_none_or(|index| index == task.index.0);
    let runs = detail.runs.iter().filter(is_selected);
    let mut attempts = Vec::new();
    for run in runs.clone() {
        if flags.previous {
            let previous = run.attempts.last();
            attempts.extend(previous.map(|it| Attempt::of_finished(it, detail)));
        } else {
            let replaced = run.replaces.as_deref().filter(|_| follows);
            let tasks = replaced.into_iter().chain([run]);
            attempts.extend(tasks.filter_map(|it| Attempt::of_run(it, detail)));
        }
    }
    if flags.previous && attempts.is_empty() {
        bail!("job {job} has no previous attempt");
    }
    let Some(name) = &flags.sidecar else {
        return Ok(attempts);
    };
    attempts.retain(|it| it.is_selected(flags));
    let mut with_sidecars = runs.filter(|run| run.has_sidecars == Some(true));
    let has_other_version = match flags.previous {
        true => !attempts.is_empty(),
        false => with_sidecars.any(|run| run.version != Some(detail.version)),
    };
    let may_have_it = detail.history.len() > 1 && has_other_version;
    if may_have_it || detail.spec.sidecars.iter().any(|it| it.name == *name) {
        return Ok(attempts);
    }
    let mut previous = detail.runs.iter().filter_map(|task| task.attempts.last());
    if !flags.previous && detail.history.len() > 1 && previous.any(|it| it.has_sidecars) {
        bail!(
            "the current version of job {job} has no sidecar '{name}': add --previous for the \
             attempt of an update that was rolled back"
        );
    }
    bail!("job {job} has no sidecar '{name}': see 'caprock job status {job}'")
}

/// Returns all attempts that a job shows, by ID.
pub fn all(detail: &Detail) -> BTreeMap<String, Attempt> {
    let of_runs = detail.runs.iter().flat_map(|run| &run.attempts);
    let finished = detail.timeline.iter().chain(of_runs);
    let finished = finished.map(|it| Attempt::of_finished(it, detail));
    let replaced = detail.runs.iter().filter_map(|run| run.replaces.as_deref());
    let latest = replaced.chain(&detail.runs);
    let latest = latest.filter_map(|run| Attempt::of_run(run, detail));
    let all = finished.chain(latest);
    all.map(|it| (it.id.clone(), it)).collect()
}

/// Finds the attempts that have started since the previous poll, including those that have finished
/// already.
pub struct Tracker<'a> {
    flags: &'a LogsFlags,
    /// The attempts of the latest poll.
    current: BTreeMap<String, Attempt>,
    /// The positions of the attempts of all polls.
    seen: BTreeSet<(u32, u32)>,
}

impl<'a> Tracker<'a> {
    pub fn new(detail: &Detail, flags: &'a LogsFlags) -> Self {
        let current = all(detail);
        let seen = current.values().map(Attempt::position).collect();
        Self {
            flags,
            current,
            seen,
        }
    }

    /// Applies the latest poll to an attempt.
    pub fn update(&self, attempt: &mut Attempt) {
        match self.current.get(&attempt.id) {
            Some(current) => attempt.clone_from(current),
            None => (attempt.has_ended, attempt.is_starting) = (true, false),
        }
    }

    /// Returns the new attempts, and the IDs of those that the job has forgotten before any poll
    /// could see them.
    pub fn advance(&mut self, detail: &Detail) -> (Vec<Attempt>, BTreeSet<String>) {
        self.current = all(detail);
        let positions = self.current.values().map(Attempt::position).collect();
        let gaps = gaps(&self.seen, &positions).into_iter();
        let gaps = gaps.filter(|(index, _)| self.flags.index.is_none_or(|it| it == *index));
        let forgotten = gaps.map(|(index, attempt)| {
            let id = JobTaskId {
                name: &detail.summary.name,
                job: detail.summary.id.0,
                index,
                attempt,
                sidecar: None,
            };
            id.to_string()
        });
        let new = self.current.values();
        let new = new.filter(|it| self.seen.insert(it.position()) && it.is_selected(self.flags));
        (new.cloned().collect(), forgotten.collect())
    }
}

/// Returns the positions between those that were seen and those that a job shows now. Numbers are
/// also skipped, for example after a restore, so a gap counts only if the run may have dropped it.
fn gaps(seen: &BTreeSet<(u32, u32)>, shown: &BTreeSet<(u32, u32)>) -> Vec<(u32, u32)> {
    let mut gaps = Vec::new();
    for index in BTreeSet::from_iter(shown.iter().map(|(index, _)| *index)) {
        let of_run = (index, 0)..=(index, u32::MAX);
        let last_seen = seen.range(of_run.clone()).next_back().map_or(0, |it| it.1);
        let mut numbers = shown.range(of_run).map(|it| it.1);
        if numbers.clone().count() >= timeline::PER_RUN_MIN {
            let lowest = numbers.next().unwrap_or_default();
            gaps.extend((last_seen + 1..lowest).map(|number| (index, number)));
        }
    }
    gaps
}

/// Looks for forgotten attempts among the masters' finished tasks, and reports the others. Returns
/// whether it has found all of them.
pub async fn recover(
    operator: &Operator,
    detail: &Detail,
    mut forgotten: BTreeSet<String>,
) -> (Vec<Attempt>, bool) {
    let (tasks, cause) = match State::fetch(operator).await {
        Ok(state) => (state.tasks, "the masters have forgotten them".to_owned()),
        Err(error) => (Vec::new(), error.to_string()),
    };
    let own = tasks.iter();
    let own = own.filter(|it| it.framework_id.value == detail.framework_id);
    let found = own
        .filter(|it| forgotten.remove(it.id()))
        .map(|task| Attempt {
            id: task.id().to_owned(),
            agent: timeline::Agent {
                id: task.agent_id.value.clone(),
                address: String::new(),
            },
            has_sidecars: task.executor_id.is_some(),
            has_ended: true,
            ..Attempt::default()
        });
    let found = found.collect();
    let missing = Vec::from_iter(forgotten).join(", ");
    if !missing.is_empty() {
        let text = format!("cannot find the attempts {missing}: {cause}");
        eprintln!("caprock: {}; try 'caprock task logs'", visible(&text));
    }
    (found, missing.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_counts_only_if_the_run_may_have_dropped_it() {
        let run = |index: u32, first: u32, last: u32| (first..=last).map(move |it| (index, it));
        let seen = BTreeSet::from([(0, 1), (1, 1), (2, 1)]);
        let shown = run(0, 4, 9).chain(run(1, 1, 9)).chain(run(2, 500, 501));
        let shown = shown.chain(run(3, 2, 8)).collect();
        assert_eq!(gaps(&seen, &shown), [(0, 2), (0, 3), (3, 1)]);
    }
}
