//! Runs openraft's storage test suite.

use std::sync::Arc;

use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::disk::db::Db;
use crate::disk::identity::MemberIdentity;
use crate::engine::state_machine::StateStore;
use crate::engine::types::TypeConfig;
use crate::log::LogStore;
use crate::machine::Erased;
use crate::snapshot::SnapshotStore;
use crate::testing::Lines;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateStore, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore, StateStore), openraft::StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(Db::open(dir.path()).unwrap().0);
        let identity = Arc::new(MemberIdentity::open(db.clone(), 1).unwrap());
        let log = LogStore::open(db.clone(), None).unwrap();
        let snapshots = Arc::new(SnapshotStore::open(db).unwrap());
        let machine = Box::new(Erased(Lines::default()));
        Ok((dir, log, StateStore::new(machine, snapshots, identity)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_storage_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}
