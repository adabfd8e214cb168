//! Serves reads and commits of chunks that have no file on this master.

use bytes::Bytes;
use caprock_store_core::Key;
use caprock_store_core::bucket::{Answer, Object};
use futures::future::join_all;

use super::client::explain;
use super::{Opened, PAGE, PARALLEL_CHECKS, PARALLEL_TRANSFERS, unusable};
use crate::{Store, StoreError};

impl Store {
    /// Reads a chunk of which this master has no file, from the other members or a bucket.
    pub(crate) async fn read_elsewhere(&self, key: &Key) -> Result<Bytes, StoreError> {
        let (buckets, is_remote) = (self.buckets(), self.shelf.ledger().is_remote(key));
        let opened = buckets.opened.as_deref();
        let mut in_bucket = None;
        if is_remote && let Some(opened) = opened {
            match Box::pin(self.read_object(opened, key)).await {
                Ok(Some(data)) => return Ok(data),
                other => in_bucket = Some(other),
            }
        }
        let of_peers = match self.peers.fetch(key, None).await {
            Ok(data) => return Ok(data),
            Err(error) => error,
        };
        let in_bucket = match (in_bucket, opened) {
            (Some(known), _) => known,
            (None, Some(opened)) => Box::pin(self.read_object(opened, key)).await,
            (None, None) => Ok(None),
        };
        if let Some(data) = in_bucket? {
            return Ok(data);
        }
        buckets.check_known()?;
        self.shelf.ledger().forget_remote(key);
        match (of_peers, opened.and_then(|it| it.catalog().flaw(key))) {
            (StoreError::Gone(_), Some((_, flaw))) => Err(StoreError::Gone(format!(
                "the bucket cannot supply the chunk {}: {}",
                key.digest,
                explain(flaw)
            ))),
            (error, _) => Err(error),
        }
    }

    /// Reads a chunk from a bucket. Only the leader knows that it has no object.
    async fn read_object(&self, opened: &Opened, key: &Key) -> Result<Option<Bytes>, StoreError> {
        let read = opened.get(key).await;
        if matches!(read, Ok(Some(_))) || opened.current().is_none() {
            return Ok(read?);
        }
        let question = [opened.catalog().question(key.clone(), false)];
        let located = async { self.locate(opened, self.leader_id()?, &question).await };
        let located = located.await;
        if opened.catalog().usable(key).is_some() {
            return Ok(opened.get(key).await?);
        }
        read?;
        if located?.is_some_and(|it| it[0].0 == Answer::Pending) {
            let text = "the leader has not found the chunk in the bucket yet: try again";
            return Err(StoreError::Unavailable(text.into()));
        }
        Ok(None)
    }

    /// Relies on a bucket for a chunk that no other member has sent. Returns whether it is there.
    pub(crate) async fn find_in_bucket(&self, key: &Key) -> Result<bool, StoreError> {
        let buckets = self.buckets();
        if let Some(opened) = &buckets.opened {
            // Waiting for a failing bucket would hold up the chunks that other members do have.
            if let Some(failure) = opened.outage() {
                return Err(unusable(&failure));
            }
            if opened.catalog().guess(key).is_some() {
                opened.get(key).await?;
            }
            let usable = opened.catalog().usable(key);
            if let Some(object) = usable {
                self.shelf.ledger().adopt_remote(key, object.size);
            }
        } else if let Some(failure) = &buckets.failure {
            return Err(unusable(failure));
        }
        Ok(self.shelf.ledger().stored_size(key).is_some())
    }

    /// Makes sure that each chunk of a held tree has a file, or an object for which the leader
    /// vouches. Any other chunk counts as missing, so the client sends it again. That repairs an
    /// unreadable object, and lets uploads continue while the bucket is down.
    pub(crate) async fn confirm_in_bucket(
        &self,
        mut keys: Vec<Key>,
        leader: u64,
    ) -> Result<(), StoreError> {
        let Some(opened) = self.buckets().opened else {
            let mut ledger = self.shelf.ledger();
            for key in &keys {
                ledger.forget_remote(key);
            }
            return Ok(());
        };
        {
            let _releasing = opened.releasing.lock().await;
            opened.catalog().keep(&keys);
        }
        keys.retain(|key| !self.shelf.ledger().has_file(key));
        keys.sort_unstable();
        keys.dedup();
        let mut outcome = Ok(());
        for page in keys.chunks(PAGE) {
            let lacking = Box::pin(self.unvouched(&opened, page, leader)).await;
            for batch in lacking.chunks(PARALLEL_TRANSFERS) {
                let may_read = outcome.is_ok() && opened.outage().is_none();
                let mut fetches = Vec::new();
                for key in batch {
                    fetches.push(Box::pin(self.make_file(&opened, key, leader, may_read)));
                }
                let fetched = join_all(fetches).await;
                outcome = outcome.and(fetched.into_iter().collect());
            }
        }
        outcome
    }

    /// Returns the chunks for which no object can stand in, or whose object cannot be read.
    async fn unvouched(&self, opened: &Opened, keys: &[Key], leader: u64) -> Vec<Key> {
        let question = |key: &Key| opened.catalog().question(key.clone(), false);
        let questions = Vec::from_iter(keys.iter().map(question));
        // Without an answer, files are as good.
        let Ok(Some(answers)) = self.locate(opened, leader, &questions).await else {
            return keys.to_vec();
        };
        let (mut lacking, mut vouched) = (Vec::new(), Vec::<(&Key, Object)>::new());
        for (key, (answer, _)) in keys.iter().zip(answers) {
            match opened.catalog().stand_in(key, answer) {
                Some(object) => vouched.push((key, object)),
                None => lacking.push(key.clone()),
            }
        }
        let mut has_failed = opened.outage().is_some();
        for batch in vouched.chunks(PARALLEL_CHECKS) {
            let mut checks = Vec::new();
            for &(key, object) in batch {
                if has_failed {
                    lacking.push(key.clone());
                } else {
                    checks.push(Box::pin(opened.check(key, object)));
                }
            }
            for ((key, _), checked) in batch.iter().zip(join_all(checks).await) {
                if let Err(error) = checked {
                    has_failed |= !error.flaw.is_final();
                    lacking.push(Key::clone(key));
                }
            }
        }
        lacking
    }

    /// Makes a file of a chunk, or else notes that it is missing.
    async fn make_file(
        &self,
        opened: &Opened,
        key: &Key,
        leader: u64,
        may_read: bool,
    ) -> Result<(), StoreError> {
        let mut fetched = Box::pin(self.peers.fetch(key, Some(leader))).await;
        let is_hopeful = {
            let catalog = opened.catalog();
            catalog.may_have(key) || catalog.guess(key).is_some()
        };
        if fetched.is_err() && may_read && is_hopeful {
            match opened.get(key).await {
                Ok(Some(data)) => fetched = Ok(data),
                Ok(None) => {}
                Err(error) => fetched = Err(error.into()),
            }
        }
        match fetched {
            Ok(data) => self.put(vec![(key.clone(), data)]).await,
            Err(error) => {
                let (mut ledger, mut catalog) = (self.shelf.ledger(), opened.catalog());
                catalog.distrust(&mut ledger, key);
                Err(error)
            }
        }
    }
}
