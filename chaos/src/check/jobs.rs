//! Accepted jobs are neither lost nor run twice, and services converge to their count.

use super::Finding;
use crate::history::{Fact, Record, What};

const PROMISE: &str = "accepted jobs run exactly once, and services converge to their count";

pub fn check(records: &[Record]) -> Finding {
    let mut violations = Vec::new();
    let mut checked = 0;
    for record in records {
        let What::Final { fact } = &record.what else {
            continue;
        };
        let is_kept = match fact {
            Fact::Job {
                state,
                starts,
                started_early,
                ..
            } => state == "succeeded" && starts.iter().all(|n| *n == 1) && !started_early,
            Fact::Service {
                wanted,
                reported,
                current,
                outdated,
                ..
            } => reported == wanted && current == wanted && *outdated == 0,
            _ => continue,
        };
        checked += 1;
        if !is_kept {
            violations.push(format!("{fact:?}"));
        }
    }
    Finding::new(PROMISE, checked, violations)
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn violations(fact: Fact) -> usize {
        let mut history = History::default();
        history.fact(1, "jobs", fact);
        check(&history.done()).count
    }

    #[test]
    fn lost_repeated_and_premature_jobs_are_found() {
        for (state, starts, started_early, expected) in [
            ("succeeded", [1, 1], false, 0),
            ("missing", [1, 1], false, 1),
            ("succeeded", [1, 0], false, 1),
            ("succeeded", [2, 1], false, 1),
            ("succeeded", [1, 1], true, 1),
        ] {
            let fact = Fact::Job {
                name: "job".to_owned(),
                state: state.to_owned(),
                starts: starts.to_vec(),
                started_early,
            };
            assert_eq!(violations(fact), expected);
        }
    }

    #[test]
    fn services_that_did_not_converge_are_found() {
        for (reported, current, outdated, expected) in
            [(2, 2, 0, 0), (1, 2, 0, 1), (2, 3, 0, 1), (2, 2, 1, 1)]
        {
            let fact = Fact::Service {
                name: "service".to_owned(),
                wanted: 2,
                reported,
                current,
                outdated,
            };
            assert_eq!(violations(fact), expected);
        }
    }
}
