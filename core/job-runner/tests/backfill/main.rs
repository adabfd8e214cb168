//! Simulates the queue on clusters with time limits, constraints, quota limits and maintenance, and
//! checks the promises of its plan. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` select other cases.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod case;
mod oracle;
mod simulation;

use proptest::prelude::*;

proptest! {
    #[test]
    fn no_job_waits_in_vain_and_the_first_starts_when_it_was_announced(case in case::any_case()) {
        simulation::run(&case)?;
    }
}

#[cfg(debug_assertions)]
#[test]
fn every_promise_detects_its_fault() {
    use caprock_model::faults;
    use proptest::test_runner::{RngAlgorithm, TestError, TestRng, TestRunner};

    for (fault, text) in [
        ("IgnoreBookings", "was announced for"),
        ("NeverBackfill", "could start without delaying"),
        ("IgnoreMaintenance", "runs into maintenance"),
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
        let outcome = runner.run(&case::any_case(), |case| match simulation::run(&case) {
            Err(violation) if violation.to_string().contains(text) => Err(violation),
            _ => Ok(()),
        });
        faults::set(None);
        assert!(
            matches!(outcome, Err(TestError::Fail(..))),
            "{fault} goes unnoticed"
        );
    }
}
