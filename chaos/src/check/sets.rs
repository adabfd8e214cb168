//! Reservations and volumes behave as sets: added elements are present, and removed ones are
//! absent.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use caprock_findings::checks::{self, Known};

use super::Finding;
use crate::history::{Fact, Op, Outcome, Record, What};

const PROMISE: &str = "no acknowledged reservation or volume is lost, and no removed one reappears";

pub fn check(records: &[Record]) -> Finding {
    let known = known(records);
    let mut found: BTreeSet<&str> = BTreeSet::new();
    let mut was_read = false;
    for record in records {
        if let What::Final {
            fact: Fact::Elements { elements, .. },
        } = &record.what
        {
            was_read = true;
            found.extend(elements.iter().map(String::as_str));
        }
    }
    let violations = match was_read || known.is_empty() {
        true => checks::set(&known, &found),
        false => vec!["the final elements were not read".to_owned()],
    };
    Finding::new(PROMISE, known.len() as u64, violations)
}

fn known(records: &[Record]) -> BTreeMap<&str, Known> {
    let mut known: BTreeMap<&str, Known> = BTreeMap::new();
    let mut calls: HashMap<u64, (&str, Known, Option<Known>)> = HashMap::new();
    for record in records {
        match &record.what {
            What::Invoke { call, op } => {
                let (element, then) = match op {
                    Op::Add { element } => (element, Known::There),
                    Op::Take { element } => (element, Known::Gone),
                    _ => continue,
                };
                let before = known.insert(element, Known::Open);
                calls.insert(*call, (element, then, before));
            }
            What::Complete { call, outcome, .. } => {
                let Some((element, then, before)) = calls.remove(call) else {
                    continue;
                };
                let now = match outcome {
                    Outcome::Ok => then,
                    Outcome::Fail => before.unwrap_or(Known::Gone),
                    Outcome::Unknown => Known::Open,
                };
                known.insert(element, now);
            }
            _ => {}
        }
    }
    known
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn of(calls: &[(bool, Outcome)], there: bool) -> usize {
        let mut history = History::default();
        for (at, (adds, outcome)) in (0..).step_by(2).zip(calls) {
            let element = "ports/a/1".to_owned();
            let op = if *adds {
                Op::Add { element }
            } else {
                Op::Take { element }
            };
            history.call(at, at + 1, op, *outcome, None);
        }
        let elements = there.then(|| "ports/a/1".to_owned()).into_iter().collect();
        let family = "ports".to_owned();
        history.fact(1000, "reserver", Fact::Elements { family, elements });
        check(&history.done()).count
    }

    #[test]
    fn acknowledged_additions_and_removals_persist() {
        use Outcome::{Fail, Ok, Unknown};
        assert_eq!(of(&[(true, Ok)], true), 0);
        assert_eq!(of(&[(true, Ok)], false), 1);
        assert_eq!(of(&[(true, Ok), (false, Ok)], false), 0);
        assert_eq!(of(&[(true, Ok), (false, Ok)], true), 1);
        assert_eq!(of(&[(true, Ok), (false, Fail)], false), 1);
        assert_eq!(of(&[(true, Fail)], true), 1);
        for there in [true, false] {
            assert_eq!(of(&[(true, Unknown)], there), 0);
            assert_eq!(of(&[(true, Ok), (false, Unknown)], there), 0);
        }
        assert_eq!(of(&[], true), 1, "never requested");
    }
}
