//! The runs with a bucket, in which the real [`Catalog`] of each master decides. The steps have the
//! order of `caprock-master-store`.
//!
//! `server` has the objects, the requests on their way and their faults, `chores` the tasks of a
//! master, and `oracle` the promises. This file has the settings, reads and commits.

mod chores;
mod oracle;
mod server;

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::tree::Digest;
use caprock_store_core::Key;
use caprock_store_core::bucket::{Answer, CURRENT, Catalog, Flaw, Object, Question, Role};

use super::uploads::Tree;
use super::{Sim, Verdict, units};
use chores::Tasks;
use server::{Name, Server};

const EPOCH: u64 = 1;

/// A value of the setting `store`.
type Url = usize;

#[derive(Debug, Default)]
pub(super) struct Bucket {
    pub is_used: bool,
    url: Option<Url>,
    has_stamps: bool,
    /// Whether the operator changes the setting, and whether objects go bad.
    changes_url: bool,
    spoils: bool,
    server: Server,
    sites: BTreeMap<u64, Site>,
    /// Every tree that has been recorded, so that users can submit it again after its release.
    history: BTreeMap<Key, Tree>,
    /// The chunks whose objects have gone bad. Only a new upload must bring them back.
    spoiled: BTreeSet<Key>,
}

/// What one master knows.
#[derive(Debug, Default)]
struct Site {
    /// It survives a crash.
    remembered: BTreeSet<Url>,
    /// The process that has the other fields.
    life: u32,
    urls: BTreeMap<usize, Url>,
    catalog: RefCell<Catalog>,
    serial: u64,
    tasks: Tasks,
}

impl Sim {
    pub(super) fn use_bucket(&mut self) {
        // Everything must fit on the disks again if the setting is removed.
        self.capacity = units(1_000);
        self.bucket = Bucket {
            is_used: true,
            url: Some(0),
            has_stamps: self.rng.chance(75),
            changes_url: self.rng.chance(30),
            spoils: self.rng.chance(30),
            ..Bucket::default()
        };
    }

    pub(super) fn step_bucket(&mut self) -> Verdict {
        if !self.bucket.is_used {
            return Ok(());
        }
        if !self.is_quiet {
            self.trouble_bucket()?;
        }
        self.deliver();
        for id in self.running() {
            self.follow_settings(id);
            self.tend_bucket(id)?;
        }
        self.judge_copies()
    }

    /// Returns the site of a member's current process, if it has opened a bucket.
    fn site(&self, id: u64) -> Option<&Site> {
        let site = self.bucket.sites.get(&id)?;
        (site.life == self.members[&id].life && !site.urls.is_empty()).then_some(site)
    }

    fn site_mut(&mut self, id: u64) -> &mut Site {
        self.bucket.sites.entry(id).or_default()
    }

    fn catalog(&self, id: u64) -> RefMut<'_, Catalog> {
        let role = Role {
            term: (self.leader == Some(id)).then_some(self.term),
            has_stamps: self.bucket.has_stamps,
        };
        let mut catalog = self.bucket.sites[&id].catalog.borrow_mut();
        catalog.follow(role, self.now);
        catalog
    }

    fn current_url(&self, id: u64) -> Option<Url> {
        self.site(id)?.urls.get(&CURRENT).copied()
    }

    fn name(&self, id: u64, key: &Key, object: Object) -> Name {
        let url = self.bucket.sites[&id].urls[&object.bucket];
        (url, key.clone(), object.stamp)
    }

    /// Opens the buckets some time after a start, or after a change of the setting.
    fn follow_settings(&mut self, id: u64) {
        let (url, life) = (self.bucket.url, self.members[&id].life);
        let is_open = self.bucket.sites.get(&id).is_some_and(|it| it.life == life);
        if is_open && self.current_url(id) == url || !self.rng.chance(50) {
            return;
        }
        let site = self.site_mut(id);
        if site.life != life {
            site.life = life;
            site.serial = 0;
        }
        site.remembered.extend(url);
        let number = |it: Url| if Some(it) == url { CURRENT } else { it + 1 };
        site.urls = site
            .remembered
            .iter()
            .map(|it| (number(*it), *it))
            .collect();
        site.catalog = RefCell::new(Catalog::new(EPOCH, site.urls.keys().copied()));
        site.tasks = Tasks::default();
    }

    /// Returns the leader's answers, if it uses the same bucket.
    fn ask_leader(&mut self, id: u64, questions: &[Question]) -> Option<Vec<Answer>> {
        let (leader, url) = (self.leader?, self.current_url(id)?);
        if self.current_url(leader) != Some(url) || !self.running().contains(&leader) {
            return None;
        }
        self.catch_up(leader);
        let (ledger, mut catalog) = (self.ledger(leader), self.catalog(leader));
        Some(
            questions
                .iter()
                .map(|it| catalog.answer(&ledger, it))
                .collect(),
        )
    }

    /// Asks for one chunk, and notes the answer.
    fn locate(&mut self, id: u64, key: &Key) -> Option<Answer> {
        let question = [self.catalog(id).question(key.clone(), false)];
        let answer = self.ask_leader(id, &question)?[0];
        (self.catalog(id)).learn(&mut self.ledger(id), &question[0], answer);
        Some(answer)
    }

    /// Checks that the server would send an object. That does not reveal damage.
    fn check_object(&mut self, id: u64, key: &Key, object: Object) -> bool {
        let flaw = self.get_object(&self.name(id, key, object)).err();
        self.catalog(id).set_flaw(key, object, flaw);
        flaw.is_none()
    }

    fn download(&mut self, id: u64, key: &Key) -> Option<Vec<u8>> {
        let guess = self.catalog(id).guess(key);
        let known = self.catalog(id).candidates(key);
        for object in known.into_iter().chain(guess) {
            let read = self.get_object(&self.name(id, key, object));
            let verify = |it: Vec<u8>| (Digest::of(&it) == key.digest).then_some(it);
            let read = read.and_then(|it| verify(it).ok_or(Flaw::Damaged));
            let mut catalog = self.catalog(id);
            catalog.set_flaw(key, object, read.as_ref().err().copied());
            if let Ok(data) = read {
                let size = data.len() as u32;
                catalog.note(key, Object { size, ..object });
                return Some(data);
            }
        }
        None
    }

    /// Reads a chunk on a member, from any file or object.
    fn read_anywhere(&mut self, id: u64, key: &Key) -> Verdict<Option<Vec<u8>>> {
        let data = self.fetch(id, key)?;
        if data.is_some() || self.site(id).is_none() {
            return Ok(data);
        }
        Ok(self.download(id, key).or_else(|| {
            self.locate(id, key)?;
            self.download(id, key)
        }))
    }

    /// Returns whether each chunk of held trees has a file, or an object that may stand in for it.
    pub(super) fn confirm_in_bucket(&mut self, id: u64, trees: &[Tree]) -> Verdict<bool> {
        let parts = trees.iter().flat_map(|it| it.parts.keys());
        let keys = Vec::from_iter(parts.cloned());
        if self.site(id).is_none() {
            keys.iter()
                .for_each(|key| self.ledger(id).forget_remote(key));
            return Ok(true);
        }
        self.catalog(id).keep(&keys);
        let mut is_whole = true;
        for key in &keys {
            if self.ledger(id).has_file(key) {
                continue;
            }
            let answer = self.locate(id, key);
            let object = answer.and_then(|it| self.catalog(id).stand_in(key, it));
            if object.is_some_and(|it| self.check_object(id, key, it)) {
                continue;
            }
            if let Some(data) = self.fetch(id, key)?.or_else(|| self.download(id, key)) {
                is_whole &= self.put(id, &[(key, &data)])?;
            } else {
                self.catalog(id).distrust(&mut self.ledger(id), key);
                is_whole = false;
            }
        }
        Ok(is_whole)
    }
}
