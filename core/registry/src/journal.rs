//! An ordered journal of changes, which lets users of the registry update derived data
//! incrementally. It is not part of the replicated state, so snapshots and digests exclude it.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::{AgentId, FrameworkId, TaskId};

use crate::{LogIndex, Map, Registry, Task};

/// The minimum number of changes that are kept per kind.
const KEPT: usize = 8_192;

/// A position in the journal, before which everything has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalMark {
    agents: u64,
    frameworks: u64,
    rules: u64,
}

/// The changes since a [`JournalMark`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Agents that were added, removed or changed.
    pub agents: BTreeSet<AgentId>,
    /// Frameworks that were added, removed or changed.
    pub frameworks: BTreeSet<FrameworkId>,
    /// Whether any quota or weight changed.
    pub rules: bool,
}

/// The latest request to kill a task. Snapshots lack these facts, so a kill that was loaded from
/// one has the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct KillRequest {
    /// The index of its entry, or 0 if that is unknown.
    pub index: LogIndex,
    /// Whether the task has reported TASK_KILLING since. Its state alone does not tell, because a
    /// scheduler may kill it again.
    pub is_answered: bool,
}

/// The changes of a registry. A clone costs O(1).
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    agents: Pages<AgentId>,
    frameworks: Pages<FrameworkId>,
    tasks: Pages<(FrameworkId, TaskId)>,
    job_records: Pages<Arc<str>>,
    rules: u64,
    kills: Map<(FrameworkId, TaskId), KillRequest>,
    /// Identifies the journal across clones. A restored registry gets a new origin, and its
    /// sequence numbers restart.
    origin: Arc<()>,
}

impl Journal {
    pub fn new() -> Self {
        Self {
            agents: Pages::new(),
            frameworks: Pages::new(),
            tasks: Pages::new(),
            job_records: Pages::new(),
            rules: 1,
            kills: Map::new_sync(),
            origin: Arc::default(),
        }
    }

    pub fn note_agent(&mut self, id: &AgentId) {
        self.agents.push(id);
    }

    pub fn note_framework(&mut self, id: &FrameworkId) {
        self.frameworks.push(id);
    }

    pub fn note_task(&mut self, framework: &FrameworkId, task: &TaskId) {
        self.tasks.push(&(framework.clone(), task.clone()));
    }

    pub fn note_kill(&mut self, framework: &FrameworkId, task: &TaskId, index: LogIndex) {
        let request = KillRequest {
            index,
            is_answered: false,
        };
        self.kills
            .insert_mut((framework.clone(), task.clone()), request);
    }

    pub fn note_answered_kill(&mut self, framework: &FrameworkId, task: &TaskId) {
        let key = (framework.clone(), task.clone());
        let mut request = self.kills.get(&key).copied().unwrap_or_default();
        request.is_answered = true;
        self.kills.insert_mut(key, request);
    }

    pub fn forget_kill(&mut self, framework: &FrameworkId, task: &TaskId) {
        let key = (framework.clone(), task.clone());
        self.kills.remove_mut(&key);
    }

    pub fn note_job_record(&mut self, key: &Arc<str>) {
        self.job_records.push(key);
    }

    pub fn note_rules(&mut self) {
        self.rules += 1;
    }
}

impl Registry {
    /// Returns the latest request to kill a task that has one.
    pub fn kill_request(&self, task: &Task) -> KillRequest {
        let key = (task.framework_id.clone(), task.id.clone());
        self.journal.kills.get(&key).copied().unwrap_or_default()
    }

    /// Returns the current end of the journal.
    pub fn journal_mark(&self) -> JournalMark {
        JournalMark {
            agents: self.journal.agents.next,
            frameworks: self.journal.frameworks.next,
            rules: self.journal.rules,
        }
    }

    /// Returns the changes since `mark`, or `None` if they have been evicted or the registry has
    /// since been restored from a snapshot.
    pub fn changes_since(&self, mark: JournalMark) -> Option<Changes> {
        Some(Changes {
            agents: self.journal.agents.since(mark.agents)?,
            frameworks: self.journal.frameworks.since(mark.frameworks)?,
            rules: self.journal.rules != mark.rules,
        })
    }

    /// Returns the agents that were added, changed or removed since `earlier`, or `None` if the
    /// changes have been evicted or `earlier` is not an earlier clone of this registry.
    pub fn agent_changes_since(&self, earlier: &Self) -> Option<BTreeSet<AgentId>> {
        let (now, then) = (&self.journal, &earlier.journal);
        match Arc::ptr_eq(&now.origin, &then.origin) {
            true => now.agents.since(then.agents.next),
            false => None,
        }
    }

    /// Returns at least the keys of the job records that differ from those of `earlier`. If the
    /// journal does not reach back to that state, all records are compared.
    pub fn job_record_changes_since(&self, earlier: &Self) -> BTreeSet<Arc<str>> {
        let (now, then) = (&self.journal, &earlier.journal);
        if Arc::ptr_eq(&now.origin, &then.origin)
            && let Some(keys) = now.job_records.since(then.job_records.next)
        {
            return keys;
        }
        let (mut keys, mut old) = (BTreeSet::new(), earlier.jobs.iter().peekable());
        for record in &self.jobs {
            while let Some((key, _)) = old.next_if(|it| it.0 < record.0) {
                keys.insert(Arc::clone(key));
            }
            if old.next_if_eq(&record).is_none() {
                keys.insert(Arc::clone(record.0));
            }
        }
        keys.extend(old.map(|(key, _)| Arc::clone(key)));
        keys
    }

    /// Returns the active tasks that were added, changed or removed since `earlier`, or `None` if
    /// the changes have been evicted or `earlier` is not an earlier clone of this registry.
    pub fn task_changes_since(&self, earlier: &Self) -> Option<BTreeSet<(FrameworkId, TaskId)>> {
        let (now, then) = (&self.journal, &earlier.journal);
        match Arc::ptr_eq(&now.origin, &then.origin) {
            true => now.tasks.since(then.tasks.next),
            false => None,
        }
    }
}

/// Changes on two pages, newest first. When the current page is full, the previous one is dropped.
#[derive(Clone, Debug)]
struct Pages<T> {
    present: Page<T>,
    before: Page<T>,
    /// The number of items on the current page.
    length: usize,
    /// The sequence number of the next change, starting at 1.
    next: u64,
}

#[derive(Clone, Debug)]
struct Page<T> {
    /// The sequence number of the first change on this page.
    start: u64,
    items: rpds::ListSync<(u64, T)>,
}

impl<T> Page<T> {
    fn new(start: u64) -> Self {
        let items = rpds::List::new_sync();
        Self { start, items }
    }
}

impl<T: Clone + Ord> Pages<T> {
    fn new() -> Self {
        Self {
            present: Page::new(1),
            before: Page::new(1),
            length: 0,
            next: 1,
        }
    }

    fn push(&mut self, item: &T) {
        // One entry often changes the same object several times. The sequence number still
        // increases, because a reader may have taken a mark in between.
        let items = &mut self.present.items;
        if items.first().is_some_and(|(_, last)| last == item) {
            items.drop_first_mut();
            self.length -= 1;
        }
        if self.length == KEPT {
            self.before = std::mem::replace(&mut self.present, Page::new(self.next));
            self.length = 0;
        }
        self.present.items.push_front_mut((self.next, item.clone()));
        self.length += 1;
        self.next += 1;
    }

    fn since(&self, mark: u64) -> Option<BTreeSet<T>> {
        if mark < self.before.start || mark > self.next {
            return None;
        }
        let all = self.present.items.iter().chain(self.before.items.iter());
        let newer = all.take_while(|(number, _)| *number >= mark);
        Some(newer.map(|(_, item)| item.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn journal_returns_only_the_changes_since_a_mark() {
        let mut pages = Pages::new();
        for item in ["a", "b", "b", "b"] {
            pages.push(&item);
        }
        assert_eq!(pages.since(3), Some(["b"].into()), "in the middle of a run");
        let mark = pages.next;
        assert_eq!(pages.since(mark), Some(BTreeSet::new()));
        pages.push(&"b");
        assert_eq!(pages.since(mark), Some(["b"].into()));
        pages.push(&"c");
        assert_eq!(pages.since(mark), Some(["b", "c"].into()));
        assert_eq!(pages.since(1), Some(["a", "b", "c"].into()));
    }

    #[test]
    fn evicted_changes_are_reported_as_unavailable() {
        let mut pages = Pages::new();
        let first = pages.next;
        for item in 0..KEPT {
            pages.push(&item);
        }
        let middle = pages.next;
        assert_eq!(pages.since(first).map(|all| all.len()), Some(KEPT));
        for item in 0..=KEPT {
            pages.push(&item);
        }
        assert_eq!(pages.since(first), None, "the first page is gone");
        assert_eq!(pages.since(middle).map(|all| all.len()), Some(KEPT + 1));
        let other = Pages::<usize>::new();
        assert_eq!(other.since(middle), None, "the mark is of another journal");
        assert_eq!(other.since(first), Some(BTreeSet::new()));
    }

    #[test]
    fn registry_reports_its_changes() {
        let mut cluster = Cluster::with_running_task();
        let mark = cluster.registry.journal_mark();
        let before = cluster.registry.clone();
        assert_eq!(
            cluster.registry.changes_since(mark),
            Some(Changes::default())
        );
        cluster.update(
            "t1",
            crate::testing::FINISHED,
            "u",
            crate::testing::FINISHED,
        );
        let changes = cluster.registry.changes_since(mark).unwrap();
        assert!(changes.agents.contains("a1") && changes.frameworks.contains("f1"));
        assert!(!changes.rules);
        assert_eq!(before.changes_since(mark), Some(Changes::default()));
    }
}
