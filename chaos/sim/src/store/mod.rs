//! The masters' stores of workspaces and results. Every decision is made by the real rules of
//! `caprock-store-core`, in the order in which `caprock-master-store` applies them. Files and the
//! calls between masters are modelled.
//!
//! `shelf` is one master's files and chores, `upload` the way of a tree into the log, `clients` the
//! users and agents, and `replacement` the operator who replaces masters.

mod clients;
pub mod contents;
mod replacement;
mod shelf;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::tree::{Digest, Manifest};
use caprock_model::{ContainerId, DurationMs};

use crate::event::Event;
use crate::jobs::releases;
use crate::node::Node;
use crate::rng::Rng;
use crate::world::World;
use clients::Download;
use replacement::Replacements;
use shelf::Shelf;
pub use upload::Recording;
use upload::Upload;

/// The users who own trees.
pub const OWNERS: [&str; 2] = ["ann", "ben"];
/// The time between two steps of each upload, download and chore, in milliseconds.
const STEP_MS: i64 = 50;
/// A limit that no workload reaches.
const AMPLE_BYTES: u64 = 1 << 30;

/// The stores of all masters, and the transfers in progress.
#[derive(Debug)]
pub struct Store {
    rng: Rng,
    /// The setting `max-store-size`.
    pub limit: u64,
    /// The setting `store-retention`.
    pub retention: DurationMs,
    /// Whether the masters' clocks are hours apart, so that a retention may not end in a run.
    pub has_skewed_clocks: bool,
    shelves: BTreeMap<usize, Shelf>,
    /// The contents of every manifest that a client has sent.
    pub manifests: BTreeMap<Digest, Arc<Manifest>>,
    uploads: BTreeMap<u64, Upload>,
    downloads: Vec<Download>,
    /// The requests whose workspaces the user has uploaded, or has given up on.
    uploaded: BTreeSet<usize>,
    /// The owner of the trees of each task.
    owners: BTreeMap<String, String>,
    replacements: Replacements,
}

impl Store {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 131);
        let limits = [1 << 20, 3 << 20, AMPLE_BYTES, AMPLE_BYTES];
        let limit = limits[rng.index(limits.len())];
        Self {
            limit: if releases::includes(seed) {
                releases::LIMIT
            } else {
                limit
            },
            retention: DurationMs(rng.between(1_000, 40_000)),
            has_skewed_clocks: rng.chance(25),
            rng,
            shelves: BTreeMap::new(),
            manifests: BTreeMap::new(),
            uploads: BTreeMap::new(),
            downloads: Vec::new(),
            uploaded: BTreeSet::new(),
            owners: BTreeMap::new(),
            replacements: Replacements::default(),
        }
    }

    /// Returns whether any client is sending a tree.
    pub fn has_uploads(&self) -> bool {
        !self.uploads.is_empty()
    }
}

impl World {
    pub(crate) fn start_stores(&mut self) {
        if self.case.has_store() {
            (0..self.members.len()).for_each(|member| self.set_clock(member));
            self.after(STEP_MS, Event::StoresAct);
        }
    }

    /// Brings the clock of a new member within a second of the world's, in most seeds.
    fn set_clock(&mut self, member: usize) {
        if !self.store.has_skewed_clocks {
            self.members[member].process.clock.offset %= 1_000;
        }
    }

    pub(crate) fn stores_act(&mut self) {
        self.after(STEP_MS, Event::StoresAct);
        self.advance_transfers();
        self.advance_replacement();
        self.judge_stores();
    }

    /// Speeds up the transfers of a short task, which would otherwise be too long for a list.
    fn hurry_if_brief(&mut self, agent: usize, container: &ContainerId) {
        if (self.agents[agent].containers.get(container)).is_some_and(|it| it.is_brief()) {
            (1..=8).for_each(|ms| self.after(ms, Event::StoresHurry));
        }
    }

    pub(crate) fn advance_transfers(&mut self) {
        for member in 0..self.members.len() {
            if self.members[member].process.is_up() {
                self.do_chores(member);
            }
        }
        self.advance_uploads();
        self.advance_downloads();
    }

    /// Raises the limit, and frees the disks.
    pub(crate) fn make_room_in_stores(&mut self) {
        self.store.limit = AMPLE_BYTES;
        for shelf in self.store.shelves.values_mut() {
            shelf.full_until = 0;
        }
    }

    /// Returns the members that a node can call, including itself.
    fn members_near(&self, node: Node) -> Vec<usize> {
        let answers = |member: &usize| {
            let other = Node::Member(*member);
            self.members[*member].process.is_up()
                && (node == other || self.network.talk(node, other))
        };
        (0..self.members.len()).filter(answers).collect()
    }

    /// Returns a member that believes that it leads, and that a client reaches through any master.
    fn leader_near(&mut self, client: Node) -> Option<usize> {
        let near = self.members_near(client);
        let first = *self.store.rng.pick(&near)?;
        let mut leaders = self.members_near(Node::Member(first));
        leaders.retain(|it| self.members[*it].runner.is_some());
        self.store.rng.pick(&leaders).copied()
    }
}
