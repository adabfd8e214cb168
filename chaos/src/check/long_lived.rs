//! Long-lived tasks survive all faults: each is the same process from start to end.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use crate::history::{Fact, Record, TaskKind, What};

const PROMISE: &str = "long-lived tasks are the same processes at the end";

pub fn check(records: &[Record]) -> Finding {
    let mut long: BTreeSet<&str> = BTreeSet::new();
    let mut alive: BTreeMap<&str, bool> = BTreeMap::new();
    let mut started: BTreeSet<&str> = BTreeSet::new();
    for record in records {
        match &record.what {
            What::Wanted { task, kind } if *kind == TaskKind::Long => {
                long.insert(task);
            }
            What::Final { fact } => match fact {
                Fact::Alive {
                    task, alive: is, ..
                } => {
                    alive.insert(task, *is);
                }
                Fact::Start { task, .. } => {
                    started.insert(task);
                }
                _ => {}
            },
            _ => {}
        }
    }
    let mut violations = Vec::new();
    let of_interest = long.intersection(&started);
    let mut checked = 0;
    for task in of_interest {
        checked += 1;
        match alive.get(task) {
            Some(true) => {}
            Some(false) => violations.push(format!("the process of {task} is gone")),
            None => violations.push(format!("the process of {task} was not checked")),
        }
    }
    Finding::new(PROMISE, checked, violations)
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn of(alive: Option<bool>) -> usize {
        let mut history = History::default();
        history.wanted(0, "t", TaskKind::Long);
        history.start("t", 5);
        if let Some(alive) = alive {
            let (task, pid) = ("t".to_owned(), 5);
            history.fact(9, "run", Fact::Alive { task, pid, alive });
        }
        check(&history.done()).count
    }

    #[test]
    fn missing_long_lived_process_is_detected() {
        assert_eq!(of(Some(true)), 0);
        assert_eq!(of(Some(false)), 1);
        assert_eq!(of(None), 1);
    }
}
