//! A workload for the plan of the queue: the jobs of [`contention`](super::contention) with time
//! limits and constraints, some of which their user holds, releases or gives another limit.

use caprock_job_runner::Action;
use caprock_jobs::api::Amendment;
use caprock_jobs::spec::Span;
use caprock_jobs::{Order, Spec};
use caprock_model::DurationMs;

use super::Request;
use crate::case::{Case, Planned};
use crate::rng::Rng;

/// The share of all seeds that have this workload instead of any other jobs.
const PERCENT: u64 = 8;

pub fn plan_time_limits(case: &mut Case, rng: &mut Rng) {
    if !rng.chance(PERCENT) {
        return;
    }
    let mut requests = Vec::new();
    for Planned { at, mut what, .. } in super::contention::requests(case, rng) {
        let mut actions = Vec::new();
        match &mut what {
            // The promise about the fair policy's strict order knows no limits or constraints.
            Request::SetPolicy(rules) => rules.backfill |= rules.order == Order::Fair,
            Request::Submit(specs) => {
                restrict(case, rng, &mut specs[0]);
                let act = |(after, it)| (at + after, Request::Act(specs[0].name.clone(), it));
                actions.extend(changes(case, rng).into_iter().map(act));
            }
            _ => {}
        }
        requests.push((at, what));
        requests.extend(actions);
    }
    requests.sort_by_key(|(at, _)| *at);
    let planned = |(number, (at, what))| Planned { number, at, what };
    case.job_requests = requests.into_iter().enumerate().map(planned).collect();
}

/// Returns a time limit. Tasks that end by themselves take up to 30 ticks.
fn limit(case: &Case, rng: &mut Rng) -> Option<Span> {
    Some(Span(DurationMs(rng.between(10, 60) * case.pace.tick())))
}

fn restrict(case: &Case, rng: &mut Rng, spec: &mut Spec) {
    spec.time_limit = limit(case, rng).filter(|_| rng.chance(75));
    if spec.count as usize >= 4 * case.agents {
        return;
    }
    if spec.time_limit.is_some() && rng.chance(25) {
        "serve".clone_into(&mut spec.command);
    }
    if rng.chance(40) {
        let operator = if rng.chance(70) { "==" } else { "!=" };
        let host = rng.index(case.agents);
        spec.constraints
            .push(format!("hostname {operator} host{host}"));
    }
}

/// Returns the actions on a job, each with its delay after the submission.
fn changes(case: &Case, rng: &mut Rng) -> Vec<(i64, Action)> {
    let mut changes = Vec::new();
    if rng.chance(40) {
        let held = rng.between(0, 10 * case.pace.tick());
        let released = held + rng.between(0, case.trouble / 4);
        changes.extend([(held, Action::Hold), (released, Action::Release)]);
    }
    if rng.chance(25) {
        let amendment = Amendment {
            time_limit: limit(case, rng),
            ..Amendment::default()
        };
        changes.push((rng.between(0, case.trouble / 4), Action::Update(amendment)));
    }
    changes
}
