//! The current snapshot, and how a new one replaces it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use bytes::Bytes;
use caprock_proto::caprock::raft as pb;
use parking_lot::Mutex;
use prost::Message;
use rocksdb::WriteBatch;
use tokio::time::Instant;

use super::{Generation, SnapshotWriter, key};
use crate::disk::db::{Db, SM};
use crate::disk::identity::FORMAT;

pub(crate) struct SnapshotStore {
    db: Arc<Db>,
    current: Mutex<Option<Arc<Generation>>>,
    next_generation: AtomicU64,
    /// The snapshot that is arriving from a leader. It outlives a broken connection.
    arriving: Mutex<Option<Arriving>>,
    /// The generation of the last snapshot that was found damaged, when that was, and the error.
    last_damage: Mutex<Option<(u64, Instant, String)>>,
}

/// The sender's description of a snapshot, and the chunks that have arrived.
type Arriving = (pb::SnapshotMeta, SnapshotWriter);

const SUPERSEDED: &str = "the transfer of another snapshot has started";

impl SnapshotStore {
    /// Reads which snapshot is the current one, and deletes the chunks of all others.
    pub(crate) fn open(db: Arc<Db>) -> anyhow::Result<Self> {
        let meta = match db.get(SM, key::CURRENT)? {
            Some(bytes) => {
                let meta = pb::SnapshotMeta::decode(bytes.as_slice())
                    .context("the snapshot's record cannot be read")?;
                if meta.format > FORMAT {
                    anyhow::bail!(
                        "the snapshot has format {}, but this version supports formats up to \
                         {FORMAT}; run the newer version again",
                        meta.format
                    );
                }
                Some(meta)
            }
            None => None,
        };
        let kept = meta.as_ref().map_or(0, |meta| meta.generation);
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(db.family(SM), key::chunk(0, 0), key::chunk(kept, 0));
        let after = key::chunk(kept + 1, 0);
        batch.delete_range_cf(db.family(SM), after, key::chunk(u64::MAX, u64::MAX));
        db.write(batch, false)?;
        let current = meta.map(|meta| Arc::new(Generation::new(db.clone(), meta, true)));
        let next_generation = AtomicU64::new(kept + 1);
        Ok(Self {
            db,
            current: Mutex::new(current),
            next_generation,
            arriving: Mutex::default(),
            last_damage: Mutex::default(),
        })
    }

    pub(crate) fn current(&self) -> Option<Arc<Generation>> {
        self.current.lock().clone()
    }

    /// Returns whether a snapshot is known to be damaged, and reports that once.
    pub(crate) fn report_damage(&self, snapshot: &Generation) -> bool {
        let Some(error) = snapshot.damage() else {
            return false;
        };
        let generation = snapshot.meta.generation;
        let mut last = self.last_damage.lock();
        if last.as_ref().is_none_or(|(known, ..)| *known != generation) {
            tracing::error!(
                error,
                "the stored snapshot is damaged; writing a new one from memory. Check the disk"
            );
            *last = Some((generation, Instant::now(), error.to_owned()));
        }
        true
    }

    /// Returns when `report_damage` last found a damaged snapshot, and the error.
    pub(crate) fn last_damage(&self) -> Option<(Instant, String)> {
        let last = self.last_damage.lock();
        last.clone().map(|(_, at, error)| (at, error))
    }

    #[cfg(test)]
    pub(crate) fn damage(&self, deletes: bool) {
        assert!(super::damage(&self.db, deletes).unwrap());
    }

    pub(crate) fn begin(&self) -> SnapshotWriter {
        let generation = self.next_generation.fetch_add(1, Ordering::Relaxed);
        SnapshotWriter::new(self.db.clone(), generation)
    }

    /// Starts or resumes receiving a snapshot. Returns how many chunks and bytes are stored.
    pub(crate) fn resume(&self, meta: &pb::SnapshotMeta) -> (u64, u64) {
        let mut arriving = self.arriving.lock();
        arriving.take_if(|(known, _)| known != meta);
        let (_, writer) = arriving.get_or_insert_with(|| (meta.clone(), self.begin()));
        writer.written()
    }

    /// Stores chunks of the arriving snapshot, starting at index `first`. It skips those that a
    /// previous connection has delivered in the meantime.
    pub(crate) fn receive(
        &self,
        meta: &pb::SnapshotMeta,
        first: u64,
        chunks: &[Bytes],
    ) -> anyhow::Result<()> {
        let mut arriving = self.arriving.lock();
        let same = arriving.as_mut().filter(|(known, _)| known == meta);
        let (_, writer) = same.context(SUPERSEDED)?;
        let skipped = writer.written().0.checked_sub(first).context(SUPERSEDED)?;
        let mut new = chunks.iter().skip(usize::try_from(skipped)?);
        new.try_for_each(|chunk| writer.push(chunk))
    }

    /// Verifies the arriving snapshot. If that fails, the next transfer starts from the beginning.
    pub(crate) fn finish_receiving(
        &self,
        meta: &pb::SnapshotMeta,
    ) -> anyhow::Result<Arc<Generation>> {
        let same = self.arriving.lock().take_if(|(known, _)| known == meta);
        same.context(SUPERSEDED)?.1.finish_received(meta)
    }

    /// Makes a finished snapshot the current one, durably, unless the current one is newer. Returns
    /// the current one.
    pub(crate) fn commit(&self, generation: Arc<Generation>) -> anyhow::Result<Arc<Generation>> {
        self.db.flush_chunks()?;
        let mut current = self.current.lock();
        if let Some(existing) = current.as_ref() {
            let index = |meta: &pb::SnapshotMeta| meta.last_log_id.as_ref().map(|id| id.index);
            let is_same = Arc::ptr_eq(existing, &generation);
            if is_same || index(&existing.meta) > index(&generation.meta) {
                return Ok(existing.clone());
            }
        }
        self.replace(&mut current, &generation, WriteBatch::default())?;
        Ok(generation)
    }

    /// Makes a finished snapshot the current one, even if it is older, in one durable write with
    /// the batch.
    pub(crate) fn switch_to(
        &self,
        generation: &Arc<Generation>,
        batch: WriteBatch,
    ) -> anyhow::Result<()> {
        self.db.flush_chunks()?;
        let mut current = self.current.lock();
        self.replace(&mut current, generation, batch)
    }

    fn replace(
        &self,
        current: &mut Option<Arc<Generation>>,
        generation: &Arc<Generation>,
        mut batch: WriteBatch,
    ) -> anyhow::Result<()> {
        assert!(
            Arc::ptr_eq(&generation.db, &self.db),
            "the chunks of the new snapshot are in another database"
        );
        let meta = generation.meta.encode_to_vec();
        batch.put_cf(self.db.family(SM), key::CURRENT, meta);
        self.db.write(batch, true)?;
        generation.current.store(true, Ordering::Release);
        let index = |meta: &pb::SnapshotMeta| meta.last_log_id.map(|id| id.index);
        self.arriving
            .lock()
            .take_if(|(known, _)| index(known) <= index(&generation.meta));
        if let Some(old) = current.replace(generation.clone()) {
            old.current.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Returns the snapshot itself, or a copy if it is stored in another database.
    pub(crate) fn adopt(&self, generation: Arc<Generation>) -> anyhow::Result<Arc<Generation>> {
        if Arc::ptr_eq(&generation.db, &self.db) {
            return Ok(generation);
        }
        let mut writer = self.begin();
        for chunk in generation.chunks() {
            writer.push(&chunk?)?;
        }
        writer.finish_received(&generation.meta)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(store: &SnapshotStore, index: u64, chunks: &[&'static str]) -> Arc<Generation> {
        let mut writer = store.begin();
        for chunk in chunks {
            writer.push(&Bytes::from_static(chunk.as_bytes())).unwrap();
        }
        writer.finish(pb::SnapshotMeta {
            format: FORMAT,
            last_log_id: Some(pb::LogId { term: 1, index }),
            ..pb::SnapshotMeta::default()
        })
    }

    fn text(generation: &Generation) -> Vec<String> {
        let utf8 = |chunk: Bytes| String::from_utf8(chunk.to_vec()).unwrap();
        generation
            .chunks()
            .map(|chunk| utf8(chunk.unwrap()))
            .collect()
    }

    fn stored_chunks(db: &Db) -> usize {
        let all = db
            .rocks()
            .iterator_cf(db.family(SM), rocksdb::IteratorMode::Start);
        all.filter(|item| item.as_ref().unwrap().0.as_ref() != key::CURRENT)
            .count()
    }

    #[test]
    fn only_the_current_snapshot_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(Db::open(dir.path()).unwrap().0);
        let store = SnapshotStore::open(db.clone()).unwrap();
        store.commit(write(&store, 5, &["a", "b"])).unwrap();
        let reader = store.current().unwrap();
        store.commit(write(&store, 9, &["c", "d", "e"])).unwrap();
        assert_eq!(text(&reader), ["a", "b"], "a reader keeps the old one");
        assert_eq!(stored_chunks(&db), 5);
        drop(reader);
        assert_eq!(stored_chunks(&db), 3);
        drop(write(&store, 11, &["given up"]));
        assert_eq!(stored_chunks(&db), 3);
        std::mem::forget(write(&store, 12, &["a crash in the middle"]));
        drop(store);

        let store = SnapshotStore::open(db.clone()).unwrap();
        assert_eq!(text(&store.current().unwrap()), ["c", "d", "e"]);
        assert_eq!(stored_chunks(&db), 3);
    }

    #[test]
    fn committed_snapshot_survives_a_crash() {
        let (dir, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let db = Arc::new(Db::open(dir.path()).unwrap().0);
        let store = SnapshotStore::open(db.clone()).unwrap();
        store.commit(write(&store, 5, &["a", "b"])).unwrap();
        // The files are copied while the database is open, as a crash would leave them.
        let copy = crate::disk::db::path_in(crashed.path());
        std::fs::create_dir(&copy).unwrap();
        for file in std::fs::read_dir(db.path()).unwrap() {
            let file = file.unwrap();
            // RocksDB deletes obsolete files in the background.
            if let Err(error) = std::fs::copy(file.path(), copy.join(file.file_name())) {
                assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
            }
        }
        let store = SnapshotStore::open(Arc::new(Db::open(crashed.path()).unwrap().0)).unwrap();
        assert_eq!(text(&store.current().unwrap()), ["a", "b"]);
    }

    #[test]
    fn disk_space_of_replaced_snapshots_is_freed() {
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(Db::open(dir.path()).unwrap().0);
        let store = SnapshotStore::open(db.clone()).unwrap();
        for _ in 0..20 {
            let mut writer = store.begin();
            writer.push(&vec![7; 128 << 10].into()).unwrap();
            let snapshot = writer.finish(pb::SnapshotMeta::default());
            store.commit(snapshot).unwrap();
        }
        let blobs = || {
            let files = std::fs::read_dir(db.path()).unwrap();
            let paths = files.map(|file| file.unwrap().path());
            paths
                .filter(|path| path.extension() == Some("blob".as_ref()))
                .count()
        };
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(30);
        // RocksDB compacts in the background after every fourth flush.
        while !(1..=5).contains(&blobs()) {
            assert!(std::time::Instant::now() < deadline, "{} files", blobs());
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }

    #[test]
    fn an_older_snapshot_does_not_replace_a_newer_one() {
        let dir = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(Arc::new(Db::open(dir.path()).unwrap().0)).unwrap();
        store.commit(write(&store, 9, &["new"])).unwrap();
        let kept = store.commit(write(&store, 5, &["old"])).unwrap();
        assert_eq!(text(&kept), ["new"]);
    }

    #[test]
    fn transfer_resumes_only_for_the_same_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(Arc::new(Db::open(dir.path()).unwrap().0)).unwrap();
        let (sent, other) = (write(&store, 9, &["one", "two"]), write(&store, 8, &["x"]));
        let chunks = [Bytes::from("one"), Bytes::from("two")];
        assert_eq!(store.resume(other.meta()), (0, 0));
        store.receive(other.meta(), 0, &chunks[..1]).unwrap();
        assert_eq!(store.resume(sent.meta()), (0, 0));
        store.receive(other.meta(), 1, &chunks[1..]).unwrap_err();
        store.receive(sent.meta(), 0, &chunks[..1]).unwrap();
        assert_eq!(store.resume(sent.meta()), (1, 3));
        store.receive(sent.meta(), 0, &chunks).unwrap();
        let received = store.finish_receiving(sent.meta()).unwrap();
        assert_eq!(text(&received), ["one", "two"]);
    }

    #[test]
    fn incomplete_received_snapshot_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(Arc::new(Db::open(dir.path()).unwrap().0)).unwrap();
        let sent = write(&store, 9, &["one", "two"]);
        let mut arriving = store.begin();
        arriving.push(&Bytes::from_static(b"one")).unwrap();
        let error = arriving.finish_received(sent.meta()).unwrap_err();
        assert!(error.to_string().contains("incomplete"), "{error}");
    }
}
