//! Finds out when a master that has just started has the trees that were recorded before.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use caprock_proto::caprock::store::MemberReport;
use caprock_store_core::Key;
use tokio::time::sleep;

use crate::Store;
use crate::chores::TICK;
use crate::copies::key_of;

impl Store {
    /// Returns how many trees this master lacks that were recorded before it started, and that a
    /// responding master holds. It is `None` while that is unknown, and 0 is final.
    pub fn trees_to_fetch(&self) -> Option<usize> {
        *self.to_fetch.lock()
    }
}

/// Returns those of these trees that a member may hold.
fn may_hold<'a>(report: &MemberReport, trees: &'a BTreeSet<Key>) -> Vec<&'a Key> {
    let lacked = BTreeSet::from_iter(report.incomplete.iter().filter_map(key_of));
    let is_whole = lacked.len() as u64 == report.incomplete_trees;
    // A member that has just started lists the trees whose manifests it has yet to read.
    let may_hold = |tree: &&Key| !report.knows_buckets || is_whole && !lacked.contains(*tree);
    trees.iter().filter(may_hold).collect()
}

pub(crate) async fn run(store: Arc<Store>) {
    while Box::pin(store.current_registry()).await.is_err() {
        sleep(TICK).await;
    }
    let incomplete = || BTreeSet::from_iter(store.shelf.ledger().incomplete_trees());
    let (mut earlier, first_pass) = (incomplete(), store.fetch_passes.load(Relaxed));
    while store.trees_to_fetch() != Some(0) {
        let still = incomplete();
        earlier.retain(|tree| still.contains(tree));
        // A pass asks the other disks first, so what is left after it is only in the bucket.
        if store.buckets().failure.is_some() && store.fetch_passes.load(Relaxed) > first_pass + 1 {
            earlier.clear();
        }
        let count = if earlier.is_empty() || store.peers.all().is_empty() {
            Some(0)
        } else {
            let reports = Box::pin(store.peers.poll(false)).await;
            let held = reports.values().flat_map(|it| may_hold(it, &earlier));
            (!reports.is_empty()).then(|| BTreeSet::from_iter(held).len())
        };
        *store.to_fetch.lock() = count;
        sleep(TICK).await;
    }
    std::future::pending::<()>().await;
}
