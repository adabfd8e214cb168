//! Simulates the queue on clusters with CPUs, memory, GPUs, weights, quota limits, maintenance and
//! a framework. It compares each plan with a slow model, and checks the promises that follow.
//! `PROPTEST_CASES` and `PROPTEST_RNG_SEED` select other cases.

mod case;
mod model;
mod oracle;
mod simulation;

use caprock_jobs::{Order, Rules};
use proptest::prelude::*;

proptest! {
    #[test]
    fn queue_agrees_with_the_model_and_keeps_its_promises(case in case::any_case()) {
        simulation::run(&case, true)?;
    }
}

/// The third job was announced as the first while its role waited alone, but was not kept first.
#[test]
fn seniority_does_not_depend_on_whether_another_role_waits_yet() {
    let work = |(gap, role, size, count, seconds, percent)| case::Work {
        gap,
        role,
        user: 0,
        priority: 0,
        size,
        count,
        is_gang: false,
        is_apart: false,
        rack: None,
        seconds,
        has_limit: true,
        percent,
    };
    let jobs = [
        (0, 0, [1, 1, 1], 1, 8, 100),
        (6, 0, [1, 1, 1], 4, 4, 83),
        (4, 2, [2, 1, 0], 3, 2, 63),
        (3, 0, [1, 1, 0], 2, 2, 5),
    ];
    let (size, rack, window) = ([4, 14, 2], 0, None);
    let (order, backfill) = (Order::Fcfs, false);
    let case = case::Case {
        rules: Rules { order, backfill },
        agents: vec![case::Agent { size, rack, window }; 2],
        limit: None,
        weights: [2, 1, 2],
        framework: Vec::new(),
        jobs: jobs.map(work).into(),
    };
    simulation::run(&case, true).unwrap();
}

#[cfg(debug_assertions)]
#[test]
fn every_promise_detects_its_fault() {
    use caprock_model::faults;
    use proptest::test_runner::{RngAlgorithm, TestError, TestRng, TestRunner};

    for (fault, has_model, text) in [
        ("IgnoreBookings", true, "delays a job that outranks it"),
        ("NeverBackfill", true, "the model books"),
        ("IgnoreBookings", false, "was announced for"),
        ("NeverBackfill", false, "could start without delaying"),
        ("IgnoreMaintenance", false, "runs into maintenance"),
    ] {
        let config = ProptestConfig {
            cases: 4096,
            max_shrink_iters: 0,
            failure_persistence: None,
            ..ProptestConfig::default()
        };
        let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let mut runner = TestRunner::new_with_rng(config, random);
        faults::set(Some(fault));
        let outcome = runner.run(&case::any_case(), |case| {
            match simulation::run(&case, has_model) {
                Err(violation) if violation.to_string().contains(text) => Err(violation),
                _ => Ok(()),
            }
        });
        faults::set(None);
        assert!(
            matches!(outcome, Err(TestError::Fail(..))),
            "{fault} goes unnoticed"
        );
    }
}
