//! The way of a tree into the log, in the order of `caprock-master-store`. Each step takes time, so
//! any fault can come between two of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::account::Work;
use caprock_model::tree::{Chunk, Digest, Manifest};
use caprock_model::{DurationMs, Millis};
use caprock_store_core::{
    Full, HOLD, HOLD_USABLE, Key, Room, is_majority, keeper, room_of_majority,
};

use super::{Sim, Verdict, units};

#[derive(Clone, Debug)]
pub(super) struct Tree {
    pub key: Key,
    manifest: Arc<Manifest>,
    /// The bytes of its chunks and of its manifest.
    pub parts: BTreeMap<Key, Vec<u8>>,
}

impl Tree {
    pub fn new(owner: &str, words: &[String]) -> Self {
        let chunk = |word: &String| Chunk {
            digest: Digest::of(word.as_bytes()),
            size: word.len() as u32,
        };
        let chunks = words.iter().map(chunk).collect();
        let manifest = Arc::new(Manifest { chunks });
        let parts = words.iter().map(|it| it.as_bytes().to_vec());
        let parts = parts.chain([manifest.encode()]);
        Self {
            key: Key::of_tree(owner, manifest.id()),
            parts: parts
                .map(|it| (Key::new(owner, Digest::of(&it)), it))
                .collect(),
            manifest,
        }
    }
}

/// A client's attempts to store a workspace, or the two trees of a result.
#[derive(Debug)]
pub(super) struct Upload {
    pub number: u64,
    pub trees: Vec<Tree>,
    pub work: Work,
    /// Whether its chunks go with the commit.
    pub is_small: bool,
    /// The time between its requests, in milliseconds.
    pub pace_ms: i64,
    /// The client dies after it has sent this many chunks.
    pub chunks_left: Option<usize>,
    pub not_before: Millis,
    pub phase: Phase,
    /// The term in which the leader owes it room.
    pub promised_in: Option<u64>,
    /// Whether it has a chunk that no tree can have claimed, and so needs a promise.
    pub is_novel: bool,
}

#[derive(Debug, Default)]
pub(super) enum Phase {
    #[default]
    Asking,
    Sending(Vec<Chunk>),
    Holding(Commit),
}

/// A commit in progress. Its leader holds the trees meanwhile.
#[derive(Debug)]
pub(super) struct Commit {
    leader: u64,
    life: u32,
    term: u64,
    started_at: Millis,
    unasked: Vec<u64>,
    pub holders: BTreeSet<u64>,
    is_with_runner: bool,
}

/// Records on their way into the log.
#[derive(Debug)]
pub(super) struct Landing {
    upload: u64,
    at: Millis,
    pub trees: Vec<Tree>,
    pub holders: BTreeSet<u64>,
}

/// How a step of an upload has ended.
#[derive(Debug)]
enum Step {
    Continues,
    Failed,
    Refused(Full),
    Done,
}

impl Upload {
    pub fn parts(&self) -> BTreeMap<&Key, &Vec<u8>> {
        self.trees.iter().flat_map(|it| &it.parts).collect()
    }

    pub fn owner(&self) -> &str {
        self.trees[0].key.owner()
    }

    fn chunks(&self) -> Vec<Chunk> {
        let chunks = self.trees.iter().flat_map(|it| &it.manifest.chunks);
        chunks.copied().collect()
    }

    fn is_sent(&self, sim: &Sim, leader: u64) -> bool {
        let enclosed = BTreeSet::from_iter(self.chunks().into_iter().filter(|_| self.is_small));
        let ledger = sim.ledger(leader);
        (self.trees.iter()).all(|it| ledger.check_sent(&it.key, &it.manifest, &enclosed).is_ok())
    }
}

impl Sim {
    pub(super) fn advance_uploads(&mut self) -> Verdict {
        for index in (0..self.uploads.len()).rev() {
            if self.uploads[index].not_before > self.now {
                continue;
            }
            let mut upload = self.uploads.remove(index);
            let step = self.advance(&mut upload)?;
            upload.not_before = self.now + DurationMs(upload.pace_ms);
            if let Step::Refused(full) = &step {
                self.counts.refused += 1;
                self.judge_refusal(&upload, *full)?;
            }
            if !matches!(step, Step::Continues) {
                self.note(|| format!("upload {}: {step:?}", upload.number));
                self.end_attempt(&mut upload, matches!(step, Step::Done));
                upload.not_before = self.now + DurationMs(self.rng.between(500, 4_000));
            }
            if !matches!(step, Step::Done) {
                self.uploads.insert(index, upload);
            }
        }
        Ok(())
    }

    /// Ends the leader's holds. The log may yet record a tree whose commit has failed.
    pub(super) fn end_attempt(&self, upload: &mut Upload, is_recorded: bool) {
        upload.promised_in = None;
        let Phase::Holding(commit) = std::mem::take(&mut upload.phase) else {
            return;
        };
        let leader = self.members.get(&commit.leader);
        let Some(leader) = leader.filter(|it| it.life == commit.life) else {
            return;
        };
        let mut ledger = leader.disk.ledger.borrow_mut();
        let is_unknown = commit.is_with_runner && !is_recorded;
        let linger = if is_unknown { HOLD } else { DurationMs::ZERO };
        for tree in &upload.trees {
            if is_recorded {
                ledger.settle(&tree.key);
            }
            ledger.end_hold(&tree.key, self.now + linger);
        }
    }

    fn advance(&mut self, upload: &mut Upload) -> Verdict<Step> {
        let Some(leader) = self.leader else {
            return Ok(Step::Failed);
        };
        self.count_recorded(leader)?;
        match &mut upload.phase {
            Phase::Asking if upload.is_small => self.begin_commit(leader, upload),
            Phase::Asking => self.promise(leader, upload),
            Phase::Sending(_) if upload.chunks_left == Some(0) => Ok(Step::Done),
            Phase::Sending(missing) => match missing.pop() {
                Some(chunk) => self.write_chunk(leader, upload, chunk),
                None if upload.chunks_left.is_some() => Ok(Step::Done),
                None => self.begin_commit(leader, upload),
            },
            Phase::Holding(_) => self.advance_commit(leader, upload),
        }
    }

    fn count_recorded(&mut self, leader: u64) -> Verdict {
        self.catch_up(leader);
        if let Some(member) = self.members.get_mut(&leader)
            && std::mem::replace(&mut member.counted_term, self.term) != self.term
        {
            self.ledger(leader).forget_promises();
            self.read_manifests(leader)?;
        }
        let unread = self.ledger(leader).unread_trees();
        self.was_blind |= unread.iter().any(|it| self.records.contains_key(it));
        Ok(())
    }

    fn room(&self, work: Work) -> Room {
        let room = |id: &u64| self.disk(*id).free_bytes() + self.ledger(*id).loose_bytes();
        let rooms = self.members.keys().map(|id| (*id, room(id))).collect();
        Room {
            limit: self.limit,
            work,
            disks: room_of_majority(&self.seats(), &rooms),
        }
    }

    fn promise(&mut self, leader: u64, upload: &mut Upload) -> Verdict<Step> {
        let (chunks, room) = (upload.chunks(), self.room(upload.work));
        let before = self.ledger(leader).used();
        let promised = self
            .ledger(leader)
            .promise(upload.owner(), &chunks, room, self.now);
        if let Err(full) = promised {
            return Ok(Step::Refused(full));
        }
        if self.ledger(leader).used() > before {
            self.judge_share(upload)?;
        }
        let keys = Vec::from_iter(chunks.iter().map(|it| Key::new(upload.owner(), it.digest)));
        // After a failure, the commit checks the files.
        keeper::verify(self.disk(leader), &keys).ok();
        upload.phase = Phase::Sending(self.ledger(leader).to_send(upload.owner(), &chunks));
        upload.promised_in = upload.is_novel.then_some(self.term);
        Ok(Step::Continues)
    }

    fn write_chunk(&mut self, leader: u64, upload: &mut Upload, chunk: Chunk) -> Verdict<Step> {
        upload.chunks_left = upload.chunks_left.map(|it| it - 1);
        let (key, room) = (
            Key::new(upload.owner(), chunk.digest),
            self.room(upload.work),
        );
        let admitted = self.ledger(leader).admit(&key, chunk.size, room, self.now);
        let is_claimed = match admitted {
            Ok(is_claimed) => is_claimed,
            Err(full) => return Ok(Step::Refused(full)),
        };
        let chunks = [(&key, upload.parts()[&key].as_slice())];
        let mut holders = BTreeSet::new();
        for id in self.running() {
            let is_stored = if id == leader && !is_claimed {
                matches!(keeper::put(self.disk(id), &chunks), Ok(true))
            } else {
                (id == leader || self.is_quiet || self.rng.chance(85)) && self.put(id, &chunks)?
            };
            holders.extend(is_stored.then_some(id));
        }
        let is_on_majority = is_majority(&self.seats(), &holders);
        (self.ledger(leader)).not_stored(&key, chunk.size, is_on_majority, self.now);
        self.note(|| {
            format!(
                "upload {} writes to {holders:?} with {room:?}",
                upload.number
            )
        });
        let is_written = is_on_majority || holders.contains(&leader);
        Ok(if is_written {
            Step::Continues
        } else {
            Step::Failed
        })
    }

    fn begin_commit(&mut self, leader: u64, upload: &mut Upload) -> Verdict<Step> {
        if !upload.is_sent(self, leader) {
            return Ok(Step::Failed);
        }
        let size = |it: &Tree| it.parts[&it.key].len() as u32;
        let entry = |it: &Tree| (it.key.clone(), Arc::clone(&it.manifest), size(it));
        let trees = Vec::from_iter(upload.trees.iter().map(entry));
        let room = self.room(upload.work);
        let admitted = self.ledger(leader).admit_trees(&trees, room, self.now);
        if let Err(full) = admitted {
            return Ok(Step::Refused(full));
        }
        upload.is_novel = false;
        upload.pace_ms = 0;
        let mut unasked = Vec::from_iter(self.members.keys().copied().filter(|it| *it != leader));
        let turn = self.rng.index(unasked.len());
        unasked.rotate_left(turn);
        unasked.push(leader);
        upload.phase = Phase::Holding(Commit {
            leader,
            life: self.members[&leader].life,
            term: self.term,
            started_at: self.now,
            unasked,
            holders: BTreeSet::new(),
            is_with_runner: false,
        });
        Ok(Step::Continues)
    }

    fn advance_commit(&mut self, leader: u64, upload: &mut Upload) -> Verdict<Step> {
        let Phase::Holding(commit) = &mut upload.phase else {
            return Ok(Step::Failed);
        };
        if commit.term != self.term {
            return Ok(Step::Failed);
        }
        if commit.is_with_runner {
            let is_pending = self.landings.iter().any(|it| it.upload == upload.number);
            return Ok(if is_pending {
                Step::Continues
            } else {
                Step::Done
            });
        }
        if self.now.since(commit.started_at) > HOLD_USABLE {
            return Ok(Step::Failed);
        }
        if is_majority(&self.seats(), &commit.holders) {
            commit.is_with_runner = true;
            let delay = if !self.is_quiet && self.rng.chance(25) {
                15_000
            } else {
                500
            };
            let landing = Landing {
                upload: upload.number,
                at: self.now + DurationMs(self.rng.between(0, delay)),
                trees: upload.trees.clone(),
                holders: commit.holders.clone(),
            };
            self.judge_majority(&landing)?;
            self.landings.push(landing);
            return Ok(Step::Continues);
        }
        let Some(id) = commit.unasked.pop() else {
            for tree in &upload.trees {
                self.ledger(leader).doubt_others(&tree.key);
            }
            return Ok(Step::Failed);
        };
        if self.running().contains(&id) && self.hold(id, &upload.trees, upload.is_small)? {
            commit.holders.insert(id);
        }
        Ok(Step::Continues)
    }

    /// Holds trees on a member, and returns whether it confirms them.
    fn hold(&mut self, id: u64, trees: &[Tree], is_small: bool) -> Verdict<bool> {
        for tree in trees {
            self.ledger(id)
                .begin_hold(&tree.key, Arc::clone(&tree.manifest));
        }
        let is_whole = self.complete(id, trees, is_small)?;
        self.note(|| {
            let (free, loose) = (self.disk(id).free_bytes(), self.ledger(id).loose_bytes());
            format!("{id} holds: {is_whole}, with {free} free and {loose} loose")
        });
        let is_full = !is_whole && self.disk(id).free_bytes() < units(trees.len());
        // The leader has the hold of its commit instead.
        let is_leader = self.leader == Some(id);
        let linger = if is_full || is_leader {
            DurationMs::ZERO
        } else {
            HOLD
        };
        for tree in trees {
            if is_whole {
                self.judge_confirmation(id, tree)?;
            }
            if is_whole && !is_leader {
                self.ledger(id).settle(&tree.key);
            }
            self.ledger(id).end_hold(&tree.key, self.now + linger);
        }
        Ok(is_whole)
    }

    fn complete(&mut self, id: u64, trees: &[Tree], is_small: bool) -> Verdict<bool> {
        let parts = trees.iter().flat_map(|it| &it.parts);
        let parts = parts.map(|(key, data)| (key, data.as_slice()));
        let (enclosed, others): (Vec<_>, Vec<_>) =
            parts.partition(|(key, _)| is_small || trees.iter().any(|it| it.key == **key));
        let others = Vec::from_iter(others.into_iter().map(|(key, _)| key.clone()));
        if !self.put(id, &enclosed)? || keeper::verify(self.disk(id), &others).is_err() {
            return Ok(false);
        }
        if !self.confirm_in_bucket(id, trees)? {
            return Ok(false);
        }
        for key in &others {
            if !self.obtain(id, key)? {
                return Ok(false);
            }
        }
        let ledger = self.ledger(id);
        Ok((trees.iter()).all(|it| ledger.check(&it.key, &it.manifest).is_ok()))
    }

    /// Appends the records that are due, or all.
    pub(super) fn land(&mut self, all: bool) -> Verdict {
        let now = self.now;
        let due = Vec::from_iter(self.landings.extract_if(.., |it| all || it.at <= now));
        if due.is_empty() {
            return Ok(());
        }
        for tree in due.into_iter().flat_map(|it| it.trees) {
            self.note(|| format!("{:?} is recorded", tree.key));
            self.log.push((tree.key.clone(), true));
            self.records.insert(tree.key.clone(), tree);
            self.counts.recorded += 1;
        }
        self.judge_records()
    }

    pub(super) fn release(&mut self, tree: &Key) -> Verdict {
        self.note(|| format!("{tree:?} is released"));
        self.log.push((tree.clone(), false));
        self.records.remove(tree);
        self.judge_records()
    }
}
