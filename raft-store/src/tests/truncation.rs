//! A crash during the installation of a snapshot that contradicts the end of the log.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::StorageHelper;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine};

use crate::disk::db::Db;
use crate::disk::identity::MemberIdentity;
use crate::engine::convert::log_id_from_proto;
use crate::engine::state_machine::StateStore;
use crate::engine::types::{Entry, LogId};
use crate::log::LogStore;
use crate::machine::Erased;
use crate::simulation::{Connection, Disk, World};
use crate::snapshot::SnapshotStore;
use crate::testing::Lines;

use caprock_proto::caprock::raft as pb;

/// A disk on which the log writer stalls for an hour after each write.
#[derive(Debug)]
struct Stalling;

impl World for Stalling {
    fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn Connection>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn sync_time(&self) -> Duration {
        Duration::from_secs(3600)
    }

    fn disk_opened(&self, _: Disk) {}

    fn missed_time(&self) -> Duration {
        Duration::ZERO
    }
}

fn id(term: u64, index: u64) -> LogId {
    log_id_from_proto(&pb::LogId { term, index })
}

fn open(dir: &Path, world: Option<Arc<dyn World>>) -> (LogStore, StateStore) {
    let db = Arc::new(Db::open(dir).unwrap().0);
    let identity = Arc::new(MemberIdentity::open(db.clone(), 1).unwrap());
    let log = LogStore::open(db.clone(), world).unwrap();
    let snapshots = Arc::new(SnapshotStore::open(db).unwrap());
    let machine = Box::new(Erased(Lines::default()));
    (log, StateStore::new(machine, snapshots, identity))
}

/// Runs a process on a manual clock. Its end is a crash: the writer loses its queue.
fn process(work: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build();
    runtime.unwrap().block_on(work);
}

#[test]
fn member_starts_after_a_crash_between_a_snapshot_and_the_purge() {
    let dir = tempfile::tempdir().unwrap();
    process(async {
        let (mut log, mut state) = open(dir.path(), Some(Arc::new(Stalling)));
        let stale = (0..=5).map(|index| Entry::new_blank(id(1, index)));
        log.blocking_append(stale).await.unwrap();
        log.save_committed(Some(id(1, 2))).await.unwrap();
        // The paused clock advances only once the writer has taken that operation and stalls.
        tokio::time::sleep(Duration::from_secs(1)).await;

        log.truncate_after(Some(id(1, 2))).await.unwrap();
        let agreed = [id(1, 0), id(1, 1), id(1, 2), id(2, 3), id(2, 4)];
        let agreed = agreed.map(|id| Ok((Entry::new_blank(id), None)));
        state.apply(futures::stream::iter(agreed)).await.unwrap();
        let mut builder = state.get_snapshot_builder().await;
        builder.build_snapshot().await.unwrap();
    });
    process(async {
        let (mut log, mut state) = open(dir.path(), None);
        assert_eq!(log.state().last, Some(id(1, 2)));
        let mut helper = StorageHelper::new(&mut log, &mut state).with_id(1);
        helper.get_initial_state().await.unwrap();
        assert_eq!(log.state().last, Some(id(2, 4)));
    });
}
