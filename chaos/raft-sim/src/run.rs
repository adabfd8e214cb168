//! One run: builds the world of a seed, steps it to the end, and checks the oracles.

use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Result, anyhow, bail};
use caprock_raft_store::simulation;
use turmoil::Sim;

use crate::call::{OPERATOR_HOST, client_host, host};
use crate::disks::Disks;
use crate::event::{Event, What};
use crate::nemesis::Nemesis;
use crate::oracles::{End, Oracles};
use crate::plan::{CLIENTS, Choices, Plan, Scenario};
use crate::world::World;
use crate::{ailments, client, large_entries, member, operator, recovery};

/// The interval between checks whether the cluster is idle. A check may read all logs.
const IDLE_CHECK_MS: u64 = 50;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The first violation, with its oracle and details.
    pub failure: Option<String>,
    /// FNV-1a over the lines of the trace.
    pub trace_hash: u64,
    /// The number of completed operations.
    pub answered: u64,
    /// Terms that had a leader.
    pub terms: u64,
    /// Crashes of members.
    pub crashes: u64,
    /// Snapshots that were restored.
    pub restored: u64,
    /// The virtual time at which the cluster became idle.
    pub rest_at_ms: u64,
}

impl Report {
    /// Adds a line to the hash of the trace.
    pub(crate) fn trace(&mut self, line: &str) {
        for byte in line.as_bytes() {
            let mixed = self.trace_hash ^ u64::from(*byte);
            self.trace_hash = mixed.wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
}

/// Runs a seed, with its disks under `disks` if given, and passes each trace line to `sink`. Each
/// run needs its own process; see the crate's documentation.
pub fn run(
    seed: u64,
    choices: Choices,
    disks: Option<&Path>,
    sink: &mut dyn FnMut(&str),
) -> anyhow::Result<Report> {
    simulation::enter(seed);
    let plan = Plan::of(seed, choices);
    let world = World::new(plan.clone());
    let mut sim = build(&plan);
    if plan.scenario == Scenario::Recovery {
        return recovery::run(&mut sim, &world, disks, sink);
    }
    let mut nemesis = Nemesis::new(world.clone(), Disks::new(world.clone(), disks)?);
    for id in 1..=plan.members {
        nemesis.start(&mut sim, id)?;
    }
    for id in 1..=CLIENTS {
        let world = world.clone();
        sim.client(client_host(id), client::run(id, world));
    }
    sim.client(OPERATOR_HOST, operator::run(world.clone()));
    if plan.bytes_per_second.is_some() {
        sim.client("large-entries", large_entries::run(world.clone()));
    }
    if !plan.has_random_faults() {
        sim.client("ailments", ailments::run(world.clone()));
    }
    let watched = world.clone();
    sim.host("watchdogs", move || member::watchdogs(watched.clone()));
    let mut progress = Progress {
        oracles: Oracles::new(&plan),
        report: Report {
            trace_hash: 0xcbf2_9ce4_8422_2325,
            ..Report::default()
        },
        sink,
    };
    (progress.sink)(&format!("{plan:?}"));
    let failure = progress.drive(&mut sim, &mut nemesis, &world);
    let mut report = progress.report;
    report.failure = failure.err().map(|error| error.to_string());
    report.terms = progress.oracles.terms();
    // The databases have to be closed before the process ends.
    for id in nemesis.up() {
        sim.crash(host(id));
    }
    Ok(report)
}

fn build<'a>(plan: &Plan) -> Sim<'a> {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(plan.seed)
        .epoch(SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000))
        .simulation_duration(Duration::from_millis(plan.rest_by_ms * 2))
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(plan.latency_ms.0))
        .max_message_latency(Duration::from_millis(plan.latency_ms.1))
        .fail_rate(plan.loss_ppm as f64 / 1_000_000.0)
        .repair_rate(0.05)
        .tcp_capacity(65_536)
        .enable_random_order();
    builder.build()
}

fn end(world: &World, up: &[u64]) -> End {
    let entries = up.iter().filter_map(|id| {
        let entries = world.disk(*id)?.log()?;
        Some((*id, entries.len() as u64))
    });
    End {
        log_entries: entries.collect(),
    }
}

struct Progress<'s> {
    oracles: Oracles,
    report: Report,
    sink: &'s mut dyn FnMut(&str),
}

impl Progress<'_> {
    fn drive(&mut self, sim: &mut Sim<'_>, nemesis: &mut Nemesis, world: &World) -> Result<()> {
        let plan = world.plan();
        loop {
            nemesis.step(sim)?;
            let stepped = sim.step();
            stepped.map_err(|error| anyhow!("a host failed: {error}"))?;
            let now_ms = u64::try_from(sim.elapsed().as_millis()).unwrap_or(u64::MAX);
            for event in world.take_events() {
                self.note(&event);
                self.oracles.observe(&event)?;
                nemesis.observe(sim, &event);
            }
            self.oracles.leases(&world.leases())?;
            world.set_now_ms(now_ms);
            if now_ms < plan.heal_at_ms || now_ms % IDLE_CHECK_MS != 0 {
                continue;
            }
            let up = nemesis.up();
            let clients_rest = world.idle_clients() == CLIENTS + 1;
            let why_not_idle = if clients_rest {
                let why_not = self.oracles.why_not_idle(&up);
                why_not.or_else(|| self.oracles.why_not_bounded(&end(world, &up)))
            } else {
                Some("an operation of a client or the operator has not ended".to_owned())
            };
            match why_not_idle {
                None => {
                    self.report.rest_at_ms = now_ms;
                    return self.oracles.finish(&end(world, &up));
                }
                Some(reason) if now_ms > plan.rest_by_ms => {
                    bail!("liveness: {reason}");
                }
                Some(_) => {}
            }
        }
    }

    fn note(&mut self, event: &Event) {
        match &event.what {
            What::Answered { .. } => self.report.answered += 1,
            What::Crashed { .. } => self.report.crashes += 1,
            What::Restored { .. } => self.report.restored += 1,
            _ => {}
        }
        let line = event.to_string();
        self.report.trace(&line);
        (self.sink)(&line);
    }
}
