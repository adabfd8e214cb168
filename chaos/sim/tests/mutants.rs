//! Checks that every deliberate fault is caught by the oracle of the property that it violates.

#![cfg(debug_assertions)]

use caprock_sim::mutants::{SEEDS, all, hunt};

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
