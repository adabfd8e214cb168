//! The files of one master, their real [`Ledger`], and the chores that fetch and delete them.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_model::Millis;
use caprock_model::tree::Manifest;
use caprock_registry::{Limits, Registry};
use caprock_store_core::disk::Disk;
use caprock_store_core::{HOLD, Key, Ledger, changes, charge};

use super::Store;
use crate::node::Node;
use crate::world::World;

const DISK_BYTES: u64 = 1 << 30;

#[derive(Debug, Default)]
pub(super) struct Shelf {
    /// The size of each file. All of them are synced.
    files: BTreeMap<Key, u32>,
    pub ledger: Ledger,
    /// The life of the process that has the ledger, and the registry whose records it has.
    followed: Option<(u32, Registry)>,
    /// The term in which it has last counted the recorded trees as the leader.
    counted_term: Option<u64>,
    /// Until when other files leave only the space that the log needs.
    pub full_until: i64,
}

impl Store {
    /// Returns the chunks on a member's disk, with their sizes.
    pub fn files_of(&self, member: usize) -> impl Iterator<Item = (&Key, &u32)> {
        self.shelves
            .get(&member)
            .into_iter()
            .flat_map(|it| &it.files)
    }

    pub fn has_file(&self, member: usize, key: &Key) -> bool {
        (self.shelves.get(&member)).is_some_and(|it| it.files.contains_key(key))
    }

    /// Returns the chunks of a tree and its manifest, with their sizes.
    pub fn parts_of(&self, tree: &Key) -> Vec<(Key, u32)> {
        let manifest = &self.manifests[&tree.digest];
        let chunks = manifest.chunks.iter();
        let chunks = chunks.map(|it| (tree.sibling(it.digest), it.size));
        let own = (tree.clone(), manifest.encode().len() as u32);
        chunks.chain([own]).collect()
    }
}

impl World {
    pub(super) fn clock_of(&mut self, member: usize) -> Millis {
        self.members[member].process.clock.read(self.now)
    }

    /// Returns the shelf of a running member, whose ledger then has the records of its registry.
    pub(super) fn shelf(&mut self, member: usize) -> &mut Shelf {
        let now = self.clock_of(member);
        let (registry, life) = (
            &self.members[member].registry,
            self.members[member].process.life,
        );
        let shelf = self.store.shelves.entry(member).or_default();
        let earlier = shelf.followed.take().filter(|it| it.0 == life);
        let mut earlier = earlier.map_or_else(
            || {
                shelf.ledger = Ledger::default();
                for (key, size) in &shelf.files {
                    shelf.ledger.adopt(key, *size, now);
                }
                Registry::new(Limits::default())
            },
            |it| it.1,
        );
        if earlier.applied() != registry.applied() {
            for (tree, is_recorded) in changes(&earlier, registry) {
                shelf.ledger.set_recorded(&tree, is_recorded);
            }
            earlier = registry.clone();
        }
        shelf.followed = Some((life, earlier));
        shelf
    }

    /// Returns how much a member's store may still write.
    pub(super) fn writable(&self, member: usize) -> u64 {
        let shelf = self.store.shelves.get(&member);
        let free_bytes = match shelf {
            _ if self.members[member].disk_full => 0,
            Some(shelf) if self.now < shelf.full_until => DISK_BYTES / 4,
            _ => DISK_BYTES - shelf.map_or(0, |it| it.ledger.stored_bytes()),
        };
        let disk = Disk {
            total_bytes: DISK_BYTES,
            free_bytes,
            ..Disk::default()
        };
        disk.writable()
    }

    pub(crate) fn fill_store(&mut self, member: usize, ms: i64) {
        self.store.shelves.entry(member).or_default().full_until = self.now + ms;
    }

    /// Deletes the files of a member that has lost its disk, or has been removed.
    pub(crate) fn lose_store(&mut self, member: usize) {
        if self.store.shelves.remove(&member).is_some() {
            self.note(|| format!("member {member} has lost its store"));
            self.store.replacements.forget_reports();
            self.oracles.store.note_lost_disk();
        }
    }

    /// Discards one file, if the trees must survive that. It counts like the loss of the disk.
    pub(crate) fn damage_chunk(&mut self, member: usize) {
        if !self.members[member].process.is_up() || !self.can_spare_store() {
            return;
        }
        let keys = Vec::from_iter(self.store.files_of(member).map(|it| it.0.clone()));
        if let Some(key) = self.store.rng.pick(&keys) {
            let shelf = self.shelf(member);
            shelf.files.remove(key);
            shelf.ledger.lost(key);
            self.oracles.store.note_lost_disk();
        }
    }

    /// Stores a chunk, and returns false if the disk has reached its floor.
    pub(super) fn put_chunk(&mut self, member: usize, key: &Key, size: u32) -> bool {
        let fits = charge(size.into()) <= self.writable(member);
        let now = self.clock_of(member);
        let shelf = self.shelf(member);
        if shelf.ledger.has_file(key) {
            return true;
        }
        if fits {
            shelf.files.insert(key.clone(), size);
            shelf.ledger.stored(key, size, now);
            self.note(|| format!("member {member} stores {}/{}", key.owner(), key.digest));
        } else {
            shelf.ledger.lost(key);
        }
        fits
    }

    /// Returns the size of a chunk, if this member or one that it reaches has it.
    pub(super) fn find_chunk(&self, member: usize, key: &Key) -> Option<u32> {
        let near = self.members_near(Node::Member(member)).into_iter();
        let mut shelves = near.filter_map(|it| self.store.shelves.get(&it));
        shelves.find_map(|it| it.files.get(key).copied())
    }

    fn obtain_chunk(&mut self, member: usize, key: &Key) -> bool {
        let size = self.find_chunk(member, key);
        size.is_some_and(|size| self.put_chunk(member, key, size))
    }

    /// Holds a tree for the leader, and returns whether the member has all of it.
    pub(super) fn hold_tree(&mut self, member: usize, tree: &Key, manifest: Arc<Manifest>) -> bool {
        let (now, size) = (self.clock_of(member), manifest.encode().len() as u32);
        self.shelf(member).ledger.begin_hold(tree, manifest);
        let mut parts = self.store.parts_of(tree).into_iter();
        let is_whole = self.put_chunk(member, tree, size)
            && parts.all(|(key, _)| self.obtain_chunk(member, &key));
        let ledger = &mut self.shelf(member).ledger;
        if is_whole {
            ledger.settle(tree);
        }
        ledger.end_hold(tree, now + HOLD);
        is_whole
    }

    pub(super) fn do_chores(&mut self, member: usize) {
        if self.store.rng.chance(20) {
            self.fetch_missing(member);
        }
        if self.store.rng.chance(20) {
            self.sweep(member);
        }
    }

    /// Reads the manifests that a leader lacks, before its first admission in a term.
    pub(super) fn count_recorded(&mut self, leader: usize) {
        let term = self.members[leader].term_in_office();
        if std::mem::replace(&mut self.shelf(leader).counted_term, term) == term {
            return;
        }
        self.shelf(leader).ledger.forget_promises();
        for tree in self.shelf(leader).ledger.unread_trees() {
            self.read_manifest(leader, &tree);
        }
    }

    fn read_manifest(&mut self, member: usize, tree: &Key) {
        if self.find_chunk(member, tree).is_some() {
            let manifest = Arc::clone(&self.store.manifests[&tree.digest]);
            self.shelf(member).ledger.set_manifest(tree, manifest);
            self.obtain_chunk(member, tree);
        } else if self.reaches_all_members(member) {
            self.shelf(member).ledger.set_lost(tree);
        }
    }

    fn fetch_missing(&mut self, member: usize) {
        for tree in self.shelf(member).ledger.unread_trees() {
            self.read_manifest(member, &tree);
        }
        for key in self.shelf(member).ledger.missing().clone() {
            if self.store.rng.chance(50) {
                self.obtain_chunk(member, &key);
            }
        }
    }

    fn reaches_all_members(&self, member: usize) -> bool {
        let present = self.members.iter().filter(|it| it.present);
        self.members_near(Node::Member(member)).len() == present.count()
    }

    /// Deletes what nothing needs, if the leader confirms that the member's registry is current.
    pub(super) fn sweep(&mut self, member: usize) {
        let (now, retention) = (self.clock_of(member), self.store.retention);
        if !self.shelf(member).ledger.needs_sweep(now, retention) {
            return;
        }
        let near = self.members_near(Node::Member(member));
        let is_current = near.iter().any(|it| self.is_in_office(*it))
            && self.members[member].applied >= self.quorum.committed;
        if !is_current {
            return;
        }
        for key in self.shelf(member).ledger.sweep(now, retention) {
            let shelf = self.shelf(member);
            if shelf.ledger.take_garbage(&key, now, retention) {
                shelf.files.remove(&key);
                self.note(|| format!("member {member} deletes {}/{}", key.owner(), key.digest));
                self.oracles.store.note_change();
            }
        }
    }
}
