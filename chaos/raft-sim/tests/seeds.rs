//! Runs a few seeds, and checks that runs are deterministic.

mod raft_faults;
#[cfg(debug_assertions)]
#[path = "../../regressions.rs"]
mod regressions;

use std::process::Command;

use caprock_raft_sim::Batch;

const PROGRAM: &str = env!("CARGO_BIN_EXE_caprock-raft-sim");

fn run(from: u64, seeds: u64) {
    let batch = Batch {
        program: PROGRAM.into(),
        arguments: vec!["one".to_owned()],
        from,
        seeds,
        jobs: std::thread::available_parallelism().map_or(1, usize::from),
        stop_at_failure: false,
    };
    let summary = batch.run(&mut |line| println!("{line}"));
    let summary = summary.expect("processes can be started");
    assert_eq!(summary.run, seeds);
    let commands: Vec<String> = summary
        .failures
        .iter()
        .map(|(seed, why)| format!("caprock-raft-sim replay --seed {seed}: {why}"))
        .collect();
    assert!(commands.is_empty(), "{commands:#?}");
}

#[test]
fn fixed_seeds_violate_no_property() {
    run(1, 14);
}

#[cfg(debug_assertions)]
#[test]
fn regressions_reach_their_marks_and_pass() {
    regressions::check(30, |seed, flags| {
        let mut command = Command::new(PROGRAM);
        command.args(["one", "--seed", &seed.to_string()]);
        let output = command.args(flags).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success(),
            "caprock-raft-sim replay --seed {seed} {}: {}: {text}{}",
            flags.join(" "),
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        let (_, reached) = text.split_once("reaches:").unwrap();
        reached.split_whitespace().map(str::to_owned).collect()
    });
}

#[test]
fn a_seed_gives_the_same_trace_in_two_processes() {
    let replay = |seed: &str| {
        let mut command = Command::new(PROGRAM);
        let output = command.args(["replay", "--seed", seed]).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "seed {seed}: {errors}");
        output.stdout
    };
    let first = replay("4");
    assert!(first.len() > 10_000, "the trace is too short");
    assert!(first == replay("4"), "the traces differ");
    assert!(first != replay("2"), "the seed has no effect");
}

#[test]
fn leader_stays_and_accepts_writes_while_its_followers_are_slow() {
    for scenario in ["stalled-followers", "long-round-trips"] {
        let mut command = Command::new(PROGRAM);
        command.args(["run", "--seeds=2", "--scenario", scenario]);
        let output = command.output().expect("the simulator can be started");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{scenario}: {text}");
    }
}

#[test]
fn recovery_stops_the_old_members_unless_they_work() {
    let mut command = Command::new(PROGRAM);
    command.args(["run", "--seeds=8", "--scenario=recovery"]);
    let output = command.output().expect("the simulator can be started");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
}

#[test]
fn joins_and_spares_violate_no_property() {
    let mut command = Command::new(PROGRAM);
    command.args(["run", "--seeds=10", "--spares"]);
    let output = command.output().expect("the simulator can be started");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("spare_takes_over"), "{text}");
}

#[test]
fn evictions_violate_no_property() {
    let mut command = Command::new(PROGRAM);
    command.args(["run", "--seeds=6", "--group"]);
    let output = command.output().expect("the simulator can be started");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("voter_is_evicted"), "{text}");
}

#[test]
fn rolling_updates_keep_the_quorum() {
    let mut command = Command::new(PROGRAM);
    command.args(["run", "--seeds=8", "--scenario=rolling-update"]);
    let output = command.output().expect("the simulator can be started");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    for mark in ["spare_takes_over", "spare_takes_an_offered_vote"] {
        assert!(text.contains(mark), "{text}");
    }
}

/// Runs seeds with these timers until one fails, and returns the output.
fn run_with_timers(timers: &str, seeds: &str) -> (bool, String) {
    let mut command = Command::new(PROGRAM);
    command.args([
        "run",
        "--stop-at-failure",
        "--timers",
        timers,
        "--seeds",
        seeds,
    ]);
    let output = command.output().expect("the simulator can be started");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text)
}

#[test]
fn different_timers_violate_no_property() {
    let (passed, output) = run_with_timers("different", "4");
    assert!(passed, "{output}");
}
