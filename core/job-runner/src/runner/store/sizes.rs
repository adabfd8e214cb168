//! What fills the store, by owner and by job. The cost grows with the jobs, but not with their
//! tasks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::record::trees::TreeRecord;
use caprock_jobs::spec::Spec;
use caprock_jobs::view::storage::{JobStorage, OwnerStorage, Storage};
use caprock_model::Millis;
use caprock_model::tree::{Digest, TreeId};
use rpds::RedBlackTreeMapSync as Map;

use super::uses::Uses;
use super::{Store, TreeKey, count};
use crate::job::Job;
use crate::runner::Jobs;

/// The size of each job's results, in which a tree counts once. A log gives the records of results
/// and of their trees in any order.
#[derive(Clone, Default)]
pub(super) struct ResultSizes {
    /// How many results of a job refer to a tree.
    pub holders: Map<(TreeKey, JobId), usize>,
    pub bytes: Map<JobId, usize>,
}

impl ResultSizes {
    /// Notes that one result more or less refers to a tree of this size.
    pub fn refer(&mut self, job: JobId, tree: TreeKey, size: u64, change: isize) {
        let pair = (tree, job);
        let before = self.holders.get(&pair).copied().unwrap_or(0);
        if before == 0 || before.saturating_add_signed(change) == 0 {
            count(&mut self.bytes, job, size as isize * change);
        }
        count(&mut self.holders, pair, change);
    }

    /// Notes that the record of a tree has appeared or gone.
    pub fn resize(&mut self, tree: &TreeKey, before: u64, after: u64) {
        if before == after {
            return;
        }
        let pairs = (tree.clone(), JobId::MIN)..=(tree.clone(), JobId::MAX);
        for ((_, job), _) in self.holders.range(pairs) {
            count(&mut self.bytes, *job, after as isize - before as isize);
        }
    }
}

impl Store {
    /// Returns the trees that the deletion of a job's results would free.
    pub(super) fn own_results(&self, id: JobId) -> impl Iterator<Item = TreeId> + use<> {
        let results = self.results_of(id).map(|(_, it)| it);
        let keys = results.flat_map(|it| it.trees().map(|tree| (it.owner.clone(), tree)));
        let is_own = |key: &TreeKey| {
            let is_untimed = |it: &TreeRecord| it.uploaded_at.or(it.released_at).is_none();
            self.trees.get(key).is_some_and(is_untimed)
                && self.sizes.holders.get(&(key.clone(), id)) == self.references.get(key)
        };
        BTreeSet::from_iter(keys.filter(is_own).map(|key| key.1)).into_iter()
    }

    /// Returns the owners that have trees, without visiting each tree.
    fn owners(&self) -> impl Iterator<Item = &str> {
        let next = |owner: &&str| {
            // No name lies between an owner's and this one.
            let start = (format!("{owner}\0"), TreeId(Digest([0; 32])));
            let (key, _) = self.trees.range(start..).next()?;
            Some(key.0.as_str())
        };
        std::iter::successors(self.trees.first().map(|(key, _)| key.0.as_str()), next)
    }

    /// Returns the workspaces that stay because of a job.
    fn workspaces_of(&self, job: &Job) -> BTreeMap<TreeKey, &TreeRecord> {
        let keys = Uses::of(job).workspaces.into_iter();
        let trees = keys.filter_map(|key| self.trees.get(&key).map(|tree| (key, tree)));
        let is_retained = |it: &TreeRecord| it.released_at.is_some() && !job.is_cleaned;
        let kept = trees.filter(|(_, tree)| !job.phase.is_finished() || is_retained(tree));
        kept.filter(|(_, tree)| !tree.lost).collect()
    }

    fn row(&self, job: &Job, workspaces: &BTreeMap<TreeKey, &TreeRecord>) -> JobStorage {
        let old = job.old_workspaces();
        let bytes_of = |is_old: bool| -> u64 {
            let chosen = workspaces.iter();
            let chosen = chosen.filter(|(key, _)| old.contains_key(*key) == is_old);
            chosen.map(|(_, tree)| tree.size).sum()
        };
        let results_bytes = self.sizes.bytes.get(&job.id).copied().unwrap_or(0) as u64;
        let idle_since = match results_bytes {
            0 => (workspaces.values().filter_map(|it| it.released_at).max()).map(Millis),
            _ => self.idle_since.get(&job.id).copied(),
        };
        let idle_since = idle_since.filter(|_| job.phase.is_finished());
        let sources = job.kept_specs().find_map(|it| it.sources.as_ref());
        JobStorage {
            id: job.id,
            name: job.spec.name.clone(),
            team: job.spec.team().map(str::to_owned),
            owner: sources.map(|it| it.owner.clone()).unwrap_or_default(),
            workspace_bytes: bytes_of(false),
            old_versions_bytes: bytes_of(true),
            results_bytes,
            expires_at: idle_since.map(|since| since + self.retention()),
        }
    }
}

impl Jobs {
    /// Returns the owners and the largest jobs that a caller may see. The masters' stores know the
    /// totals, which are left at zero.
    pub(crate) fn storage(
        &self,
        jobs_max: usize,
        sees_owner: impl Fn(&str) -> bool,
        sees_job: impl Fn(&Spec) -> bool,
    ) -> Storage {
        let mut unused = BTreeMap::from_iter(self.store.unreferenced());
        let mut jobs = Vec::new();
        let has_files = |job: &&Job| job.kept_specs().any(|it| it.sources.is_some());
        for job in self.jobs.values().filter(has_files) {
            let workspaces = self.store.workspaces_of(job);
            for key in workspaces.keys() {
                unused.remove(key);
            }
            let row = sees_job(&job.spec).then(|| self.store.row(job, &workspaces));
            jobs.extend(row.filter(|it| it.bytes() > 0));
        }
        jobs.sort_by_key(|it| (Reverse(it.bytes()), it.id));
        let omitted_jobs = jobs.len().saturating_sub(jobs_max);
        jobs.truncate(jobs_max);
        let mut unused_bytes = BTreeMap::<&str, u64>::new();
        for (key, tree) in unused {
            *unused_bytes.entry(&key.0).or_default() += tree.size;
        }
        let owners = self.store.owners().filter(|owner| sees_owner(owner));
        let owners = owners.map(|owner| OwnerStorage {
            owner: owner.to_owned(),
            used_bytes: 0,
            unused_bytes: unused_bytes.get(owner).copied().unwrap_or(0),
        });
        Storage {
            used_bytes: 0,
            limit_bytes: 0,
            owners: owners.collect(),
            jobs,
            omitted_jobs,
        }
    }
}
