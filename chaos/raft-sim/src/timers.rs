//! The timers of the members. A member gets new ones each time it starts, as if an operator had
//! changed its flags.

use caprock_raft_store::{MemberId, Options};

use crate::rng::Rng;

/// The values of `--election-timeout-max` that members with different timers choose from.
const LEASES_MS: [u64; 4] = [200, 300, 600, 1_000];

/// A lease within which members with default timers can restart and elect a leader.
const LONG_LEASE_MS: u64 = 1_500;

/// The combinations of timers in one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Timers {
    /// All members use the adaptive default
    Adaptive,
    /// Members use the adaptive default or different fixed timers
    Different,
    /// Members use long fixed timers or the adaptive default, as while an operator lowers them
    Lowered,
}

/// The timers of one process.
#[derive(Clone, Copy, Debug)]
pub enum MemberTimers {
    /// No timer flag is set.
    Adaptive,
    /// `--election-timeout-max` has this value.
    Fixed(u64),
}

impl Timers {
    /// Chooses one of the combinations.
    pub(crate) fn choose(rng: &mut Rng) -> Self {
        match rng.between(1, 10) {
            1..=4 => Self::Adaptive,
            7 => Self::Lowered,
            _ => Self::Different,
        }
    }

    /// Returns the timers of one incarnation of a member.
    pub(crate) fn of(self, seed: u64, id: MemberId, life: u64) -> MemberTimers {
        let mut rng = Rng::new(seed).fork(2_000 + id).fork(life);
        let (_, usual_ms) = Options::default().election_timeout_ms;
        let any_ms = rng.pick(&LEASES_MS).unwrap_or(usual_ms);
        match (self, rng.between(1, 5)) {
            (Self::Adaptive, _) | (Self::Different, 1..=2) => MemberTimers::Adaptive,
            // Each restart changes the timers, except on the members that are already done.
            (Self::Lowered, _) if id > 2 || life.is_multiple_of(2) => MemberTimers::Adaptive,
            (Self::Lowered, _) => MemberTimers::Fixed(LONG_LEASE_MS),
            (Self::Different, _) => MemberTimers::Fixed(any_ms),
        }
    }
}

impl MemberTimers {
    /// Returns the lease by which the store measures its waits.
    pub(crate) fn lease_ms(self) -> u64 {
        match self {
            Self::Adaptive => Options::default().election_timeout_ms.1,
            Self::Fixed(ms) => ms,
        }
    }

    /// Sets these timers in a member's options.
    pub(crate) fn apply(self, options: &mut Options) {
        match self {
            Self::Adaptive => options.adaptive_timeout = true,
            Self::Fixed(ms) => options.election_timeout_ms.1 = ms,
        }
    }
}
