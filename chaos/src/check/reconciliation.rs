//! The response to the last reconciliation matches the actual state.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use crate::history::{Fact, Record, What};
use crate::work::book::is_terminal;

const PROMISE: &str = "the final reconciliation reports exactly the running tasks";
const REASON: &str = "REASON_RECONCILIATION";

pub fn check(records: &[Record]) -> Finding {
    let mut believed: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut reported: BTreeMap<&str, BTreeMap<&str, &str>> = BTreeMap::new();
    for record in records {
        match &record.what {
            What::Final {
                fact: Fact::Believed { tasks },
            } => {
                believed.insert(&record.by, tasks.iter().map(String::as_str).collect());
            }
            What::Event {
                update: Some(update),
                ..
            } if update.reason == REASON && believed.contains_key(record.by.as_str()) => {
                let of = reported.entry(&record.by).or_default();
                of.insert(&update.task, &update.state);
            }
            _ => {}
        }
    }
    let mut violations = Vec::new();
    let mut checked = 0;
    for (by, believed) in &believed {
        let reported = reported.remove(by).unwrap_or_default();
        checked += believed.len() as u64;
        for task in believed {
            match reported.get(task) {
                Some(&"TASK_RUNNING") => {}
                Some(state) => {
                    violations.push(format!("{task} is running, but was reported as {state}"));
                }
                None => violations.push(format!("{task} is running, but was not reported")),
            }
        }
        for (task, state) in reported {
            if !believed.contains(task) && !is_terminal(state) {
                violations.push(format!(
                    "{task} was reported as {state}, but is not running"
                ));
            }
        }
    }
    Finding::new(PROMISE, checked, violations)
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn of(reported: &[(&str, &str)]) -> usize {
        let mut history = History::default();
        let tasks = vec!["t".to_owned()];
        history.fact(1, "s", Fact::Believed { tasks });
        for (task, state) in reported {
            history.update(2, task, state, None);
        }
        check(&history.done()).count
    }

    #[test]
    fn missing_wrong_and_invented_tasks_are_detected() {
        assert_eq!(of(&[("t", "TASK_RUNNING")]), 0);
        assert_eq!(of(&[]), 1);
        assert_eq!(of(&[("t", "TASK_STAGING")]), 1);
        assert_eq!(of(&[("t", "TASK_RUNNING"), ("u", "TASK_RUNNING")]), 1);
    }
}
