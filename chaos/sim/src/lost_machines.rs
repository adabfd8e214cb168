//! Clusters whose masters share their machines with agents. Such a machine dies while it leads,
//! just before a user submits work, so the new leader still believes that its agent is in sync.

use crate::case::Case;
use crate::fault::Fault;
use crate::rng::Rng;

/// The seeds with this scenario start after the fixed seeds of the others.
const FIRST_SEED: u64 = 5_004;
/// It is prime, so that the scenario meets all those that are chosen by a remainder of the seed.
const EVERY: u64 = 13;

/// Returns the seed with this number among those that have the scenario.
pub fn seed(number: u64) -> u64 {
    FIRST_SEED + number * EVERY
}

fn is_chosen(seed: u64) -> bool {
    seed.checked_sub(FIRST_SEED)
        .is_some_and(|offset| offset.is_multiple_of(EVERY))
}

/// Adds the loss of the leader's machine to the faults of these seeds.
pub(crate) fn plan(case: &mut Case, rng: &mut Rng) {
    if !is_chosen(case.seed) {
        return;
    }
    let tick = case.pace.tick();
    let requests: Vec<i64> = case.job_requests.iter().map(|it| it.at).collect();
    for _ in 0..=rng.below(4) {
        let any_time = rng.between(tick, case.trouble - 1);
        let request = rng.pick(&requests).copied().unwrap_or(any_time);
        let at = request - rng.between(0, 2 * case.pace.election());
        let back = rng.between(tick, 20 * tick);
        case.add_fault(
            at.clamp(tick, case.trouble - 1),
            Fault::PowerOffLeader { back },
        );
    }
}
