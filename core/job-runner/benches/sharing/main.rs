//! Replays a recorded workload through the real job runner, leader and agents, for two tenants who
//! each have a guarantee of half the cluster: `cargo bench -p caprock-job-runner --bench sharing`.
//! A number as an argument limits the jobs, and the names of variants select them. `seed=N` changes
//! each run time by up to 1 %, which shows how much of a figure is chance.

mod bound;
mod report;

use std::error::Error;

use caprock_core_testing::ClusterRig;
use caprock_jobs::spec::{Megabytes, Span};
use caprock_jobs::{Order, Rules, Spec};
use caprock_model::lending::Lending;
use caprock_model::{DurationMs, Millis};

use report::Report;

const CPUS: usize = 960;
const GUARANTEE: f64 = (CPUS / 2) as f64;
const TASK_CPUS_MAX: f64 = 12.0;
const MEGABYTES_PER_CPU: usize = 1024;
const TENANTS: [&str; 2] = ["even", "odd"];
const GRACE: DurationMs = DurationMs::from_secs(3);
/// The clock skips to the next submission or exit once nothing has happened for this long. That can
/// only delay a start.
const QUIET: DurationMs = DurationMs(1_100);

/// The name of each variant, whether it lends and evicts, its policy, and the CPUs of an agent.
/// Many tasks have 8 CPUs, so the larger agents show how much is lost to fragmentation.
const VARIANTS: [(&str, bool, Order, usize); 4] = [
    ("guarantees only", false, Order::Fcfs, 12),
    ("lending", true, Order::Fcfs, 12),
    ("lending, fair policy", true, Order::Fair, 12),
    ("lending, agents with 96 CPUs", true, Order::Fcfs, 96),
];

/// A job of the workload.
struct Work {
    submitted: DurationMs,
    seconds: i64,
    cpus: f64,
    declared: DurationMs,
    user: i64,
}

impl Work {
    fn parse(line: &str) -> Result<Self, Box<dyn Error>> {
        let fields: Result<Vec<i64>, _> = line.split(' ').map(str::parse).collect();
        let [submitted, seconds, cpus, declared, user] = fields?[..] else {
            return Err(format!("not five numbers: {line}").into());
        };
        let (submitted, declared) = (
            DurationMs::from_secs(submitted),
            DurationMs::from_secs(declared),
        );
        Ok(Self {
            submitted,
            seconds,
            cpus: cpus as f64,
            declared,
            user,
        })
    }

    fn tenant(&self) -> usize {
        usize::from(self.user % 2 == 1)
    }

    /// Describes the job. Its name is its position in the workload.
    fn spec(&self, position: usize, preemptible: bool) -> Spec {
        Spec {
            role: Some(TENANTS[self.tenant()].to_owned()),
            user: format!("user{}", self.user),
            cpus: self.cpus,
            mem: Megabytes(self.cpus * MEGABYTES_PER_CPU as f64),
            duration: Some(Span(self.declared)),
            stop_grace: Some(Span(GRACE)),
            preemptible,
            ..Spec::new(&format!("j{position}"), &self.seconds.to_string())
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let most = std::env::args()
        .find_map(|it| it.parse().ok())
        .unwrap_or(usize::MAX);
    let lines = include_str!("../policies/gaia.txt")
        .lines()
        .filter(|it| !it.starts_with(';'));
    let mut workload = lines
        .take(most)
        .map(Work::parse)
        .collect::<Result<Vec<_>, _>>()?;
    if let Some(seed) = std::env::args().find_map(|it| it.strip_prefix("seed=")?.parse().ok()) {
        vary(&mut workload, seed);
    }
    let mut reports = Vec::new();
    let is_named = |name: &str| std::env::args().any(|it| it == name);
    let runs_all = !VARIANTS.iter().any(|it| is_named(it.0));
    let variants = VARIANTS.into_iter().filter(|it| runs_all || is_named(it.0));
    for (name, shares, order, agent_cpus) in variants {
        eprintln!("replaying {} jobs: {name}", workload.len());
        reports.push((name, replay(&workload, shares, order, agent_cpus)?));
    }
    report::print(&reports);
    Ok(())
}

/// Changes each run time by up to 1 %, with a linear congruential generator.
fn vary(workload: &mut [Work], mut state: u32) {
    for work in workload {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        work.seconds += work.seconds * (i64::from(state >> 16) % 201 - 100) / 10_000;
    }
}

fn replay(
    workload: &[Work],
    shares: bool,
    order: Order,
    agent_cpus: usize,
) -> Result<Report, Box<dyn Error>> {
    let agent = format!("cpus:{agent_cpus};mem:{}", agent_cpus * MEGABYTES_PER_CPU);
    let lending = Lending {
        lends_idle: shares,
        ..Lending::default()
    };
    let mut rig = ClusterRig::new(&vec![agent.as_str(); CPUS / agent_cpus], &lending);
    rig.leader.is_checked = false;
    rig.runner.jobs.set_rules(Rules {
        order,
        backfill: true,
    });
    for tenant in TENANTS {
        rig.guarantee(tenant, &format!("cpus:{GUARANTEE}"));
    }
    let start = rig.now();
    for (position, work) in workload.iter().enumerate() {
        advance(&mut rig, start + work.submitted);
        rig.submit(work.spec(position, shares));
        rig.changed_at = rig.now();
    }
    while rig.runner.jobs.is_busy() {
        let end = rig.now() + DurationMs::from_secs(3600);
        let before = (rig.processes.len(), rig.next_exit());
        advance(&mut rig, end);
        if before == (rig.processes.len(), None) {
            return Err("jobs are waiting on an empty cluster".into());
        }
    }
    Report::new(workload, start, &rig.processes, agent_cpus)
}

fn advance(rig: &mut ClusterRig, end: Millis) {
    while rig.now() < end {
        if rig.running().any(|process| process.is_stopped) {
            rig.run_until(end.min(rig.now() + GRACE));
        } else if rig.now() < rig.changed_at + QUIET {
            rig.run_until(end.min(rig.changed_at + QUIET));
        } else {
            rig.skip_to(rig.next_exit().map_or(end, |exit| exit.min(end)));
        }
    }
}
