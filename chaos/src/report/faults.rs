//! The faults of a run, and the stalls that they caused.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::Serialize;

use crate::clock;
use crate::history::{Op, Outcome, Phase, Record, What};

/// The minimum time without an acknowledged write that counts as a stall.
const STALL_NS: u64 = 500_000_000;
/// A stall that starts this long after a fault is not attributed to it.
const AFTER_NS: u64 = 5_000_000_000;

/// One fault, in nanoseconds of the history's clock.
#[derive(Debug, Clone, Serialize)]
pub struct Fault {
    pub kind: String,
    pub detail: String,
    pub begin: u64,
    pub end: u64,
}

/// A time without any acknowledged write or launch.
#[derive(Debug)]
pub struct Stall {
    pub begin: u64,
    pub end: u64,
    kinds: BTreeSet<String>,
}

impl Stall {
    pub fn length(&self) -> u64 {
        self.end - self.begin
    }
}

/// The totals for one type of fault.
#[derive(Debug, Default, Serialize)]
pub struct Sum {
    pub times: u64,
    /// The sum of the stalls during or just after such a fault. A stall during two faults counts
    /// for both.
    pub unavailable_seconds: f64,
    pub worst_stall_seconds: f64,
}

pub fn of(records: &[Record]) -> Vec<Fault> {
    let mut faults: BTreeMap<u64, Fault> = BTreeMap::new();
    let last = records.last().map_or(0, |r| r.at);
    for record in records {
        if let What::Fault {
            fault,
            kind,
            phase,
            detail,
        } = &record.what
        {
            match phase {
                Phase::Begin => {
                    let new = Fault {
                        kind: kind.clone(),
                        detail: detail.clone(),
                        begin: record.at,
                        end: last,
                    };
                    faults.insert(*fault, new);
                }
                Phase::End => {
                    if let Some(fault) = faults.get_mut(fault) {
                        fault.end = record.at;
                    }
                }
            }
        }
    }
    faults.into_values().collect()
}

/// Returns the stalls between the first fault and the end of the workload.
pub fn stalls(records: &[Record], faults: &[Fault]) -> Vec<Stall> {
    let mut stalls = Vec::new();
    let mut writes: HashSet<u64> = HashSet::new();
    let begin = faults.iter().map(|f| f.begin).min().unwrap_or(u64::MAX);
    let end = faults.iter().map(|f| f.end).max().unwrap_or(0) + AFTER_NS;
    let mut last = None;
    for record in records {
        match &record.what {
            What::Invoke {
                call,
                op: Op::Write { .. } | Op::Accept { .. },
            } => {
                writes.insert(*call);
            }
            What::Complete { call, outcome, .. }
                if writes.remove(call) && *outcome == Outcome::Ok =>
            {
                let before = last.replace(record.at).unwrap_or(record.at);
                if record.at - before > STALL_NS && record.at > begin && before < end {
                    stalls.push(stall(before, record.at, faults));
                }
            }
            _ => {}
        }
    }
    stalls
}

fn stall(begin: u64, end: u64, faults: &[Fault]) -> Stall {
    let near = |f: &&Fault| f.begin < end && begin < f.end + AFTER_NS;
    let kinds = faults.iter().filter(near).map(|f| f.kind.clone()).collect();
    Stall { begin, end, kinds }
}

pub fn by_kind(faults: &[Fault], stalls: &[Stall]) -> BTreeMap<String, Sum> {
    let mut sums: BTreeMap<String, Sum> = BTreeMap::new();
    for fault in faults {
        sums.entry(fault.kind.clone()).or_default().times += 1;
    }
    for stall in stalls {
        let seconds = clock::seconds(stall.length());
        let mut kinds = stall.kinds.clone();
        if kinds.is_empty() {
            kinds.insert("none".to_owned());
        }
        for kind in kinds {
            let sum = sums.entry(kind).or_default();
            sum.unavailable_seconds += seconds;
            sum.worst_stall_seconds = sum.worst_stall_seconds.max(seconds);
        }
    }
    sums
}
