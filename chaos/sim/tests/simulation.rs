//! Seeds that every change must pass, including those in `regressions.txt`.
//!
//! `CAPROCK_SEEDS` sets the number of seeds per test, and `CAPROCK_SEED` runs a single one. A
//! failure prints the command that repeats it.

use caprock_sim::jobs::Request;
use caprock_sim::run::{replay_command, run_traced};
use caprock_sim::{Case, Cut, Trace, run_case};

/// The default number of seeds per test. There are four tests, so that they run on several CPUs.
const SEEDS: u64 = 40;

fn number_from(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable} is not a number")))
}

/// Runs a seed that has found a bug. Lending and the workload for a full cluster would change its
/// course, so they are left out.
fn run(seed: u64) {
    let mut case = Case::without_lending(seed);
    if case
        .job_requests
        .first()
        .is_some_and(|it| matches!(it.what, Request::SetPolicy(_)))
    {
        case.job_requests.clear();
    }
    if let Err(violation) = run_case(case) {
        panic!("seed {seed} fails: {violation:?}");
    }
}

fn run_whole(seed: u64) {
    if let Err(violation) = run_case(Case::of(seed)) {
        let command = replay_command(seed, &Cut::default());
        panic!("seed {seed} fails: {violation:?}\nrepeat it with: {command}");
    }
}

fn run_block(block: u64) {
    if let Some(seed) = number_from("CAPROCK_SEED") {
        if block == 0 {
            run_whole(seed);
        }
        return;
    }
    let seeds = number_from("CAPROCK_SEEDS").unwrap_or(SEEDS);
    for seed in block * seeds..(block + 1) * seeds {
        run_whole(seed);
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
fn seeds_that_have_failed_pass() {
    let lines = include_str!("../regressions.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#')) {
        let seed = line.split(' ').next().and_then(|seed| seed.parse().ok());
        run_whole(seed.expect("each line starts with a seed"));
    }
}

#[test]
fn last_moment_certificate_renewal_is_not_a_violation() {
    run(77_000_000_083);
}

#[test]
fn agent_that_crashes_while_discarding_its_id_keeps_it() {
    run(88_120_023_015);
}

#[test]
fn agent_may_forget_a_term_whose_record_is_destroyed() {
    run(731_250_030_015);
}

#[test]
fn operation_on_a_disconnected_agent_is_reported_as_failed() {
    run(514);
}

#[test]
fn late_update_of_a_removed_agent_does_not_revive_its_task() {
    run(1_798_263_000_000_000_735);
    run(1_798_263_000_000_000_993);
}

#[test]
fn stale_update_of_a_returning_agent_does_not_revive_a_lost_task() {
    run(1_226_106_517);
}

#[test]
fn job_runner_recovers_from_a_failed_launch() {
    run(3_000_001_656);
}

#[test]
fn brief_contact_with_an_agent_restarts_lost_after() {
    run(4_000_001_700);
}

#[test]
fn result_is_replayed_when_its_agent_is_lost_after_a_reconnect() {
    run(4_000_003_841);
}

#[test]
fn result_that_arrives_after_lost_after_is_not_a_violation() {
    run(4_000_019_401);
}

#[test]
fn kill_by_a_deposed_job_runner_is_not_a_violation() {
    run(4_000_004_107);
}

#[test]
fn job_runner_recovers_from_a_failed_call() {
    run(1_798_263_000_000_000_564);
}

#[test]
fn tasks_are_not_unreachable_after_a_removal_whose_result_was_lost() {
    run(107_050_000_105);
}

#[test]
fn offers_do_not_outlast_the_rollback_of_a_failed_operation() {
    run(1_049);
}

#[test]
fn operators_see_that_an_agent_is_withheld_until_a_rollback() {
    run(640_528_682_833_883_550);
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
