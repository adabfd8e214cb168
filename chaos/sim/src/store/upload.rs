//! The way of a tree into the log: the leader admits its chunks, a majority holds them, and the job
//! runner records it. Each step takes time, so any fault can come between two of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_job_runner::{Jobs, NotStored};
use caprock_model::account::Work;
use caprock_model::job_task::Tally;
use caprock_model::tree::{Chunk, Manifest, TreeId};
use caprock_model::{DurationMs, Millis};
use caprock_store_core::{HOLD, HOLD_USABLE, Key, Room, Seat, is_majority, room_of_majority};

use super::clients::Purpose;
use crate::node::Node;
use crate::world::World;

/// How long a client waits for a commit, in milliseconds.
const COMMIT_TIMEOUT_MS: i64 = 5_000;

/// A client's attempts to store its trees.
#[derive(Debug)]
pub(super) struct Upload {
    pub purpose: Purpose,
    owner: String,
    /// A workspace, or the logs of a task and then its files.
    trees: Vec<Arc<Manifest>>,
    /// The chunks that remain to be sent, once the leader has named them.
    missing: Option<Vec<Chunk>>,
    commit: Option<Commit>,
    not_before: i64,
}

/// A commit in progress. Its leader holds the trees meanwhile.
#[derive(Debug)]
struct Commit {
    leader: usize,
    life: u32,
    started_at: i64,
    holders: BTreeSet<u64>,
    is_with_runner: bool,
    answer: Option<Result<(), NotStored>>,
}

/// Why an attempt has failed.
#[derive(Debug)]
pub(super) enum Refusal {
    Full,
    Unavailable,
    /// No later attempt can succeed.
    Final(String),
}

/// A request of the leader's store to its job runner.
#[derive(Debug)]
pub struct Recording {
    /// The upload, and the start of its commit.
    id: (u64, i64),
    owner: String,
    /// The agent and the task, unless it is a workspace.
    task: Option<(String, String)>,
    trees: Vec<(TreeId, u64)>,
    tally: Option<Tally>,
    /// The spare trees, if it asks for their release instead.
    released: Vec<TreeId>,
    answer: Option<Result<(), NotStored>>,
}

impl Recording {
    pub fn apply(&mut self, jobs: &mut Jobs, now: Millis) {
        if !self.released.is_empty() {
            jobs.release_trees(now, &self.owner, &self.released);
            return;
        }
        let (first, files) = (self.trees[0], self.trees.get(1).copied());
        self.answer = Some(match &self.task {
            Some((agent, task)) => jobs.add_result(now, (agent, task), files, first, self.tally),
            None => jobs.add_tree(now, &self.owner, first.0, first.1),
        });
    }
}

impl Upload {
    fn keys(&self) -> Vec<Key> {
        let keys = self.trees.iter();
        keys.map(|it| Key::of_tree(&self.owner, it.id())).collect()
    }
}

impl World {
    pub(super) fn begin_upload(
        &mut self,
        purpose: Purpose,
        owner: &str,
        trees: Vec<Arc<Manifest>>,
    ) {
        let named = trees.iter().map(|it| (it.id().0, Arc::clone(it)));
        self.store.manifests.extend(named);
        let upload = Upload {
            purpose,
            owner: owner.to_owned(),
            trees,
            missing: None,
            commit: None,
            not_before: self.now,
        };
        let id = self.fresh();
        self.store.uploads.insert(id, upload);
    }

    /// Ends the uploads whose clients have gone.
    pub(super) fn drop_uploads(&mut self, is_gone: impl Fn(&Self, &Purpose) -> bool) {
        let uploads = self.store.uploads.iter();
        let gone = uploads.filter(|(_, it)| is_gone(self, &it.purpose));
        for id in Vec::from_iter(gone.map(|(id, _)| *id)) {
            if let Some(mut upload) = self.store.uploads.remove(&id) {
                self.end_commit(&mut upload, false);
            }
        }
    }

    pub(super) fn advance_uploads(&mut self) {
        self.drop_uploads(Self::has_died);
        for id in Vec::from_iter(self.store.uploads.keys().copied()) {
            let Some(mut upload) = self.store.uploads.remove(&id) else {
                continue;
            };
            let is_due = upload.not_before <= self.now && self.store.rng.chance(80);
            let step = match is_due {
                true => self.advance_upload(id, &mut upload),
                false => Ok(false),
            };
            if !matches!(step, Ok(false)) {
                self.note(|| format!("the upload for {:?} ends: {step:?}", upload.purpose));
                self.end_commit(&mut upload, step.is_ok());
                upload.missing = None;
                upload.not_before = self.now + self.store.rng.between(100, 1_000);
                if self.is_concluded(&upload.purpose, step.map(drop)) {
                    continue;
                }
            }
            self.store.uploads.insert(id, upload);
        }
    }

    /// Takes one step, and returns whether the client has nothing left to do.
    fn advance_upload(&mut self, id: u64, upload: &mut Upload) -> Result<bool, Refusal> {
        if upload.commit.is_some() {
            return self.advance_commit(id, upload);
        }
        let client = upload.purpose.client();
        if client != Node::Operator && !self.is_up(client) {
            return Ok(false);
        }
        let leader = self.leader_near(client).ok_or(Refusal::Unavailable)?;
        self.count_recorded(leader);
        let room = self.room(upload.purpose.work());
        let Some(missing) = &mut upload.missing else {
            let chunks = Vec::from_iter(upload.trees.iter().flat_map(|it| &it.chunks).copied());
            self.find_room(leader, (id, &upload.owner), &chunks, room)?;
            upload.missing = Some(self.shelf(leader).ledger.to_send(&upload.owner, &chunks));
            return Ok(false);
        };
        match missing.pop() {
            Some(chunk) => {
                let key = Key::new(&upload.owner, chunk.digest);
                self.write_chunk(leader, (&key, chunk.size), room)?;
            }
            None if matches!(upload.purpose, Purpose::Abandoned) => return Ok(true),
            None => self.begin_commit(leader, upload, room)?,
        }
        Ok(false)
    }

    /// Promises room for an upload. If spare trees have to give way first, the client tries again.
    fn find_room(
        &mut self,
        leader: usize,
        (id, owner): (u64, &str),
        chunks: &[Chunk],
        room: Room,
    ) -> Result<(), Refusal> {
        let now = self.clock_of(leader);
        let promise =
            |world: &mut Self| (world.shelf(leader).ledger).promise(owner, chunks, room, now);
        if promise(self).is_ok() {
            return Ok(());
        }
        self.sweep(leader);
        let Err(full) = promise(self) else {
            return Ok(());
        };
        let runner = self.members[leader].runner.as_ref();
        let runner = runner.ok_or(Refusal::Unavailable)?;
        let mut released = runner.core.jobs.spare_trees(now, owner);
        // An earlier release may still be on its way into the log.
        if runner.has_recordings() && !released.is_empty() {
            return Err(Refusal::Unavailable);
        }
        let keys = Vec::from_iter(released.iter().map(|it| Key::of_tree(owner, *it)));
        let count = (self.shelf(leader).ledger).count_to_release(&keys, chunks, full.more, room);
        released.truncate(count.ok_or(Refusal::Full)?);
        let recording = Recording {
            id: (id, self.now),
            owner: owner.to_owned(),
            task: None,
            trees: Vec::new(),
            tally: None,
            released,
            answer: None,
        };
        self.send_recording(leader, recording);
        Err(Refusal::Unavailable)
    }

    fn seats(&self) -> Vec<Seat> {
        let present = (0..self.members.len()).filter(|it| self.members[*it].present);
        let seat = |member: usize| Seat {
            member: member as u64,
            votes: self.quorum.voters.contains(&member),
            vote_changes: false,
        };
        present.map(seat).collect()
    }

    fn room(&self, work: Work) -> Room {
        let room = |member: usize| (member as u64, self.writable(member));
        let rooms = (0..self.members.len()).map(room).collect();
        Room {
            limit: self.store.limit,
            work,
            disks: room_of_majority(&self.seats(), &rooms),
        }
    }

    fn write_chunk(
        &mut self,
        leader: usize,
        (key, size): (&Key, u32),
        room: Room,
    ) -> Result<(), Refusal> {
        let now = self.clock_of(leader);
        let admitted = self.shelf(leader).ledger.admit(key, size, room, now);
        admitted.map_err(|_| Refusal::Full)?;
        for member in self.members_near(Node::Member(leader)) {
            if member != leader && self.store.rng.chance(70) {
                self.put_chunk(member, key, size);
            }
        }
        let is_written = self.put_chunk(leader, key, size);
        is_written.then_some(()).ok_or(Refusal::Full)
    }

    fn begin_commit(
        &mut self,
        leader: usize,
        upload: &mut Upload,
        room: Room,
    ) -> Result<(), Refusal> {
        let (now, keys) = (self.clock_of(leader), upload.keys());
        let sizes = upload.trees.iter().map(|it| it.encode().len() as u32);
        let ledger = &mut self.shelf(leader).ledger;
        let mut trees = Vec::new();
        for ((key, manifest), size) in keys.iter().zip(&upload.trees).zip(sizes.clone()) {
            (ledger.check(key, manifest)).map_err(|_| Refusal::Unavailable)?;
            trees.push((key.clone(), Arc::clone(manifest), size));
        }
        (ledger.admit_trees(&trees, room, now)).map_err(|_| Refusal::Full)?;
        upload.commit = Some(Commit {
            leader,
            life: self.members[leader].process.life,
            started_at: self.now,
            holders: BTreeSet::from([leader as u64]),
            is_with_runner: false,
            answer: None,
        });
        let mut manifests = keys.iter().zip(sizes);
        let are_written = manifests.all(|(key, size)| self.put_chunk(leader, key, size));
        are_written.then_some(()).ok_or(Refusal::Full)
    }

    fn advance_commit(&mut self, id: u64, upload: &mut Upload) -> Result<bool, Refusal> {
        let keys = upload.keys();
        let commit = upload.commit.as_mut().ok_or(Refusal::Unavailable)?;
        let (leader, elapsed) = (commit.leader, self.now - commit.started_at);
        match commit.answer.take() {
            Some(Ok(())) => return Ok(true),
            Some(Err(NotStored::Superseded(text))) => return Err(Refusal::Final(text)),
            Some(Err(_)) => return Err(Refusal::Unavailable),
            None => {}
        }
        let process = &self.members[leader].process;
        if !process.lives(commit.life) || elapsed > COMMIT_TIMEOUT_MS.min(HOLD_USABLE.0) {
            return Err(Refusal::Unavailable);
        }
        if commit.is_with_runner || !process.is_up() {
            return Ok(false);
        }
        if !is_majority(&self.seats(), &commit.holders) {
            let near = self.members_near(Node::Member(leader));
            let member = self.store.rng.pick(&near).copied().unwrap_or(leader);
            let mut trees = keys.iter().zip(&upload.trees);
            if !commit.holders.contains(&(member as u64))
                && trees.all(|(key, manifest)| self.hold_tree(member, key, Arc::clone(manifest)))
            {
                commit.holders.insert(member as u64);
            }
            return Ok(false);
        }
        commit.is_with_runner = true;
        let recording = Recording {
            id: (id, commit.started_at),
            owner: upload.owner.clone(),
            task: upload.purpose.task(),
            tally: upload.purpose.tally(),
            released: Vec::new(),
            trees: upload.trees.iter().map(|it| (it.id(), it.size())).collect(),
            answer: None,
        };
        let is_sent = self.send_recording(leader, recording);
        is_sent.then_some(false).ok_or(Refusal::Unavailable)
    }

    /// Passes the runner's answer to the commit that still waits for it, unless it is lost.
    pub(crate) fn recording_answered(&mut self, recording: Recording) {
        if !self.quiet && self.store.rng.chance(5) {
            return;
        }
        let (id, started_at) = recording.id;
        let upload = self.store.uploads.get_mut(&id);
        let commit = upload.and_then(|it| it.commit.as_mut());
        if let Some(commit) = commit.filter(|it| it.started_at == started_at) {
            commit.answer = recording.answer;
        }
    }

    /// Ends the leader's holds. The log may yet record a tree whose commit has failed.
    fn end_commit(&mut self, upload: &mut Upload, is_recorded: bool) {
        let commit = upload.commit.take();
        let commit = commit.filter(|it| self.members[it.leader].process.lives(it.life));
        let Some(Commit { leader, .. }) = commit else {
            return;
        };
        let until = self.clock_of(leader) + if is_recorded { DurationMs::ZERO } else { HOLD };
        let ledger = &mut self.shelf(leader).ledger;
        for key in upload.keys() {
            if is_recorded {
                ledger.settle(&key);
            }
            ledger.end_hold(&key, until);
        }
    }
}
