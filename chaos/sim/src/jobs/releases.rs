//! Adds a service to the workload of `projects`. Each of its versions has another workspace, and
//! the store has space for only a few. Some versions fail, and are rolled back automatically.

use caprock_job_runner::Action;
use caprock_jobs::Spec;
use caprock_jobs::spec::{Service, Span};
use caprock_model::DurationMs;

use super::projects;
use super::user::{PROGRESS_DEADLINE_TICKS, Request, SERVICES, small_job};
use crate::case::{Case, Planned};
use crate::rng::Rng;
use crate::store::{OWNERS, contents};

const FIRST_SEED: u64 = projects::FIRST_SEED + 100_003;
const EVERY: u64 = 5;
/// The setting `max-store-size`.
pub const LIMIT: u64 = 2 << 20;

/// Returns the seed with this number among those that have the service.
pub fn seed(number: u64) -> u64 {
    FIRST_SEED + number * EVERY
}

/// Returns whether a seed of `projects` has the service.
pub fn includes(seed: u64) -> bool {
    (seed.checked_sub(FIRST_SEED)).is_some_and(|it| it % EVERY == 0)
}

/// Adds the requests, if the seed is one of these.
pub(super) fn plan(case: &mut Case) {
    if !includes(case.seed) {
        return;
    }
    let rng = &mut Rng::new(case.seed, 134);
    let name = || SERVICES[0].to_owned();
    let mut requests = Vec::new();
    for number in 0..contents::RELEASES {
        let at = case.trouble * number as i64 / contents::RELEASES as i64;
        requests.push((at, Request::Submit(vec![version(case, rng, number)])));
        let later = at + rng.between(1, case.trouble / contents::RELEASES as i64);
        match rng.below(10) {
            0 => requests.push((later, Request::Clean(name()))),
            1 => {
                let rollback = Action::Rollback(Some(1 + rng.index(number + 1) as u32));
                requests.push((later, Request::Act(name(), rollback)));
            }
            _ => {}
        }
    }
    requests.push((case.trouble, Request::Cancel(name())));
    for (at, what) in requests {
        let number = case.job_requests.len();
        case.job_requests.push(Planned { number, at, what });
    }
    case.job_requests.sort_by_key(|it| it.at);
}

fn version(case: &Case, rng: &mut Rng, number: usize) -> Spec {
    let ticks = |count: i64| Some(Span(DurationMs(count * case.pace.tick())));
    let fails = number > 0 && rng.chance(25);
    let command = if fails { "fail" } else { "serve 0" };
    Spec {
        user: OWNERS[0].to_owned(),
        workspace: Some(contents::release(number).id().to_string()),
        service: Some(Service {
            min_healthy_time: ticks(rng.between(1, 10)),
            progress_deadline: ticks(PROGRESS_DEADLINE_TICKS),
            stop_delay: ticks(0),
            ..Service::default()
        }),
        ..small_job(case, SERVICES[0], command)
    }
}
