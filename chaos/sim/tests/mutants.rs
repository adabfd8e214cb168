//! Checks that every deliberate fault is caught by the oracle of the property that it violates.
//!
//! This is a binary of its own, because it replaces the panic hook of the process.

#![cfg(debug_assertions)]

use caprock_sim::mutants::{SEEDS, all, hunt};
use caprock_sim::{Case, run_case, store_alone};

#[test]
fn every_mutant_is_caught() {
    std::panic::set_hook(Box::new(|_| {}));
    let hunts: Vec<_> = all()
        .into_iter()
        .map(|mutant| std::thread::spawn(move || hunt(mutant, SEEDS)))
        .collect();
    let caught = hunts.into_iter().map(|hunt| hunt.join().expect("a hunt"));
    let survivors: Vec<_> = caught.filter(|caught| caught.first.is_none()).collect();
    // Without the default hook, the message below would not be printed.
    drop(std::panic::take_hook());
    assert!(survivors.is_empty(), "not caught: {survivors:#?}");
}

#[test]
fn gang_that_succeeds_during_its_eviction_runs_again_only_with_the_fault() {
    let mutant = all().into_iter().find(|it| it.fault == "RepeatGangs");
    let (seed, _) = hunt(mutant.unwrap(), 100).first.expect("a seed exposes it");
    run_case(Case::of_late_evictions(seed)).unwrap();
}

#[test]
fn single_writers_keep_their_grace_and_never_overlap_without_a_fault() {
    for seed in 0..40 {
        let result = run_case(Case::of_maintenance(seed));
        assert_eq!(result.err(), None, "seed {seed}");
    }
}

#[test]
fn single_writers_on_silent_agents_run_twice_only_with_the_fault() {
    for seed in 0..40 {
        let result = run_case(Case::of_single_writers(seed));
        assert_eq!(result.err(), None, "seed {seed}");
    }
    let mutant = all().into_iter().find(|it| it.fault == "GiveUpWriters");
    assert!(hunt(mutant.unwrap(), 20).first.is_some());
}

#[test]
fn every_mutant_of_the_stores_alone_is_caught() {
    for (fault, text) in store_alone::MUTANTS {
        caprock_model::faults::set(Some(fault));
        let is_caught = |seed| store_alone::run(seed, false).is_err_and(|it| it.contains(text));
        assert!((0..SEEDS).any(is_caught), "not caught: {fault}");
    }
}
