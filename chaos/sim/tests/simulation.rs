//! Seeds that every change must pass, including those in `regressions.txt`.
//!
//! `CAPROCK_SEEDS` sets the number of seeds per test, and `CAPROCK_SEED` runs a single one. A
//! failure prints the command that repeats it.

#[cfg(debug_assertions)]
#[path = "../../regressions.rs"]
mod regressions;

use caprock_sim::run::{replay_command, run_traced};
use caprock_sim::{Case, Cut, Trace, run_case};

/// The same allocator as in the binary. A simulation mostly allocates and frees small objects.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The default number of seeds per test. There are four tests, so that they run on several CPUs.
const SEEDS: u64 = 40;

fn number_from(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable} is not a number")))
}

fn run(seed: u64) {
    if let Err(violation) = run_case(Case::of(seed)) {
        let command = replay_command(seed, &Cut::default());
        panic!("seed {seed} fails: {violation:?}\nrepeat it with: {command}");
    }
}

fn run_block(block: u64) {
    if let Some(seed) = number_from("CAPROCK_SEED") {
        if block == 0 {
            run(seed);
        }
        return;
    }
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS);
    for seed in block * seeds..(block + 1) * seeds {
        run(seed);
    }
}

#[test]
fn seeds_of_block_0() {
    run_block(0);
}

#[test]
fn seeds_of_block_1() {
    run_block(1);
}

#[test]
fn seeds_of_block_2() {
    run_block(2);
}

#[test]
fn seeds_of_block_3() {
    run_block(3);
}

#[test]
fn instances_keep_their_places_in_a_full_queue() {
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS / 2);
    (0..seeds).for_each(|seed| run(caprock_sim::jobs::full_queue::FIRST_SEED + seed));
}

#[test]
fn workspaces_and_results_survive_full_lost_and_replaced_masters() {
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS);
    (0..seeds).for_each(|seed| run(caprock_sim::jobs::projects::FIRST_SEED + seed));
}

#[test]
fn default_schedulers_survive_long_outages_of_masters() {
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS / 4);
    caprock_sim::outages::seeds()
        .take(seeds as usize)
        .for_each(run);
}

#[test]
fn promises_hold_when_an_agent_dies_with_the_leader() {
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS / 2);
    (0..seeds).for_each(|number| run(caprock_sim::lost_machines::seed(number)));
}

#[cfg(debug_assertions)]
#[test]
fn regressions_reach_their_marks_and_pass() {
    regressions::check(200, |seed, flags| {
        assert!(flags.is_empty(), "this simulator takes no flags: {flags:?}");
        run(seed);
        let reached = caprock_model::marks::take().into_iter();
        reached.map(str::to_owned).collect()
    });
}

fn story(seed: u64) -> Vec<String> {
    let (_, trace) = run_traced(Case::of(seed), Trace::keep());
    trace.lines().to_vec()
}

#[test]
fn same_seed_gives_the_same_trace() {
    for seed in [3, 7] {
        let first = story(seed);
        assert!(first.len() > 1_000, "only {} lines", first.len());
        assert!(first == story(seed), "seed {seed} has two stories");
    }
}

#[test]
fn same_seed_gives_the_same_trace_in_every_process() {
    let reported = || {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_caprock-sim"))
            .args(["replay", "--seed", "7", "--trace"])
            .output();
        output.expect("the simulator runs").stdout
    };
    let first = reported();
    assert!(first.len() > 10_000, "only {} bytes", first.len());
    assert!(first == reported(), "seed 7 has two stories");
}
