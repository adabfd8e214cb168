//! Follows the cluster's own tasks and their status updates from one listing to the next.

use std::collections::{BTreeMap, BTreeSet};

use super::Round;
use crate::Finding;

/// An update that has waited this long when its framework leaves was not about to be acknowledged.
const ABANDONED_MS: u64 = 3000;

/// The state of a task, as far as a drill cares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Life {
    Live,
    /// It is in the history, after it has exited or was killed.
    Completed,
    /// It has this state, such as TASK_LOST.
    Lost(&'static str),
}

/// What a task is for its job. Sidecars have none of this.
#[derive(Debug, Clone)]
pub struct JobTask {
    pub id: u64,
    pub index: u32,
    pub name: String,
    pub is_service: bool,
    /// Whether it runs, and fails no health check.
    pub works: bool,
}

/// One task of a listing.
#[derive(Debug, Clone)]
pub struct Task {
    /// The ID of its framework, and its own.
    pub key: (String, String),
    /// The ID of its agent.
    pub agent: String,
    pub life: Life,
    pub job: Option<JobTask>,
    /// The state in an update that is known to wait for its acknowledgement.
    pub unacknowledged: Option<&'static str>,
}

impl Task {
    /// Creates a task that belongs to no job, and has no waiting update.
    pub fn new(key: (String, String), agent: &str, life: Life) -> Self {
        Self {
            key,
            agent: agent.to_owned(),
            life,
            job: None,
            unacknowledged: None,
        }
    }

    /// Returns the ID of its batch job and its index there, while it runs. The instances of a
    /// service are left out, because they overlap during an update.
    pub fn place(&self) -> Option<(u64, u32)> {
        let job = self.job.as_ref().filter(|it| it.works && !it.is_service)?;
        Some((job.id, job.index))
    }
}

/// The tasks that belong to no drill, at one time.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    pub tasks: Vec<Task>,
    /// The IDs of the frameworks that were registered just afterwards.
    pub frameworks: BTreeSet<String>,
    /// The names of those that users run, by their IDs.
    pub schedulers: BTreeMap<String, String>,
}

pub(super) type Key = (String, String);

/// How and where a task was lost.
#[derive(Debug)]
struct Loss {
    state: &'static str,
    agent: String,
    /// The number of rounds that had begun.
    round: usize,
}

/// The tasks that a drill has seen.
#[derive(Debug, Default)]
pub struct Census {
    /// The life and the agent of each task.
    latest: BTreeMap<Key, (Life, String)>,
    latest_ms: Option<u64>,
    followed: BTreeSet<Key>,
    lost: BTreeMap<Key, Loss>,
    /// The most tasks that have run in each place at the same time.
    copies: BTreeMap<(u64, u32), usize>,
    /// When each waiting update was first seen.
    waiting: BTreeMap<(Key, &'static str), u64>,
    ignored: BTreeSet<(Key, &'static str)>,
}

impl Census {
    /// Takes a listing. An update counts as ignored when it has waited for `limit_ms`.
    pub fn note(&mut self, now_ms: u64, listing: &Listing, rounds: &[Round], limit_ms: u64) {
        let mut listed = BTreeMap::<Key, (Life, String)>::new();
        for task in &listing.tasks {
            // A framework may use the ID of a completed task again.
            if listed.get(&task.key).is_none_or(|it| it.0 != Life::Live) {
                listed.insert(task.key.clone(), (task.life, task.agent.clone()));
            }
        }
        // An agent that is away receives no acknowledgement, and its tasks are started again.
        let tasks = (listing.tasks.iter()).filter(|it| !is_away(rounds, rounds.len(), &it.agent));
        if self.latest_ms.is_some() {
            self.compare(&listed, rounds.len());
            self.count_copies(tasks.clone());
        }
        let mut before = std::mem::take(&mut self.waiting);
        for update in tasks.filter_map(|it| Some((it.key.clone(), it.unacknowledged?))) {
            let since_ms = before.remove(&update).unwrap_or(now_ms);
            if now_ms - since_ms >= limit_ms {
                self.ignored.insert(update.clone());
            }
            self.waiting.insert(update, since_ms);
        }
        before.retain(|((framework, _), _), since_ms| {
            !listing.frameworks.contains(framework)
                && self.latest_ms >= Some(*since_ms + ABANDONED_MS)
        });
        self.ignored.extend(before.into_keys());
        (self.latest, self.latest_ms) = (listed, Some(now_ms));
    }

    fn compare(&mut self, listed: &BTreeMap<Key, (Life, String)>, round: usize) {
        let mut lose = |key: &Key, state, agent: &String| {
            let loss = Loss {
                state,
                agent: agent.clone(),
                round,
            };
            self.lost.insert(key.clone(), loss);
        };
        // A framework's history drops its oldest tasks first. While it still has one from the
        // previous listing, it has dropped none that has completed since.
        let mut with_whole_history = BTreeSet::new();
        for (key, (life, agent)) in listed {
            match (self.latest.get(key).map(|it| it.0), *life) {
                (Some(Life::Completed), Life::Completed) => _ = with_whole_history.insert(&key.0),
                (Some(Life::Lost(_)), Life::Lost(_)) => {}
                (_, Life::Lost(state)) => lose(key, state, agent),
                _ => _ = self.followed.insert(key.clone()),
            }
        }
        for (key, (life, agent)) in &self.latest {
            let has_vanished = *life == Life::Live && !listed.contains_key(key);
            if has_vanished && with_whole_history.contains(&key.0) {
                lose(key, "unknown to the leader", agent);
            }
        }
    }

    fn count_copies<'a>(&mut self, tasks: impl Iterator<Item = &'a Task>) {
        let mut places = Vec::from_iter(tasks.filter_map(Task::place));
        places.sort_unstable();
        for same in places.chunk_by(PartialEq::eq) {
            let most = self.copies.entry(same[0]).or_default();
            *most = same.len().max(*most);
        }
    }

    /// Returns whether an update that was waiting at this time may still be acknowledged.
    pub fn awaits_updates_of(&self, at_ms: u64) -> bool {
        let mut waiting = self.waiting.iter();
        waiting.any(|(update, since_ms)| *since_ms <= at_ms && !self.ignored.contains(update))
    }

    /// Judges the tasks and their updates. `removals` describe frameworks that have lost theirs. A
    /// task is excused only if its agent went away with the fault of the round that lost it.
    pub fn findings(&self, removals: &[String], rounds: &[Round]) -> [Finding; 3] {
        let name = |(framework, task): &Key| format!("task {task} of framework {framework}");
        let (excused, lost): (Vec<_>, Vec<_>) =
            (self.lost.iter()).partition(|(_, it)| is_away(rounds, it.round, &it.agent));
        let lost = lost
            .iter()
            .map(|(key, it)| format!("{} is {}", name(key), it.state));
        let lost = removals.iter().cloned().chain(lost).collect();
        let ignored = self.ignored.iter();
        let ignored =
            ignored.map(|(key, state)| format!("{state} of {} is unacknowledged", name(key)));
        let doubled = self.copies.iter().filter(|it| *it.1 > 1);
        let doubled = doubled
            .map(|((job, index), copies)| format!("task {index} of job {job} runs {copies} times"));
        let places = self.copies.len() as u64;
        let checked = self.followed.len() as u64;
        let mut findings = [
            Finding::new("no task is lost", checked + excused.len() as u64, lost),
            Finding::new(
                "frameworks acknowledge status updates",
                checked,
                ignored.collect(),
            ),
            Finding::new(
                "no running batch task is started again",
                places,
                doubled.collect(),
            ),
        ]
        .map(|it| it.unchecked_because("the cluster has run no such tasks of its own"));
        if let count @ 1.. = excused.len() {
            findings[0].note = Some(format!(
                "except {count} whose agent went away with the fault"
            ));
        }
        findings
    }
}

/// Returns whether an agent went away in the round with this number.
fn is_away(rounds: &[Round], number: usize, agent: &str) -> bool {
    let round = number.checked_sub(1).and_then(|at| rounds.get(at));
    round.is_some_and(|it| it.agents_away.contains_key(agent))
}
