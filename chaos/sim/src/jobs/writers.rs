//! A workload of single writers without `lost_after`: a service with `stop_first`, and batch jobs
//! with `overlap: false`. They are updated, scaled and cancelled while their agents are silent for
//! longer than any timeout.

use caprock_jobs::Spec;
use caprock_jobs::spec::{Service, Span};
use caprock_model::DurationMs;

use super::user::{PROGRESS_DEADLINE_TICKS, Request, SERVICES, small_job};
use crate::case::{Case, Planned};
use crate::fault::{self, Fault};
use crate::operator;
use crate::pace::Pace;
use crate::rng::Rng;

const MIGRATION: &str = "migrate";

/// Returns whether a seed has this scenario. They start after the fixed seeds of the others.
pub fn is_chosen(seed: u64) -> bool {
    seed >= 5_000 && seed % 20 == 13
}

impl Case {
    /// Returns a case with this workload. Only production timeouts let a silence outlast the
    /// defaults of `lost_after`; the short ones make the races more frequent.
    pub fn of_single_writers(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 207);
        let pace = if rng.chance(60) {
            Pace::Real
        } else {
            Pace::Dense
        };
        let tick = pace.tick();
        let mut case = Self {
            pace,
            agents: 3,
            trouble: 120 * tick,
            ..Self::calm(seed)
        };
        case.faults = fault::plan(&case, &mut rng);
        if rng.chance(30) {
            case.operations = operator::plan(&case, &mut rng);
        }
        for agent in 0..case.agents {
            let (at, back) = (rng.between(10, 80) * tick, rng.between(5, 40) * tick);
            case.add_fault(at, Fault::CrashAgent { agent, back });
        }
        // The oracles find a job by its name, so all migrations of a seed have the same shape.
        let gang = rng.chance(30);
        let mut requests = vec![(0, ledger(&case, 1, 0)), (0, migration(&case, gang))];
        let mut at = 0;
        for _ in 0..6 {
            at += rng.between(0, 20 * tick);
            let version = rng.below(3);
            let count = 1 + rng.below(2) as u32;
            let (first, second) = match rng.below(4) {
                0 => (
                    Some(Request::Cancel(MIGRATION.to_owned())),
                    migration(&case, gang),
                ),
                1 => (
                    Some(Request::Cancel(SERVICES[0].to_owned())),
                    ledger(&case, count, version),
                ),
                2 => (
                    Some(ledger(&case, 0, version)),
                    ledger(&case, count, version),
                ),
                _ => (None, ledger(&case, count, version)),
            };
            requests.extend(first.map(|what| (at, what)));
            at += rng.between(0, 5 * tick);
            requests.push((at, second));
        }
        let planned = |(number, (at, what))| Planned { number, at, what };
        let requests = requests.into_iter().filter(|(at, _)| *at < case.trouble);
        case.job_requests = requests.enumerate().map(planned).collect();
        case
    }
}

fn ledger(case: &Case, count: u32, version: u64) -> Request {
    let ticks = |count: i64| Some(Span(DurationMs(count * case.pace.tick())));
    Request::Submit(vec![Spec {
        count,
        lost_after: None,
        service: Some(Service {
            stop_first: true,
            min_healthy_time: ticks(1),
            progress_deadline: ticks(PROGRESS_DEADLINE_TICKS),
            ..Service::default()
        }),
        ..small_job(case, SERVICES[0], &format!("serve {version}"))
    }])
}

fn migration(case: &Case, gang: bool) -> Request {
    Request::Submit(vec![Spec {
        overlap: Some(false),
        lost_after: None,
        gang,
        count: 1 + u32::from(gang),
        ..small_job(case, MIGRATION, "serve")
    }])
}
