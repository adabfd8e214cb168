//! Checks that a failure is minimized and still fails.

#![cfg(debug_assertions)]

use caprock_model::faults;
use caprock_sim::shrink::shrink;
use caprock_sim::{Case, run_case};

#[test]
fn failure_shrinks_to_a_minimal_case() {
    faults::set(Some("OfferTwice"));
    let seed = (0..500)
        .find(|seed| run_case(Case::of(*seed)).is_err())
        .expect("a seed that fails");
    let whole = Case::of(seed);
    let small = shrink(seed, 200).expect("it fails");
    let case = whole.clone().cut(&small.cut);
    assert!(case.faults.len() + case.operations.len() <= whole.faults.len());
    assert!(case.trouble <= whole.trouble);
    assert_eq!(run_case(case), Err(small.violation));
}
