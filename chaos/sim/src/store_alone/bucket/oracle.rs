//! The promises of a bucket, judged by the bytes of its objects:
//!
//! - An object counts as a copy only if no deletion of it is on its way, and a master knows its
//!   bucket. With that, the promises of the store hold at every step.
//! - A master that cannot read a chunk reports it, and a new upload repairs it.
//! - In the end, the bucket has one object of each recorded chunk and nothing else, the disks have
//!   only manifests, and the masters send no request.

use caprock_store_core::bucket::{CURRENT, Stamp};
use caprock_store_core::{HOLD, Key};

use super::super::STEP_MS;
use super::server::DELAY_MAX_MS;
use super::{Sim, Verdict};

/// The time for the masters to move everything, or for one upload.
const SETTLE_MS: i64 = 40_000;

impl Sim {
    /// Returns whether a bucket keeps these bytes, or has lost them by its own fault.
    pub(in crate::store_alone) fn is_in_bucket(&self, key: &Key, data: &[u8]) -> bool {
        let (bucket, server) = (&self.bucket, &self.bucket.server);
        let is_kept = |url| {
            let mut sites = self.members.keys().filter_map(|id| bucket.sites.get(id));
            let is_known = bucket.url == Some(url) || sites.any(|it| it.remembered.contains(&url));
            let objects = server.objects.range((url, key.clone(), Stamp::NONE)..);
            let objects = objects.take_while(|(name, _)| name.0 == url && name.1 == *key);
            let mut intact = objects.filter(|(_, it)| it.data == data && !it.is_archived);
            let deletions = server.delayed.iter().filter(|it| it.1.data.is_none());
            is_known && intact.any(|(name, _)| deletions.clone().all(|it| it.1.name != *name))
        };
        bucket.spoiled.contains(key) || is_kept(0) || is_kept(1)
    }

    pub(in crate::store_alone) fn conclude_with_bucket(&mut self) -> Verdict {
        self.is_quiet = true;
        self.bucket.server.down_until = self.now;
        for member in self.members.values_mut() {
            member.away_until = self.now;
            member.disk.read_only_until = self.now;
            member.disk.full_until = self.now;
        }
        // Every upload fits from now on.
        self.limit *= 100;
        self.run_for(DELAY_MAX_MS)?;
        (0..self.uploads.len()).for_each(|_| self.cancel(0));
        self.repair()?;
        self.bucket.spoiled.clear();
        self.judge_copies()?;

        // Holds and promises end, and the daily checks come. A listing may find more objects.
        for _ in 0..2 {
            self.now.0 += 100_000_000;
            self.run_for(SETTLE_MS / 4)?;
            for id in self.running() {
                self.check_files(id, true);
            }
            if let Some(leader) = self.leader.filter(|it| self.current_url(*it).is_some()) {
                self.begin_listing(leader, CURRENT);
            }
            self.run_for(SETTLE_MS)?;
        }
        self.judge_places()?;
        let before = self.bucket.server.requests;
        self.run_for(10 * STEP_MS)?;
        match self.bucket.server.requests - before {
            0 => Ok(()),
            requests => Err(format!("idle masters send {requests} requests")),
        }
    }

    /// Reads each tree with a spoiled part on every master, and submits it again.
    fn repair(&mut self) -> Verdict {
        let spoiled = self.bucket.spoiled.clone();
        let mut trees = Vec::from_iter(self.records.values().cloned());
        trees.retain(|it| it.parts.keys().any(|key| spoiled.contains(key)));
        if spoiled.is_empty() {
            return Ok(());
        }
        for id in self.running() {
            for key in trees.iter().flat_map(|it| it.parts.keys()) {
                if self.site(id).is_some() {
                    self.download(id, key);
                }
                if self.read_anywhere(id, key)?.is_none() && !self.is_reported(id, key) {
                    return Err(format!("{id} hides that it cannot read {key:?}"));
                }
            }
        }
        self.run_for(SETTLE_MS / 4)?;
        for tree in trees {
            self.submit_again(tree);
        }
        self.run_for(SETTLE_MS + HOLD.0)?;
        match self.uploads.first() {
            Some(upload) => Err(format!("upload {} does not repair its tree", upload.number)),
            None => Ok(()),
        }
    }

    /// Returns whether a master counts a chunk as unreadable or as missing.
    fn is_reported(&self, id: u64, key: &Key) -> bool {
        let is_unreadable = |_| self.compare(id).unreadable.iter().any(|it| it.0 == *key);
        self.site(id).is_some_and(is_unreadable) || self.ledger(id).missing().contains(key)
    }

    fn judge_places(&mut self) -> Verdict {
        let url = self.bucket.url;
        for id in self.running() {
            if self.site(id).is_some() && self.catalog(id).has_previous() {
                return Err(format!("{id} never finishes with a previous bucket"));
            }
            for (key, data) in self.needed.clone() {
                let belongs_on_disk = url.is_none() || self.records.contains_key(&key);
                if self.disk(id).has(&key, &data) != belongs_on_disk {
                    return Err(format!("{id} never moves {key:?}"));
                }
                if self.read_anywhere(id, &key)? != Some(data) {
                    return Err(format!("{id} cannot read {key:?}"));
                }
            }
        }
        let names = self
            .bucket
            .server
            .objects
            .keys()
            .filter(|it| Some(it.0) == url);
        let keys = Vec::from_iter(names.map(|it| &it.1));
        let expected = Vec::from_iter(self.needed.keys().filter(|_| url.is_some()));
        if keys != expected {
            let counts = (keys.len(), expected.len());
            return Err(format!(
                "the bucket has other objects than the trees: {counts:?}"
            ));
        }
        Ok(())
    }
}
