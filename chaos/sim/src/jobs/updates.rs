//! A workload of one service whose update never becomes ready, or promotes itself. It lasts through
//! the drains and the faults of the whole run.

use caprock_jobs::Spec;
use caprock_jobs::spec::{Health, Service, Span};
use caprock_model::DurationMs;

use super::user::{Request, SERVICES, small_job};
use crate::case::{Case, Planned};
use crate::rng::Rng;

/// The share of the seeds with services that have this workload instead.
const PERCENT: u64 = 20;
/// The command of a version that runs, but never passes its health check.
pub const UNREADY: &str = "hang";

/// Generates the requests of a seed, if it has this workload.
pub(super) fn plan(case: &Case, rng: &mut Rng) -> Option<Vec<Planned<Request>>> {
    if !rng.chance(PERCENT) {
        return None;
    }
    let count = 1 + rng.below(3) as u32;
    let is_stuck = rng.chance(70);
    let canaries = u32::from(!is_stuck || rng.chance(40));
    let service = Service {
        canaries,
        auto_promote: canaries > 0,
        parallel: 1 + u32::from(rng.chance(25)),
        min_healthy_time: Some(Span(DurationMs(rng.between(1, 20) * case.pace.tick()))),
        // A rollback would hide what happens during the update.
        progress_deadline: Some(Span::secs(24 * 3600)),
        stop_delay: Some(Span(DurationMs::ZERO)),
        ..Service::default()
    };
    let version = |command: &str, count: u32| {
        // Simulated agents run no checks, so a version that has one never becomes ready.
        let health = (command == UNREADY).then(|| Health {
            command: Some("false".to_owned()),
            ..Health::default()
        });
        Spec {
            count,
            service: Some(Service {
                health,
                ..service.clone()
            }),
            ..small_job(case, SERVICES[0], command)
        }
    };
    let command = if is_stuck { UNREADY } else { "serve 1" };
    let updated_at = rng.between(case.trouble / 5, case.trouble / 2);
    let mut specs = vec![
        (0, version("serve 0", count)),
        (updated_at, version(command, count)),
    ];
    if rng.chance(40) {
        specs.push((
            rng.between(updated_at, case.trouble),
            version(command, count + 1),
        ));
    }
    let requests = specs.into_iter().enumerate().map(|(number, (at, spec))| {
        let what = Request::Submit(vec![spec]);
        Planned { number, at, what }
    });
    Some(requests.collect())
}
