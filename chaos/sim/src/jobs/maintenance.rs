//! A workload of single writers with a long grace period, through maintenance and an update.

use caprock_jobs::Spec;
use caprock_jobs::spec::{Service, Span};

use super::user::{Request, SERVICES, small_job};
use crate::case::{Case, Planned};
use crate::fault;
use crate::operator::Operation;
use crate::rng::Rng;

impl Case {
    /// Returns a case with this workload. Three of four seeds also have faults.
    pub fn of_maintenance(seed: u64) -> Self {
        let mut case = Self {
            agents: 3,
            trouble: 15_000,
            ..Self::calm(seed)
        };
        let mut rng = Rng::new(seed, 168);
        if !seed.is_multiple_of(4) {
            case.faults = fault::plan(&case, &mut rng);
        }
        for (number, at) in [0, rng.between(3_000, 12_000)].into_iter().enumerate() {
            let spec = Spec {
                count: 6,
                stop_grace: Some(Span::secs(2)),
                service: Some(Service {
                    stop_first: true,
                    min_healthy_time: Some(Span::secs(0)),
                    ..Service::default()
                }),
                ..small_job(&case, SERVICES[0], &format!("serve {number}"))
            };
            let what = Request::Submit(vec![spec]);
            case.job_requests.push(Planned { number, at, what });
        }
        let (agent, at) = (rng.index(3), rng.between(4_000, 10_000));
        case.add_operation(at - 1_000, Operation::Schedule { agent, after_s: 1 });
        case.add_operation(at, Operation::StartMaintenance { agent });
        let end = at + rng.between(500, 5_000);
        case.add_operation(end, Operation::StopMaintenance { agent });
        case
    }
}
