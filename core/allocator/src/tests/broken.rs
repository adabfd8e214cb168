//! Checks that each property test fails when a fault is injected into the allocator. The table in
//! docs/internals/chaos.md mirrors this module.

use std::fmt::Debug;

use caprock_model::faults::{self, Injectable};
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestCaseResult, TestError, TestRng, TestRunner};

use super::{divisible, incremental, properties, quota_properties};
use crate::faults::Fault;

/// Searches for a case that exposes the fault.
fn shows<V: Debug>(
    fault: Fault,
    cases: &impl Strategy<Value = V>,
    property: impl Fn(V) -> TestCaseResult,
) {
    let config = ProptestConfig {
        cases: 4096,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    // Use the same cases on every run.
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config, random);
    faults::set(Some(fault.name()));
    let outcome = runner.run(cases, property);
    faults::set(None);
    assert!(
        matches!(outcome, Err(TestError::Fail(..))),
        "{fault:?} goes unnoticed"
    );
}

#[test]
fn every_property_detects_its_fault() {
    let worlds = properties::any_world();
    shows(Fault::LoseWhatIsLeft, &worlds, |world| {
        properties::conserved(&world)
    });
    shows(Fault::GrantTwice, &worlds, |world| {
        properties::disjoint(&world)
    });
    shows(Fault::IgnoreRestrictions, &worlds, |world| {
        properties::allowed(&world)
    });
    shows(Fault::AskOnlyTheFirst, &worlds, |world| {
        properties::used_up(&world)
    });
    let worlds = quota_properties::any_world();
    shows(Fault::IgnoreLimits, &worlds, |world| {
        quota_properties::limited(&world)
    });
    shows(Fault::IgnoreHeadroom, &worlds, quota_properties::kept_free);
    shows(
        Fault::ForgetGuarantees,
        &worlds,
        quota_properties::guaranteed,
    );
    shows(Fault::ForgetShares, &divisible::any_cluster(), |cluster| {
        divisible::fair(&cluster)
    });
    let lives = (incremental::any_options(), incremental::any_steps());
    for fault in [
        Fault::MissReleases,
        Fault::SleepThroughQuota,
        Fault::SleepThroughDemand,
    ] {
        shows(fault, &lives, |(options, steps)| {
            incremental::equal(&options, steps)
        });
    }
}
