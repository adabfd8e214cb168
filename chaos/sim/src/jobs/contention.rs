//! A workload in which the batch jobs of several users do not fit into the cluster together.
//!
//! They compete for ports, which no other framework uses or reserves. Every agent has at least ten,
//! so the jobs can finish as long as any agent is usable.

use caprock_jobs::{Order, Rules, Spec};

use super::Request;
use super::user::small_job;
use crate::case::{Case, Planned};
use crate::rng::Rng;

/// The share of the seeds without other jobs that have this workload.
const PERCENT: u64 = 40;
/// No agent has this many ports.
pub const TOO_MANY_PORTS: u32 = 100;
const USERS: [&str; 3] = ["ann", "bob", "eve"];

pub(super) fn plan(case: &Case, rng: &mut Rng) -> Vec<Planned<Request>> {
    if !rng.chance(PERCENT) {
        return Vec::new();
    }
    requests(case, rng)
}

pub(super) fn requests(case: &Case, rng: &mut Rng) -> Vec<Planned<Request>> {
    let rules = Rules {
        order: *rng
            .pick(&[Order::Fair, Order::Fair, Order::Fcfs])
            .unwrap_or(&Order::Fair),
        backfill: rng.chance(25),
    };
    let mut requests = vec![Planned {
        number: 0,
        at: 0,
        what: Request::SetPolicy(rules),
    }];
    let mut at = 0;
    for number in 1..4 + rng.index(4) {
        at += rng.between(0, case.trouble / 7);
        let what = match number > 2 && rng.chance(10) {
            true => Request::Cancel(format!("rival{}", 1 + rng.index(number - 1))),
            false => Request::Submit(vec![job(case, rng, number)]),
        };
        requests.push(Planned { number, at, what });
    }
    requests
}

fn job(case: &Case, rng: &mut Rng, number: usize) -> Spec {
    let command = if rng.chance(10) { "fail" } else { "succeed" };
    let mut spec = small_job(case, &format!("rival{number}"), command);
    USERS[rng.index(USERS.len())].clone_into(&mut spec.user);
    spec.retries = rng.below(2) as u32;
    (spec.count, spec.ports) = match number {
        1 => (4 * case.agents as u32, 10),
        _ => (1 + rng.below(4) as u32, 5 + 5 * rng.below(2) as u32),
    };
    if number > 1 && rng.chance(50) {
        // The spread divides a gang between agents, so that its launch takes several entries.
        (spec.gang, spec.spread) = (true, Some("hostname".to_owned()));
        spec.count = 2 + rng.below(2) as u32;
        spec.ports = 10 / spec.count;
    }
    spec.preemptible = rng.chance(60);
    if number > 1 && rng.chance(40) {
        spec.priority = 1 + rng.below(2) as i32;
        if rng.chance(15) {
            spec.ports = TOO_MANY_PORTS;
        }
    }
    spec
}
