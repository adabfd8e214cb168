//! Follows the cluster's own tasks and their status updates from one listing to the next.

use std::collections::{BTreeMap, BTreeSet};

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

/// One task of a listing.
#[derive(Debug, Clone)]
pub struct Task {
    /// The ID of its framework, and its own.
    pub key: (String, String),
    pub life: Life,
    /// The ID of its batch job and its index there, while it runs.
    pub place: Option<(u64, u32)>,
    /// The state in an update that is known to wait for its acknowledgement.
    pub unacknowledged: Option<&'static str>,
}

type Key = (String, String);

/// The tasks that a drill has seen.
#[derive(Debug, Default)]
pub struct Census {
    latest: BTreeMap<Key, Life>,
    latest_ms: Option<u64>,
    followed: BTreeSet<Key>,
    lost: BTreeMap<Key, &'static str>,
    /// The most tasks that have run in each place at the same time.
    copies: BTreeMap<(u64, u32), usize>,
    /// When each waiting update was first seen.
    waiting: BTreeMap<(Key, &'static str), u64>,
    ignored: BTreeSet<(Key, &'static str)>,
}

impl Census {
    /// Takes a listing, and the IDs of the frameworks that were registered just after it. An update
    /// counts as ignored when it has waited for `limit_ms`.
    pub fn note(
        &mut self,
        now_ms: u64,
        tasks: &[Task],
        frameworks: &BTreeSet<String>,
        limit_ms: u64,
    ) {
        let mut listed = BTreeMap::new();
        for task in tasks {
            // A framework may use the ID of a completed task again.
            if listed.get(&task.key) != Some(&Life::Live) {
                listed.insert(task.key.clone(), task.life);
            }
        }
        if self.latest_ms.is_some() {
            self.compare(&listed);
            self.count_copies(tasks);
        }
        let mut before = std::mem::take(&mut self.waiting);
        for update in tasks
            .iter()
            .filter_map(|it| Some((it.key.clone(), it.unacknowledged?)))
        {
            let since_ms = before.remove(&update).unwrap_or(now_ms);
            if now_ms - since_ms >= limit_ms {
                self.ignored.insert(update.clone());
            }
            self.waiting.insert(update, since_ms);
        }
        before.retain(|((framework, _), _), since_ms| {
            !frameworks.contains(framework) && self.latest_ms >= Some(*since_ms + ABANDONED_MS)
        });
        self.ignored.extend(before.into_keys());
        (self.latest, self.latest_ms) = (listed, Some(now_ms));
    }

    fn compare(&mut self, listed: &BTreeMap<Key, Life>) {
        // A framework's history drops its oldest tasks first. While it still has one from the
        // previous listing, it has dropped none that has completed since.
        let mut with_whole_history = BTreeSet::new();
        for (key, life) in listed {
            match (self.latest.get(key), life) {
                (Some(Life::Completed), Life::Completed) => _ = with_whole_history.insert(&key.0),
                (Some(Life::Lost(_)), Life::Lost(_)) => {}
                (_, Life::Lost(state)) => _ = self.lost.insert(key.clone(), *state),
                _ => _ = self.followed.insert(key.clone()),
            }
        }
        for (key, _) in self.latest.iter().filter(|it| *it.1 == Life::Live) {
            if !listed.contains_key(key) && with_whole_history.contains(&key.0) {
                self.lost.insert(key.clone(), "unknown to the leader");
            }
        }
    }

    fn count_copies(&mut self, tasks: &[Task]) {
        let mut places = Vec::from_iter(tasks.iter().filter_map(|it| it.place));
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

    /// Judges the tasks and their updates. `removals` describe frameworks that have lost theirs.
    pub fn findings(&self, removals: &[String]) -> [Finding; 3] {
        let name = |(framework, task): &Key| format!("task {task} of framework {framework}");
        let lost = self
            .lost
            .iter()
            .map(|(key, state)| format!("{} is {state}", name(key)));
        let lost = removals.iter().cloned().chain(lost).collect();
        let ignored = self.ignored.iter();
        let ignored =
            ignored.map(|(key, state)| format!("{state} of {} is unacknowledged", name(key)));
        let doubled = self.copies.iter().filter(|it| *it.1 > 1);
        let doubled = doubled
            .map(|((job, index), copies)| format!("task {index} of job {job} runs {copies} times"));
        let places = self.copies.len() as u64;
        let checked = self.followed.len() as u64;
        [
            Finding::new("no task is lost", checked, lost),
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
        .map(|it| it.unchecked_because("the cluster has run no such tasks of its own"))
    }
}
