//! Tests that the size of the log is bounded.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use crate::disk::db::path_in;
use crate::testing::{DEADLINE, free_address, options, single, until};
use crate::{ApplyError, Committed, FrozenState, Options, StateMachine, Store};

/// A state machine whose state keeps this size, however large its commands are.
struct Forgetful(usize);

impl StateMachine for Forgetful {
    type Outcome = ();

    fn apply(&mut self, batch: &[Committed]) -> Result<Vec<()>, ApplyError> {
        Ok(vec![(); batch.len()])
    }

    fn freeze(&self) -> Box<dyn FrozenState> {
        Box::new(Self(self.0))
    }

    fn restore(
        &mut self,
        _: &mut dyn Iterator<Item = anyhow::Result<Bytes>>,
    ) -> anyhow::Result<()> {
        Ok(())
    }
}

impl FrozenState for Forgetful {
    fn write(
        self: Box<Self>,
        sink: &mut dyn FnMut(Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        sink(vec![0; self.0].into())
    }
}

fn size_of_files(dir: &Path) -> u64 {
    let files = std::fs::read_dir(path_in(dir)).unwrap();
    let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
    sizes.sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_entries_are_purged_and_their_disk_space_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        snapshot_every_bytes: 1_000_000,
        propose_timeout_ms: 30_000,
        ..options(1, &free_address().await, dir.path())
    };
    let store = Store::open(options.clone(), Forgetful(5)).await.unwrap();
    let mut status = store.watch();
    status.wait_for(|it| it.is_ready_to_lead).await.unwrap();
    for _ in 0..40 {
        // Random bytes cannot be compressed.
        let command: Vec<u8> = (0..12_500)
            .flat_map(|_| uuid::Uuid::new_v4().into_bytes())
            .collect();
        store.propose(command.into()).await.unwrap();
    }
    let deadline = tokio::time::Instant::now() + DEADLINE;
    while size_of_files(dir.path()) > 3_000_000 {
        let size = size_of_files(dir.path());
        assert!(
            tokio::time::Instant::now() < deadline,
            "{size} bytes remain"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let applied = store.status().applied_index;
    store.shutdown().await;

    let member = single(options).await;
    assert!(member.store.status().applied_index >= applied);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_state_is_written_after_proportionally_more_entries() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        snapshot_every_entries: 10,
        snapshot_every_bytes: 10_000,
        propose_timeout_ms: 30_000,
        ..options(1, &free_address().await, dir.path())
    };
    let store = Store::open(options, Forgetful(200_000)).await.unwrap();
    store
        .watch()
        .wait_for(|it| it.is_ready_to_lead)
        .await
        .unwrap();
    let deadline = tokio::time::Instant::now() + 3 * DEADLINE;
    // The first snapshots come every ten entries, until the size of the state has been noticed.
    let mut indexes = vec![0];
    while indexes
        .windows(2)
        .filter(|pair| pair[1] - pair[0] >= 200)
        .count()
        < 2
    {
        assert!(tokio::time::Instant::now() < deadline, "{indexes:?}");
        store.propose(Bytes::from_static(b"x")).await.unwrap();
        indexes.push(store.status().snapshot_index.0);
        indexes.dedup();
    }
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_does_not_receive_an_old_snapshot_and_a_long_log() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        snapshot_every_entries: 1_000_000,
        snapshot_every_bytes: 4_000_000,
        propose_timeout_ms: 30_000,
        ..options(1, &free_address().await, dir.path())
    };
    let store = Store::open(options, Forgetful(5)).await.unwrap();
    let mut status = store.watch();
    status.wait_for(|it| it.is_ready_to_lead).await.unwrap();
    let write = async |megabytes| {
        for _ in 0..megabytes {
            store.propose(vec![0; 1_000_000].into()).await.unwrap();
        }
    };
    // These entries fill less than the budget, so only the request causes a snapshot.
    write(3).await;
    store.take_snapshot().await;
    until("a purge", || store.node().metrics().purged.is_some()).await;
    let old = store.node().metrics().snapshot.unwrap().index();
    write(3).await;
    store.add_learner(2, free_address().await).await.unwrap();
    let snapshot = store.node().storage.snapshots().unwrap().current().unwrap();
    assert!(snapshot.meta().last_log_id.unwrap().index > old);
    drop(snapshot);
    store.shutdown().await;
}
