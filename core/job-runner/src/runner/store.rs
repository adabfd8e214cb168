//! The records of trees and results, and how long they stay. The bytes are in the masters' stores,
//! which keep the chunks of exactly the trees that have a record here.
//!
//! | Record | Stays |
//! |---|---|
//! | tree | while a result or an unfinished job refers to it, or one of its timers runs |
//! | result | while its job or a reader of it is unfinished, and then for the retention |
//!
//! A schedule that follows another one is a reader of that one's newest results.
//!
//! The timers of a tree are a day after an upload that no job has used, and the retention after a
//! job has stopped using it as its workspace. A job with results keeps its outcome, and so its name
//! and its owner, whatever the history holds. Some files give way earlier, which `spare` decides.
//!
//! All indexes follow from the records. Their maps are persistent, because views clone them.

mod checkpoints;
mod cleaning;
mod followed;
mod inputs;
mod requests;
mod shortening;
mod sizes;
mod sources;
mod spare;
mod uses;
mod view;

use std::fmt;
use std::ops::RangeInclusive;

use caprock_jobs::record::Key;
use caprock_jobs::record::trees::{ResultRecord, TreeRecord};
use caprock_jobs::{Index, JobId};
use caprock_model::tree::TreeId;
use caprock_model::{DurationMs, Millis};
use caprock_registry::Feature;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};

use super::Changed;
pub(crate) use followed::NO_RUN;
pub use requests::NotStored;
pub use shortening::EarlyExpiry;
use sizes::ResultSizes;
use uses::Uses;

/// How long an upload stays that no job has used.
const UPLOAD_TIME: DurationMs = DurationMs::from_secs(24 * 60 * 60);
const DEFAULT_RETENTION: DurationMs = DurationMs::from_secs(7 * 24 * 60 * 60);

/// An owner, and one of its trees.
type TreeKey = (String, TreeId);
/// A job, and an index as its task sees it.
type ResultKey = (JobId, Index);

#[derive(Clone, Default)]
pub(crate) struct Store {
    retention: Option<DurationMs>,
    trees: Map<TreeKey, TreeRecord>,
    results: Map<ResultKey, ResultRecord>,

    /// How many results and unfinished jobs refer to each tree.
    references: Map<TreeKey, usize>,
    /// The trees by the starts of their two timers.
    uploads: Set<(Millis, TreeKey)>,
    releases: Set<(Millis, TreeKey)>,
    /// How many indexes of each job have files from their last stored attempt.
    final_files: Map<JobId, usize>,
    sizes: ResultSizes,
    lost: Set<TreeKey>,
    /// At least the results whose files are lost.
    suspects: Set<ResultKey>,

    /// What each unfinished job needs.
    uses: Map<JobId, Uses>,
    /// Pairs of a job and an unfinished job that reads its results.
    readers: Set<(JobId, JobId)>,
    /// Pairs of the name or the ID of a schedule, and a schedule that follows it.
    followers: Set<(String, JobId)>,
    /// Since when the results of each job are not needed, by job and by time.
    idle_since: Map<JobId, Millis>,
    idle: Set<(Millis, JobId)>,
}

impl Store {
    /// Applies a record of the log, or its deletion. Other kinds of keys are ignored.
    pub fn load(&mut self, key: &Key, value: Option<&[u8]>) -> serde_json::Result<()> {
        match key {
            Key::Tree(owner, id) => {
                let record = value.map(serde_json::from_slice).transpose()?;
                self.put_tree(&(owner.clone(), *id), record);
            }
            Key::Result(id, index) => {
                let record = value.map(serde_json::from_slice).transpose()?;
                self.put_result((*id, *index), record);
            }
            _ => {}
        }
        Ok(())
    }

    pub fn tree_record(&self, owner: &str, id: TreeId, revision: u32) -> Option<Vec<u8>> {
        let mut record = self.tree(owner, id)?.clone();
        record.is_replaced &= Feature::ReplacedTrees.is_in(revision);
        Some(record.encode())
    }

    pub fn result_record(&self, key: ResultKey) -> Option<Vec<u8>> {
        self.results.get(&key).map(ResultRecord::encode)
    }

    pub fn has_results(&self, id: JobId) -> bool {
        self.results_of(id).next().is_some()
    }

    /// Returns whether a team has trees, which a new team of that name could use.
    pub fn has_team(&self, team: &str) -> bool {
        let mut owners = self.trees.keys().map(|(owner, _)| owner);
        owners.any(|owner| caprock_model::account::team_of(owner) == Some(team))
    }

    fn retention(&self) -> DurationMs {
        self.retention.unwrap_or(DEFAULT_RETENTION)
    }

    fn tree(&self, owner: &str, id: TreeId) -> Option<&TreeRecord> {
        self.trees.get(&(owner.to_owned(), id))
    }

    /// Returns whether a task can get a tree.
    fn has_tree(&self, owner: &str, id: TreeId) -> bool {
        self.tree(owner, id).is_some_and(|it| !it.lost)
    }

    fn results_of(&self, id: JobId) -> impl Iterator<Item = (Index, &ResultRecord)> {
        let results = self.results.range(indexes_of(id));
        results.map(|((_, index), result)| (*index, result))
    }

    /// Returns an unfinished job that reads the results of another.
    fn reader_of(&self, id: JobId) -> Option<JobId> {
        let mut pairs = self.readers.range((id, JobId::MIN)..=(id, JobId::MAX));
        pairs.next().map(|(_, reader)| *reader)
    }

    fn put_tree(&mut self, key: &TreeKey, record: Option<TreeRecord>) {
        let timers = |it: Option<&TreeRecord>| {
            let starts = it.map_or([None; 2], |it| [it.uploaded_at, it.released_at]);
            starts.map(|start| Some((Millis(start?), key.clone())))
        };
        let (old, new) = (timers(self.trees.get(key)), timers(record.as_ref()));
        let indexes = [&mut self.uploads, &mut self.releases];
        for ((index, old), new) in indexes.into_iter().zip(old).zip(new) {
            if let Some(old) = old {
                index.remove_mut(&old);
            }
            if let Some(new) = new {
                index.insert_mut(new);
            }
        }
        let sizes = [self.trees.get(key), record.as_ref()];
        let [before, after] = sizes.map(|it| it.map_or(0, |it| it.size));
        self.sizes.resize(key, before, after);
        if record.as_ref().is_some_and(|it| it.lost) {
            self.lost.insert_mut(key.clone());
        } else {
            self.lost.remove_mut(key);
        }
        match record {
            Some(record) => self.trees.insert_mut(key.clone(), record),
            None => drop(self.trees.remove_mut(key)),
        }
    }

    fn put_result(&mut self, key: ResultKey, record: Option<ResultRecord>) {
        let old = self.results.get(&key).cloned();
        for (result, change) in [(&old, -1), (&record, 1)] {
            let Some(result) = result else { continue };
            for id in result.trees() {
                let tree = (result.owner.clone(), id);
                let size = self.trees.get(&tree).map_or(0, |it| it.size);
                self.sizes.refer(key.0, tree.clone(), size, change);
                count(&mut self.references, tree, change);
            }
            if result.final_files().is_some() {
                count(&mut self.final_files, key.0, change);
            }
        }
        if !record.as_ref().is_some_and(|it| self.has_lost_files(it)) {
            self.suspects.remove_mut(&key);
        }
        match record {
            Some(record) => self.results.insert_mut(key, record),
            None => drop(self.results.remove_mut(&key)),
        }
    }

    fn has_lost_files(&self, result: &ResultRecord) -> bool {
        (result.files).is_some_and(|(id, _)| !self.has_tree(&result.owner, id))
    }

    fn find_suspects(&mut self) {
        let has_lost_trees = self.trees.values().any(|it| it.lost);
        let results = self.results.iter().take_while(|_| has_lost_trees);
        let lost = results.filter(|(_, result)| self.has_lost_files(result));
        self.suspects = lost.map(|(key, _)| *key).collect();
    }

    /// Changes the record of a tree, and deletes it if nothing keeps it then. Returns the number of
    /// bytes that this frees.
    fn edit_tree(
        &mut self,
        key: &TreeKey,
        changed: &mut Changed,
        edit: impl FnOnce(&mut TreeRecord),
    ) -> u64 {
        let Some(old) = self.trees.get(key) else {
            return 0;
        };
        let mut new = old.clone();
        edit(&mut new);
        let is_kept = self.keeps(key, &new);
        if is_kept && new == *old {
            return 0;
        }
        let freed = if is_kept { 0 } else { new.size };
        changed.insert(Key::Tree(key.0.clone(), key.1));
        self.put_tree(key, is_kept.then_some(new));
        freed
    }

    fn keeps(&self, key: &TreeKey, tree: &TreeRecord) -> bool {
        tree.uploaded_at.or(tree.released_at).is_some() || self.references.contains_key(key)
    }

    /// Replaces or deletes a result, and deletes the trees that only the old one has kept. Returns
    /// the number of bytes that this frees.
    fn set_result(
        &mut self,
        key: ResultKey,
        record: Option<ResultRecord>,
        changed: &mut Changed,
    ) -> u64 {
        let old = self.results.get(&key).cloned();
        self.put_result(key, record);
        changed.insert(Key::Result(key.0, key.1));
        let Some(old) = old else { return 0 };
        let trees = old.trees().map(|id| (old.owner.clone(), id));
        trees.map(|it| self.edit_tree(&it, changed, |_| {})).sum()
    }
}

/// Selects the results of one job.
fn indexes_of(id: JobId) -> RangeInclusive<ResultKey> {
    (id, Index::MIN)..=(id, Index::MAX)
}

/// Changes a counter. The map has no zeros.
fn count<K: Ord + Clone>(counters: &mut Map<K, usize>, key: K, change: isize) {
    let before = counters.get(&key).copied().unwrap_or(0);
    match before.saturating_add_signed(change) {
        0 => drop(counters.remove_mut(&key)),
        after => counters.insert_mut(key, after),
    }
}

/// Shows the maps without the shapes of their trees, so that equal stores look the same.
impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("trees", &Vec::from_iter(self.trees.values()))
            .field("results", &Vec::from_iter(&self.results))
            .field("references", &Vec::from_iter(&self.references))
            .field("uploads", &Vec::from_iter(&self.uploads))
            .field("releases", &Vec::from_iter(&self.releases))
            .field("lost", &Vec::from_iter(&self.lost))
            .field("final_files", &Vec::from_iter(&self.final_files))
            .field("sizes", &Vec::from_iter(&self.sizes.bytes))
            .field("uses", &Vec::from_iter(&self.uses))
            .field("readers", &Vec::from_iter(&self.readers))
            .field("followers", &Vec::from_iter(&self.followers))
            .field("idle_since", &Vec::from_iter(&self.idle_since))
            .field("idle", &Vec::from_iter(&self.idle))
            .finish_non_exhaustive()
    }
}
