//! The S3 server, the requests on their way to it, and what goes wrong there.

use std::collections::BTreeMap;

use caprock_model::account::Work;
use caprock_model::{DurationMs, Millis};
use caprock_store_core::Key;
use caprock_store_core::bucket::{Flaw, Stamp};

use super::super::uploads::Tree;
use super::{Sim, Url, Verdict};

/// The longest time for which a request can be on its way.
pub(super) const DELAY_MAX_MS: i64 = 90_000;

pub(super) type Name = (Url, Key, Stamp);

#[derive(Debug)]
pub(super) struct Stored {
    pub data: Vec<u8>,
    pub is_archived: bool,
}

/// A PUT with its bytes, or a DELETE.
#[derive(Debug)]
pub(super) struct Request {
    pub name: Name,
    pub data: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(super) struct Server {
    pub objects: BTreeMap<Name, Stored>,
    pub down_until: Millis,
    /// Until when every request for a change is delayed beyond its timeout.
    pub congested_until: Millis,
    /// The requests whose senders have given up, and when they arrive.
    pub delayed: Vec<(Millis, Request)>,
    pub requests: u64,
}

impl Server {
    fn apply(&mut self, Request { name, data }: Request) {
        if let Some(data) = data {
            let is_archived = false;
            self.objects.insert(name, Stored { data, is_archived });
        } else {
            self.objects.remove(&name);
        }
    }
}

impl Sim {
    /// Counts a request, and returns whether the server receives it.
    pub(super) fn reaches_server(&mut self) -> bool {
        self.bucket.server.requests += 1;
        self.now >= self.bucket.server.down_until && (self.is_quiet || self.rng.chance(97))
    }

    pub(super) fn get_object(&mut self, name: &Name) -> Result<Vec<u8>, Flaw> {
        if !self.reaches_server() {
            return Err(Flaw::Unreachable);
        }
        match self.bucket.server.objects.get(name) {
            None => Err(Flaw::Missing),
            Some(object) if object.is_archived => Err(Flaw::Archived),
            Some(object) => Ok(object.data.clone()),
        }
    }

    /// Sends a change, and returns whether the server confirms it.
    pub(super) fn send(&mut self, request: Request) -> bool {
        if !self.reaches_server() {
            return false;
        }
        let kind = if request.data.is_some() {
            "PUT"
        } else {
            "DELETE"
        };
        let is_late = !self.is_quiet
            && (self.now < self.bucket.server.congested_until || self.rng.chance(15));
        // Without stamps, nothing makes a delayed request harmless.
        if is_late && self.bucket.has_stamps {
            let at = self.now + DurationMs(self.rng.between(0, DELAY_MAX_MS));
            self.note(|| format!("{kind} of {:?} is delayed until {}", request.name, at.0));
            self.bucket.server.delayed.push((at, request));
            return false;
        }
        self.note(|| format!("{kind} of {:?}", request.name));
        self.bucket.server.apply(request);
        self.is_quiet || self.rng.chance(95)
    }

    pub(super) fn deliver(&mut self) {
        let (now, server) = (self.now, &mut self.bucket.server);
        for (_, request) in Vec::from_iter(server.delayed.extract_if(.., |it| it.0 <= now)) {
            self.counts.delayed += 1;
            server.apply(request);
        }
    }

    pub(super) fn trouble_bucket(&mut self) -> Verdict {
        for (key, tree) in &self.records {
            (self.bucket.history.entry(key.clone())).or_insert_with(|| tree.clone());
        }
        let until = self.now + DurationMs(self.rng.between(1_000, 20_000));
        let kind = self.rng.index(400);
        match kind {
            0..3 => self.bucket.server.down_until = until,
            3..6 => self.bucket.server.congested_until = until,
            6..9 if self.leader.is_some() => self.depose()?,
            9..12 => self.bucket.has_stamps = true,
            12..16 if self.bucket.changes_url => {
                self.bucket.url = [None, Some(0), Some(0), Some(1)][self.rng.index(4)];
            }
            16..24 if self.bucket.spoils => self.spoil(kind % 3),
            24..64 if self.uploads.len() < 6 => {
                let trees = Vec::from_iter(self.bucket.history.values());
                if let Some(tree) = self.rng.pick(&trees).copied().cloned() {
                    self.submit_again(tree);
                }
            }
            64..100 => {
                let (keys, running) = (Vec::from_iter(self.needed.keys().cloned()), self.running());
                if let (Some(key), Some(id)) = (self.rng.pick(&keys), self.rng.pick(&running)) {
                    self.read_anywhere(*id, key)?;
                }
            }
            100..160 if self.uploads.len() < 9 => return self.race_with_deletion(),
            _ => return Ok(()),
        }
        let url = self.bucket.url;
        self.note(|| format!("trouble {kind} for the bucket {url:?}, until {}", until.0));
        Ok(())
    }

    /// Submits a released tree again while one of its objects is being deleted, often to another
    /// leader.
    fn race_with_deletion(&mut self) -> Verdict {
        let delayed = self.bucket.server.delayed.iter().map(|(_, it)| it);
        let deleted = Vec::from_iter(delayed.filter(|it| it.data.is_none()).map(|it| &it.name.1));
        let is_threatened = |key: &Key| deleted.contains(&key) && !self.needed.contains_key(key);
        let is_sent = |key: &Key| self.uploads.iter().any(|it| it.trees[0].key == *key);
        let mut trees = self.bucket.history.values().filter(|it| !is_sent(&it.key));
        let Some(tree) = trees.find(|it| it.parts.keys().any(is_threatened)).cloned() else {
            return Ok(());
        };
        self.submit_again(tree);
        if self.leader.is_some() && self.rng.chance(50) {
            self.depose()?;
        }
        Ok(())
    }

    pub(super) fn submit_again(&mut self, tree: Tree) {
        let mut upload = self.new_upload(tree.key.owner(), 1, Work::New);
        upload.trees = vec![tree];
        upload.is_novel = false;
        self.uploads.push(upload);
    }

    /// Flips a bit of an object, archives it, or lets it expire.
    fn spoil(&mut self, kind: usize) {
        let objects = &mut self.bucket.server.objects;
        let names = Vec::from_iter(objects.keys().cloned());
        let Some(name) = self.rng.pick(&names) else {
            return;
        };
        match (kind, objects.get_mut(name)) {
            (0, Some(object)) => object.data[0] ^= 1,
            (1, Some(object)) => object.is_archived = true,
            _ => drop(objects.remove(name)),
        }
        self.bucket.spoiled.insert(name.1.clone());
        self.note(|| format!("damage {kind} to {name:?}"));
    }
}
