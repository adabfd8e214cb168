//! Adds a pipeline of two schedules to the workload of `projects`. Both are due at the same times,
//! and the user also starts runs by hand.

use caprock_job_runner::Action;

use super::projects;
use super::user::{Request, small_job};
use crate::case::{Case, Planned};
use crate::rng::Rng;
use crate::store::OWNERS;

pub const PRODUCER: &str = "prepare";
pub const READER: &str = "train";
const FIRST_SEED: u64 = projects::FIRST_SEED + 100_002;
const EVERY: u64 = 5;

/// Returns the seed with this number among those that have the pipeline.
pub fn seed(number: u64) -> u64 {
    FIRST_SEED + number * EVERY
}

/// Adds the requests, if the seed is one of these.
pub(super) fn plan(case: &mut Case) {
    let offset = case.seed.checked_sub(FIRST_SEED);
    if offset.is_none_or(|it| it % EVERY != 0) {
        return;
    }
    let rng = &mut Rng::new(case.seed, 137);
    let cron = format!("*/{} * * * * *", rng.pick(&[5, 10, 20]).unwrap_or(&10));
    let [mut reader, mut producer] = [READER, PRODUCER].map(|name| {
        let mut spec = small_job(case, name, "succeed");
        OWNERS[0].clone_into(&mut spec.user);
        spec.schedule = Some(cron.clone());
        spec.retries = rng.below(3) as u32;
        spec
    });
    (producer.count, producer.results) = (1 + rng.below(2) as u32, vec!["out".to_owned()]);
    reader.inputs.push(PRODUCER.to_owned());
    // The reader has the lower ID, so the order of the IDs would start it first.
    let mut requests = vec![(0, Request::Submit(vec![reader, producer]))];
    for _ in 0..rng.index(6) {
        let name = if rng.chance(60) { READER } else { PRODUCER };
        let run = Request::Act(name.to_owned(), Action::Run);
        requests.push((rng.between(1, case.trouble), run));
    }
    // The retention then passes without a newer run.
    if rng.chance(40) {
        let pause = Request::Act(PRODUCER.to_owned(), Action::Pause);
        requests.push((rng.between(1, case.trouble / 2), pause));
    }
    requests
        .extend([READER, PRODUCER].map(|name| (case.trouble, Request::Cancel(name.to_owned()))));
    for (at, what) in requests {
        let number = case.job_requests.len();
        case.job_requests.push(Planned { number, at, what });
    }
    case.job_requests.sort_by_key(|it| it.at);
}
