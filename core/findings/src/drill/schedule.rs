//! Which master suffers which fault, and in what order.

use std::fmt;

use serde::Serialize;

const PAUSE_MS: u64 = 500;

/// What happens in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// The member receives the leadership.
    Transfer,
    /// The user's command breaks the leader.
    Break,
    /// The user's command breaks a follower.
    #[serde(rename = "break_follower")]
    BreakFollower,
    Kill,
    Freeze,
    Restart,
    /// Something other than the drill has caused an election.
    Observed,
}

impl Fault {
    /// Returns whether the member must lead when its round begins.
    pub fn hits_the_leader(self) -> bool {
        !matches!(self, Self::Transfer | Self::BreakFollower)
    }

    /// Returns whether it may stop more than the master, such as its whole machine.
    pub fn may_stop_agents(self) -> bool {
        matches!(self, Self::Break | Self::BreakFollower | Self::Observed)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Transfer => "transfer to",
            Self::Break => "break",
            Self::BreakFollower => "break follower",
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

/// The rounds of a drill.
#[derive(Debug, Clone)]
pub enum Schedule {
    /// One fault for the voters in this order, and then for any new ones.
    InTurn { fault: Fault, order: Vec<u64> },
    /// The faults of [`seeded`], of which the first hits the member `first`.
    Seeded {
        seed: u64,
        voters: Vec<u64>,
        first: u64,
    },
}

impl Schedule {
    /// Takes the voters in turn. Transfers return to the leader last, and other faults start with
    /// it.
    pub fn in_turn(fault: Fault, mut order: Vec<u64>, leader: u64) -> Self {
        let first = order.iter().position(|it| *it == leader);
        order.rotate_left(first.map_or(0, |at| at + usize::from(fault == Fault::Transfer)));
        Self::InTurn { fault, order }
    }

    /// Returns the round after those of the members in `past`. It takes the current voters, because
    /// a spare may have replaced one during a fault.
    pub fn next(&self, past: &[u64], voters: &[u64], leader: u64) -> Option<Step> {
        match self {
            Self::InTurn { fault, order } => {
                let all = order.iter().chain(voters).filter(|it| voters.contains(it));
                let suitable = all.filter(|it| *fault != Fault::BreakFollower || **it != leader);
                let turns = |member: &&u64| past.iter().filter(|it| it == member).count();
                Some(Step {
                    fault: *fault,
                    member: *suitable.min_by_key(turns)?,
                    pause_ms: PAUSE_MS,
                })
            }
            Self::Seeded {
                seed,
                voters,
                first,
            } => {
                let mut steps = Vec::from_iter(seeded(*seed, voters.clone()).take(past.len() + 1));
                let (seeds_first, mut step) = (steps[0].member, steps.pop()?);
                // Two members exchange their places in the first fault, so it still hits all.
                if past.is_empty() {
                    step.member = *first;
                } else if past.len() < voters.len() && step.member == *first {
                    step.member = seeds_first;
                }
                Some(step)
            }
        }
    }
}

/// Returns the master that a scheduler is connected to, from the number of streams that each master
/// has, without the drill's own. The leader also counts those that followers forward.
pub fn master_of_scheduler(streams: &[(u64, usize)], leader: u64) -> u64 {
    let forwards = streams.iter().find(|it| it.0 != leader && it.1 > 0);
    forwards.map_or(leader, |it| it.0)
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
