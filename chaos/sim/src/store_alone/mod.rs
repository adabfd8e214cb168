//! A simulator of the masters' stores alone, in which a seed takes milliseconds. The chunks have
//! real bytes, and `caprock-store-core` makes every decision and handles every file. The log, the
//! calls between masters and the clients are modelled.
//!
//! A run has two minutes of faults. Then all are healed, except that one disk may stay full, and
//! `oracle` checks that whatever fits is stored, and that the masters end with exactly that.
//!
//! `disk` is one master's files, `members` its chores and the quorum, and `uploads` the way of a
//! tree into the log. Every third seed has a `bucket`.

mod bucket;
mod disk;
mod faults;
mod members;
mod oracle;
mod uploads;

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};
use caprock_store_core::{Key, charge};

use crate::rng::Rng;
use bucket::Bucket;
use members::Member;
use uploads::{Landing, Tree, Upload};

const STEP_MS: i64 = 500;
const FAULTS_MS: i64 = 120_000;
const OWNERS: [&str; 2] = ["ann", "ben"];

/// Each deliberate fault, with a part of the violation that it must cause.
pub const MUTANTS: [(&str, &str); 14] = [
    ("ServeUnverified", "other bytes"),
    ("TrustFiles", "confirms a chunk"),
    ("TrustLedger", "has no intact copy"),
    ("RemoveLastCopy", "has no intact copy"),
    ("MinorityHolds", "on a minority"),
    ("DropHolds", "deletes"),
    ("IgnoreStoreLimit", "exceed the limit"),
    ("AdmitParts", "despite its promise"),
    ("KeepPromises", "fits, but is not stored"),
    ("KeepSpareChunks", "fits, but is not stored"),
    ("LeaderMustStore", "fits, but is not stored"),
    ("KeepAbandonedChunks", "never deletes"),
    ("VouchForListedObjects", "has no intact copy"),
    ("ReuseObjectNames", "has no intact copy"),
];

/// A violated promise.
type Verdict<T = ()> = Result<T, String>;

/// What a run has done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub recorded: u64,
    pub refused: u64,
    pub damaged: u64,
    pub replaced: u64,
    /// The files that were given up for objects, and the requests that reached a bucket late.
    pub moved: u64,
    pub delayed: u64,
}

#[derive(Debug)]
struct Sim {
    rng: Rng,
    now: Millis,
    is_quiet: bool,
    is_traced: bool,
    limit: u64,
    retention: DurationMs,
    /// What each disk can take above its floor.
    capacity: u64,
    /// The intended number of voters.
    voters: usize,
    /// All of them vote.
    members: BTreeMap<u64, Member>,
    leader: Option<u64>,
    term: u64,
    /// Each entry adds or removes the record of a tree.
    log: Vec<(Key, bool)>,
    records: BTreeMap<Key, Tree>,
    /// The chunks and manifests of the recorded trees, with their bytes.
    needed: BTreeMap<Key, Vec<u8>>,
    uploads: Vec<Upload>,
    landings: Vec<Landing>,
    /// Whether a leader has admitted something before it could read all manifests.
    was_blind: bool,
    bucket: Bucket,
    names: u64,
    counts: Counts,
}

/// Returns what this many chunks count. All are so small that they count the same.
fn units(count: usize) -> u64 {
    count as u64 * charge(1)
}

/// Runs one seed.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, is_traced: bool) -> Result<Counts, String> {
    let mut sim = Sim::new(seed, is_traced);
    let outcome = sim.run_for(FAULTS_MS).and_then(|()| sim.conclude());
    outcome.map_err(|text| format!("at {} ms: {text}", sim.now.0))?;
    Ok(sim.counts)
}

impl Sim {
    fn new(seed: u64, is_traced: bool) -> Self {
        let mut rng = Rng::new(seed, 977);
        let limit = 16 + rng.index(24);
        let capacity = if rng.chance(50) { limit * 3 / 4 } else { 1_000 };
        let mut sim = Self {
            now: Millis(0),
            is_quiet: false,
            is_traced,
            limit: units(limit),
            retention: DurationMs(if rng.chance(25) { 5_000 } else { 86_400_000 }),
            capacity: units(capacity),
            voters: [1, 3, 3, 3, 5][rng.index(5)],
            members: BTreeMap::new(),
            leader: None,
            term: 0,
            log: Vec::new(),
            records: BTreeMap::new(),
            needed: BTreeMap::new(),
            uploads: Vec::new(),
            landings: Vec::new(),
            was_blind: false,
            bucket: Bucket::default(),
            names: 0,
            counts: Counts::default(),
            rng,
        };
        if seed % 3 == 2 {
            sim.use_bucket();
        }
        (0..sim.voters).for_each(|_| sim.add_member());
        sim
    }

    fn run_for(&mut self, ms: i64) -> Verdict {
        (0..ms / STEP_MS).try_for_each(|_| self.step())
    }

    fn step(&mut self) -> Verdict {
        self.now.0 += STEP_MS;
        for member in self.members.values() {
            member.disk.now.set(self.now);
        }
        if !self.is_quiet {
            self.cause_trouble()?;
            self.act_as_users()?;
        }
        self.elect()?;
        self.land(false)?;
        self.advance_uploads()?;
        for id in self.running() {
            self.do_chores(id)?;
        }
        self.step_bucket()?;
        self.shrink_quorum()
    }

    fn note(&self, text: impl FnOnce() -> String) {
        if self.is_traced {
            println!("{:>8} {}", self.now.0, text());
        }
    }
}
