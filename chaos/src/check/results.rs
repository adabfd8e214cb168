//! Accepted workspaces and stored results come back unchanged, at the latest after the faults.

use super::Finding;
use crate::history::{Fact, Record, What};

const PROMISE: &str = "accepted workspaces and stored results come back byte for byte";

pub fn check(records: &[Record]) -> Finding {
    let mut violations = Vec::new();
    let mut checked = 0;
    for record in records {
        if let What::Final {
            fact: Fact::Results { name, problem },
        } = &record.what
        {
            checked += 1;
            violations.extend(problem.iter().map(|problem| format!("{name}: {problem}")));
        }
    }
    Finding::new(PROMISE, checked, violations)
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    #[test]
    fn one_wrong_reading_counts_although_a_later_one_is_right() {
        let mut history = History::default();
        for (at, problem) in [(1, None), (2, Some("other files".to_owned())), (3, None)] {
            let name = "keep-1".to_owned();
            history.fact(at, "projects", Fact::Results { name, problem });
        }
        assert_eq!(check(&history.done()).count, 1);
    }
}
