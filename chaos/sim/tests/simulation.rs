//! Seeds that every change must pass, including those in `regressions.txt`.
//!
//! `CAPROCK_SEEDS` sets the number of seeds per test, and `CAPROCK_SEED` runs a single one. A
//! failure prints the command that repeats it.

#[cfg(debug_assertions)]
#[path = "../../regressions.rs"]
mod regressions;
mod shrink;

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
fn limits_bind_frameworks_in_subroles() {
    for seed in 0..number_from("CAPROCK_SEEDS").unwrap_or(SEEDS / 2) {
        let case = Case {
            has_subroles: true,
            ..Case::of(seed)
        };
        if let Err(violation) = run_case(case) {
            panic!("seed {seed} fails with subroles: {violation:?}");
        }
    }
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
fn schedule_reads_the_newest_run_of_another_through_failovers() {
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS / 4);
    (0..seeds).for_each(|number| run(caprock_sim::jobs::nightly::seed(number)));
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

/// Runs seeds until they have reached all marks, and at least the first `seeds`.
#[cfg(debug_assertions)]
fn reach_marks(seed_of: fn(u64) -> u64, seeds: u64, marks: &[&str]) {
    let mut missing = marks.to_vec();
    for number in 0..seeds.max(10 * SEEDS) {
        run(seed_of(number));
        let reached = caprock_model::marks::take();
        missing.retain(|mark| !reached.contains(*mark));
        if missing.is_empty() && number + 1 >= seeds {
            return;
        }
    }
    panic!("no seed reaches {missing:?}");
}

#[cfg(debug_assertions)]
#[test]
fn lists_of_short_tasks_meet_every_fault_and_limit() {
    let marks = [
        "list_continues",
        "list_ends_early",
        "task_is_returned",
        "returned_task_starts_later",
        "leader_changes_during_a_list",
        "launch_of_a_waiting_task_is_resent",
        "agent_dies_during_a_list",
        "power_loss_erases_a_start_in_a_list",
        "list_continues_in_a_partition",
        "waiting_task_is_killed",
        "short_task_is_evicted",
        "drain_meets_a_list",
        "list_runs_at_max_running",
        "list_runs_at_its_quota",
    ];
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS);
    reach_marks(caprock_sim::jobs::short_tasks::seed, seeds, &marks);
}

#[cfg(debug_assertions)]
#[test]
fn resumed_leaders_meet_entries_reports_and_updates_in_flight() {
    let marks = [
        "leader_resumes",
        "launch_commits_in_a_gap",
        "teardown_commits_in_a_gap",
        "drain_commits_in_a_gap",
        "kill_commits_in_a_gap",
        "launch_of_a_job_commits_in_a_gap",
        "write_of_the_job_runner_commits_in_a_gap",
        "attached_agent_misses_the_notice_of_a_gap",
        "report_from_before_a_gap_arrives",
        "update_from_before_a_gap_arrives",
    ];
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS);
    reach_marks(caprock_sim::resumptions::seed, seeds, &marks);
}

#[test]
fn stores_and_full_queues_survive_resumed_leaders() {
    use caprock_sim::jobs::{full_queue, projects};

    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS / 10);
    for first in [projects::FIRST_SEED, full_queue::FIRST_SEED] {
        let chosen = caprock_sim::resumptions::seeds_from(first);
        chosen.take(seeds as usize).for_each(run);
    }
}

#[cfg(debug_assertions)]
#[test]
fn updates_displace_old_versions_in_a_full_store() {
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS / 4);
    let marks = ["spare_files_give_way"];
    reach_marks(caprock_sim::jobs::releases::seed, seeds, &marks);
}

#[cfg(debug_assertions)]
#[test]
fn tasks_in_lists_save_their_results() {
    let seed_of = caprock_sim::jobs::projects::seed_with_short_tasks;
    reach_marks(seed_of, 1, &["task_in_a_list_saves_results"]);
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

#[test]
fn stores_alone_keep_every_byte_and_store_what_fits() {
    let (mut refused, mut damaged, mut replaced) = (0, 0, 0);
    let (mut moved, mut delayed) = (0, 0);
    for seed in 0..number_from("CAPROCK_SEEDS").unwrap_or(100) {
        let outcome = caprock_sim::store_alone::run(seed, false);
        let counts =
            outcome.unwrap_or_else(|text| panic!("caprock-sim store --from {seed}: {text}"));
        refused += counts.refused;
        damaged += counts.damaged;
        replaced += counts.replaced;
        moved += counts.moved;
        delayed += counts.delayed;
    }
    assert!(refused > 0 && damaged > 0 && replaced > 0 && moved > 0 && delayed > 0);
}
