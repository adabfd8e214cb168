//! A workload of gangs that need all of a quota of GPUs, beside frameworks that keep their offers.
//!
//! No framework uses GPUs or the role of the gangs, so a gang fits whenever enough agents are
//! usable.

use caprock_jobs::Spec;
use caprock_model::Resources;
use caprock_proto::mesos::v1::Resource;
use caprock_proto::mesos::v1::framework_info::{Capability, capability};

use super::Request;
use super::user::small_job;
use crate::case::{Case, Planned};
use crate::operator::Operation;
use crate::rng::Rng;
use crate::world::World;

/// The share of the seeds without other jobs or loans that have this workload.
const PERCENT: u64 = 50;
/// The role that has the quota.
pub const GPU_ROLE: &str = "g";
const GPUS_PER_AGENT: u64 = 2;

pub fn plan_gangs(case: &mut Case, rng: &mut Rng) {
    case.has_gpus = case.job_requests.is_empty() && !case.lends && rng.chance(PERCENT);
    if !case.has_gpus {
        return;
    }
    let all = GPUS_PER_AGENT * case.agents as u64;
    let size = 2 + rng.below(all - 1);
    let (limit, guarantee) = match rng.below(3) {
        0 => (Some(size), 0),
        1 => (None, all),
        _ => (Some(size), size),
    };
    // There may be no leader at the first attempt.
    let tick = case.pace.tick();
    for at in [3 * tick, rng.between(4 * tick, case.trouble / 4)] {
        case.add_operation(at, Operation::SetGpuQuota { limit, guarantee });
    }
    let mut at = 4 * tick;
    for number in 0..2 + rng.index(4) {
        at += rng.between(0, case.trouble / 6);
        let what = Request::Submit(vec![job(case, rng, number, size)]);
        case.job_requests.push(Planned { number, at, what });
    }
}

/// Generates a job whose tasks need at most `size` GPUs together.
fn job(case: &Case, rng: &mut Rng, number: usize, size: u64) -> Spec {
    let command = if rng.chance(15) { "fail" } else { "succeed" };
    let mut spec = small_job(case, &format!("ranks{number}"), command);
    let subrole = ["", "/x", "/y"][rng.index(3)];
    spec.role = Some(format!("{GPU_ROLE}{subrole}"));
    (spec.gpus, spec.gang) = (1, number == 0 || rng.chance(70));
    spec.count = match rng.chance(60) {
        true => size as u32,
        false => 2 + rng.below(size - 1) as u32,
    };
    spec.spread = rng.chance(50).then(|| "hostname".to_owned());
    spec.retries = rng.below(2) as u32;
    spec.preemptible = rng.chance(50);
    spec.priority = i32::from(rng.chance(30));
    // A further draw would change the rest of the scenario for every recorded seed.
    spec.ends_with_rank_0 = spec.gang && number % 2 == 1;
    if spec.ends_with_rank_0 && command == "succeed" {
        "lead".clone_into(&mut spec.command);
    }
    spec
}

impl Case {
    /// Returns a scenario in which urgent jobs evict gangs at about the time when they finish. Some
    /// gangs then succeed before their signal arrives, which hardly any seed's own scenario shows.
    pub fn of_late_evictions(seed: u64) -> Self {
        let mut case = Self::calm(seed);
        case.has_gpus = true;
        let tick = case.pace.tick();
        for round in 0..20 {
            let mut gang = small_job(&case, &format!("ranks{round}"), "succeed");
            (gang.count, gang.gpus) = (GPUS_PER_AGENT as u32, 1);
            (gang.gang, gang.preemptible) = (true, true);
            let mut urgent = small_job(&case, &format!("urgent{round}"), "succeed");
            (urgent.gpus, urgent.priority) = (gang.count, 1);
            // A task runs for at most 30 ticks, so each round ends before the next one.
            for (spec, ticks) in [(gang, 25), (urgent, 75)] {
                case.job_requests.push(Planned {
                    number: case.job_requests.len(),
                    at: case.trouble,
                    what: Request::Submit(vec![spec]),
                });
                case.trouble += ticks * tick;
            }
        }
        case
    }

    /// Returns the GPUs of each machine.
    pub(crate) fn gpus(&self) -> Vec<Resource> {
        let text = format!("gpus:{}", GPUS_PER_AGENT * u64::from(self.has_gpus));
        Resources::parse(&text, "*")
            .expect("a valid list")
            .to_protos()
    }
}

impl World {
    /// Gives the agents GPUs, and lets the frameworks be offered such agents.
    pub(crate) fn with_gpus(mut self) -> Self {
        if !self.case.has_gpus {
            return self;
        }
        for host in &mut self.agents {
            host.config.info.resources.extend(self.case.gpus());
        }
        for framework in &mut self.frameworks {
            let r#type = Some(capability::Type::GpuResources as i32);
            framework.info.capabilities.push(Capability { r#type });
        }
        self
    }
}
