//! A task's updates follow its lifecycle, whichever stream they arrive on.

use std::collections::BTreeMap;

use super::Finding;
use crate::clock::seconds;
use crate::history::{Record, Update, What};
use crate::work::book::is_terminal;

const PROMISE: &str = "task states never regress, and no healthy agent is unreachable";

/// A task's most advanced state, and the update that reported it.
struct Furthest<'a> {
    rank: u8,
    update: &'a Update,
}

pub fn check(records: &[Record]) -> Finding {
    let mut tasks: BTreeMap<&str, Furthest<'_>> = BTreeMap::new();
    let mut violations = Vec::new();
    let mut checked = 0;
    for record in records {
        let What::Event { update, .. } = &record.what else {
            continue;
        };
        let Some(update) = update else { continue };
        checked += 1;
        let at = seconds(record.at);
        if update.state == "TASK_UNREACHABLE" {
            violations.push(format!("{} is unreachable at {at:.3} s", update.task));
            continue;
        }
        let rank = rank(&update.state);
        match tasks.get_mut(update.task.as_str()) {
            Some(before) => {
                if let Some(problem) = goes_back(before, rank, update) {
                    let task = &update.task;
                    let (old, new) = (&before.update.state, &update.state);
                    violations.push(format!("{task}: {problem}, {old} to {new} at {at:.3} s"));
                }
                if rank > before.rank {
                    *before = Furthest { rank, update };
                }
            }
            None => {
                tasks.insert(&update.task, Furthest { rank, update });
            }
        }
    }
    Finding::new(PROMISE, checked, violations)
}

fn goes_back(before: &Furthest<'_>, rank: u8, update: &Update) -> Option<&'static str> {
    let is_same = update.uuid.is_some() && update.uuid == before.update.uuid;
    if is_same {
        // An update is resent until its acknowledgement reaches the agent.
        return (before.update.state != update.state).then_some("one UUID has two states");
    }
    if rank < before.rank {
        // An update for an earlier state may still be repeated, but only by its agent.
        let is_repeated = update.uuid.is_some() && !is_terminal(&before.update.state);
        return (!is_repeated).then_some("the state regressed");
    }
    let two_ends = rank == before.rank
        && is_terminal(&update.state)
        && before.update.state != update.state
        // The master forgets a task once its terminal update is acknowledged.
        && update.state != "TASK_UNKNOWN"
        && update.state != "TASK_LOST";
    two_ends.then_some("two terminal states")
}

fn rank(state: &str) -> u8 {
    match state {
        "TASK_STAGING" => 0,
        "TASK_STARTING" => 1,
        "TASK_RUNNING" | "TASK_KILLING" => 2,
        state if is_terminal(state) => 3,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn of(updates: &[(&str, Option<&str>)]) -> usize {
        let mut history = History::default();
        for (at, (state, uuid)) in (0..).zip(updates) {
            history.update(at, "t", state, *uuid);
        }
        check(&history.done()).count
    }

    #[test]
    fn updates_in_lifecycle_order_are_accepted() {
        let life = [
            ("TASK_STARTING", Some("a")),
            ("TASK_RUNNING", Some("b")),
            ("TASK_RUNNING", Some("b")),
            ("TASK_RUNNING", None),
            ("TASK_FINISHED", Some("c")),
            ("TASK_FINISHED", Some("c")),
        ];
        assert_eq!(of(&life), 0);
    }

    #[test]
    fn updates_out_of_lifecycle_order_are_detected() {
        let (running, finished) = ("TASK_RUNNING", "TASK_FINISHED");
        assert_eq!(of(&[(finished, Some("a")), (running, Some("b"))]), 1);
        assert_eq!(of(&[(finished, Some("a")), (running, None)]), 1);
        assert_eq!(of(&[(finished, Some("a")), ("TASK_FAILED", Some("b"))]), 1);
        assert_eq!(of(&[(running, Some("a")), (finished, Some("a"))]), 1);
        assert_eq!(of(&[(running, Some("a")), ("TASK_STAGING", None)]), 1);
        assert_eq!(of(&[("TASK_UNREACHABLE", None)]), 1);
    }
}
