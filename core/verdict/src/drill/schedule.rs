//! Which master suffers which fault, and in what order.

use std::fmt;

use serde::Serialize;

const PAUSE_MS: u64 = 500;

/// What happens in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// The member receives the leadership. With every other fault, it loses the leadership.
    Transfer,
    /// The user's command runs.
    Break,
    Kill,
    Freeze,
    Restart,
    /// Something other than the drill has caused an election.
    Observed,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Transfer => "transfer to",
            Self::Break => "break",
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::Restart => "restart",
            Self::Observed => "failover from",
        })
    }
}

/// The plan for one round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub fault: Fault,
    pub member: u64,
    /// How long the cluster runs undisturbed before the fault.
    pub pause_ms: u64,
}

/// Takes the voters in turn, without end. Transfers return to the leader last, and other faults
/// start with it.
pub fn in_turn(fault: Fault, mut voters: Vec<u64>, leader: u64) -> impl Iterator<Item = Step> {
    let first = voters.iter().position(|it| *it == leader);
    voters.rotate_left(first.map_or(0, |at| at + usize::from(fault == Fault::Transfer)));
    voters.into_iter().cycle().map(move |member| Step {
        fault,
        member,
        pause_ms: PAUSE_MS,
    })
}

/// Mixes the faults, without end. One fault hits every voter before the next one starts, so that a
/// scheduler meets each fault whichever master it is connected to.
pub fn seeded(seed: u64, voters: Vec<u64>) -> impl Iterator<Item = Step> {
    assert!(!voters.is_empty(), "a cluster has a voter");
    let mut random = SplitMix(seed);
    let cycle = move || {
        let mut steps = Vec::new();
        for fault in random.shuffled(vec![Fault::Kill, Fault::Freeze, Fault::Restart]) {
            for member in random.shuffled(voters.clone()) {
                let pause_ms = PAUSE_MS / 2 + random.next() % (2 * PAUSE_MS);
                steps.push(Step {
                    fault,
                    member,
                    pause_ms,
                });
            }
        }
        steps
    };
    std::iter::repeat_with(cycle).flatten()
}

/// SplitMix64. Users keep seeds in their CI, so the sequence must not depend on a library.
struct SplitMix(u64);

impl SplitMix {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn shuffled<T>(&mut self, items: Vec<T>) -> Vec<T> {
        let mut keyed = Vec::from_iter(items.into_iter().map(|it| (self.next(), it)));
        keyed.sort_by_key(|it| it.0);
        keyed.into_iter().map(|it| it.1).collect()
    }
}
