//! Simulates the queue on clusters with CPUs, memory, GPUs, weights, quota limits, maintenance and
//! a framework. It compares each plan with a slow model, and checks the promises that follow.
//! `PROPTEST_CASES` and `PROPTEST_RNG_SEED` select other cases.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod case;
mod model;
mod oracle;
mod simulation;

use proptest::prelude::*;

proptest! {
    #[test]
    fn queue_agrees_with_the_model_and_keeps_its_promises(case in case::any_case()) {
        simulation::run(&case, true)?;
    }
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
