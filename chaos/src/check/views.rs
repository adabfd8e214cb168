//! A scheduler that never reconciles on an unbroken stream ends up with the registry's view.

use super::Finding;
use crate::history::{Fact, Record, What};

const PROMISE: &str = "schedulers that do not reconcile end up with the view of the registry";

pub fn check(records: &[Record]) -> Finding {
    let mut violations = Vec::new();
    let mut checked = 0;
    for record in records {
        let What::Final {
            fact: Fact::View { believed, recorded },
        } = &record.what
        else {
            continue;
        };
        checked += 1;
        let by = &record.by;
        let stale = believed.difference(recorded);
        violations.extend(stale.map(|what| format!("{by} missed the loss of {what}")));
        let unknown = recorded.difference(believed);
        violations.extend(unknown.map(|what| format!("{by} does not know that {what} is active")));
    }
    Finding::new(PROMISE, checked, violations)
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn violations(believed: &[&str], recorded: &[&str]) -> usize {
        let set = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let (believed, recorded) = (set(believed), set(recorded));
        let mut history = History::default();
        history.fact(1, "s", Fact::View { believed, recorded });
        check(&history.done()).count
    }

    #[test]
    fn differences_in_both_directions_are_found() {
        assert_eq!(violations(&["a"], &["a"]), 0);
        assert_eq!(violations(&["a", "b"], &["a"]), 1);
        assert_eq!(violations(&[], &["a"]), 1);
    }
}
