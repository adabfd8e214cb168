//! Runs one world, or many on all CPUs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use caprock_model::marks;

use crate::case::{Case, Cut};
use crate::oracle::{Violation, property};
use crate::trace::Trace;
use crate::world::{START, Stats, World};

/// A seed that violates a property.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub seed: u64,
    pub violation: Violation,
}

/// Runs one world to its end, or to the first violation.
pub fn run_case(case: Case) -> Result<Stats, Violation> {
    run_traced(case, Trace::Off).0
}

/// Runs one world like `run_case`, but with a trace.
pub fn run_traced(case: Case, trace: Trace) -> (Result<Stats, Violation>, Trace) {
    let (result, mut world) = run_world(case, trace);
    (result, std::mem::take(&mut world.trace))
}

/// Runs one world like `run_traced`, but also returns the final world. Afterwards, `marks::take`
/// returns the marks of this run.
pub fn run_world(case: Case, trace: Trace) -> (Result<Stats, Violation>, World) {
    marks::take();
    let mut world = World::new(case, trace);
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    let result = result.unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        Err(Violation {
            property: property::PANICS,
            at: world.now - START,
            text: text.unwrap_or_default(),
        })
    });
    (result, world)
}

/// Lists how each member's registry differs from the first member's.
pub fn differences(world: &World) -> Vec<String> {
    let mut lines = Vec::new();
    let present = world.members.iter().enumerate();
    let mut present = present.filter(|(_, member)| member.present);
    let Some((first, reference)) = present.next() else {
        return lines;
    };
    for (number, member) in present {
        let (left, right) = (&reference.registry, &member.registry);
        lines.push(format!(
            "member {first} at entry {}, member {number} at entry {}:",
            left.applied(),
            right.applied()
        ));
        let found = left.diff(right);
        if found.is_empty() {
            lines.push("  no difference".to_owned());
        }
        lines.extend(found.into_iter().map(|line| format!("  {line}")));
    }
    lines
}

/// The results of many runs.
#[derive(Debug, Default)]
pub struct Summary {
    pub runs: u64,
    pub steps: u64,
    pub virtual_ms: u64,
    pub tasks_started: u64,
    pub evictions: u64,
    pub failures: Vec<Failure>,
}

/// Which seeds to run, on how many threads, and when to stop.
pub struct Plan<'a> {
    pub from: u64,
    /// Selects the seeds from there on.
    pub is_wanted: &'a (dyn Fn(u64) -> bool + Sync),
    pub seeds: u64,
    pub jobs: usize,
    /// Whether to stop at the first failure.
    pub fail_fast: bool,
    pub is_finished: &'a (dyn Fn() -> bool + Sync),
    pub prepare: &'a (dyn Fn() + Sync),
    pub on_run: &'a (dyn Fn(u64, &Result<Stats, Violation>) + Sync),
}

impl std::fmt::Debug for Plan<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plan")
            .field("from", &self.from)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}

/// Runs the seeds of a plan.
pub fn run_many(plan: &Plan<'_>) -> Summary {
    let seeds = (plan.from..u64::MAX).filter(|seed| (plan.is_wanted)(*seed));
    let seeds = Mutex::new(seeds.take(usize::try_from(plan.seeds).unwrap_or(usize::MAX)));
    let next = || seeds.lock().expect("no run panics with the lock").next();
    let stop = AtomicBool::new(false);
    let summary = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..plan.jobs.max(1) {
            scope.spawn(|| {
                (plan.prepare)();
                while let Some(seed) = next() {
                    if stop.load(Ordering::Relaxed) || (plan.is_finished)() {
                        break;
                    }
                    let result = run_case(Case::of(seed));
                    (plan.on_run)(seed, &result);
                    if result.is_err() && plan.fail_fast {
                        stop.store(true, Ordering::Relaxed);
                    }
                    let mut summary = summary.lock().expect("no run panics with the lock");
                    summary.add(seed, result);
                }
            });
        }
    });
    let mut summary = summary.into_inner().expect("no run panics with the lock");
    summary.failures.sort_by_key(|failure| failure.seed);
    summary
}

impl Summary {
    fn add(&mut self, seed: u64, result: Result<Stats, Violation>) {
        self.runs += 1;
        match result {
            Ok(stats) => {
                self.steps += stats.steps;
                self.virtual_ms += stats.virtual_ms.unsigned_abs();
                self.tasks_started += stats.tasks_started;
                self.evictions += stats.evictions;
            }
            Err(violation) => self.failures.push(Failure { seed, violation }),
        }
    }
}

/// Returns the command that replays a failure with its trace.
pub fn replay_command(seed: u64, cut: &Cut) -> String {
    format!("caprock-sim replay --seed {seed}{cut} --trace")
}
