//! Weights, quotas, jobs and secrets are linearizable registers.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Finding;
use super::linearizable::{self, Act, Call};
use crate::clock::seconds;
use crate::history::{Op, Outcome, Record, Registers, What};

const PROMISE: &str =
    "weights, quotas, jobs and secrets are linearizable, and no acknowledged write is lost";

/// A call and its outcome.
struct Done<'a> {
    begin: u64,
    op: &'a Op,
    end: Option<(u64, Outcome, Option<&'a Registers>)>,
}

pub fn check(records: &[Record]) -> Finding {
    let calls = calls(records);
    let keys: BTreeSet<&str> = calls
        .iter()
        .filter_map(|c| match c.op {
            Op::Write { key, .. } => Some(key.as_str()),
            _ => None,
        })
        .collect();
    let mut violations = Vec::new();
    let mut checked = 0;
    for key in keys {
        let of_key = of_key(&calls, key, &mut violations);
        checked += of_key.len() as u64;
        if let Err((at, why)) = linearizable::check(&of_key) {
            violations.push(format!("{key} at {:.3} s: {why}", seconds(at)));
        }
    }
    Finding::new(PROMISE, checked, violations)
}

fn calls(records: &[Record]) -> Vec<Done<'_>> {
    let mut places: HashMap<u64, usize> = HashMap::new();
    let mut calls: Vec<Done<'_>> = Vec::new();
    for record in records {
        match &record.what {
            What::Invoke { call, op } if matches!(op, Op::Write { .. } | Op::Read { .. }) => {
                places.insert(*call, calls.len());
                let begin = record.at;
                calls.push(Done {
                    begin,
                    op,
                    end: None,
                });
            }
            What::Complete {
                call,
                outcome,
                read,
                ..
            } => {
                if let Some(place) = places.remove(call) {
                    calls[place].end = Some((record.at, *outcome, read.as_ref()));
                }
            }
            _ => {}
        }
    }
    calls
}

/// Returns the calls that concern one key. Rejected writes are omitted, as are unanswered writes
/// whose value was never read, which may never have taken effect.
fn of_key(calls: &[Done<'_>], key: &str, violations: &mut Vec<String>) -> Vec<Call> {
    let reads = calls.iter().filter_map(|c| read_of(c, key));
    let mut read: BTreeMap<u64, u64> = BTreeMap::new();
    for (end, value) in reads {
        if let Some(value) = value {
            let first = read.entry(value).or_insert(end);
            *first = end.min(*first);
        }
    }
    let mut of_key = Vec::new();
    for call in calls {
        let begin = call.begin;
        match call.op {
            Op::Write { key: of, value } if of == key => {
                let act = Act::Write(Some(*value));
                match call.end {
                    Some((end, Outcome::Ok, _)) => {
                        of_key.push(Call { begin, end, act });
                    }
                    Some((_, Outcome::Fail, _)) => {
                        if let Some(at) = read.get(value) {
                            let at = seconds(*at);
                            violations.push(format!("{key}: rejected {value} was read at {at:.3}"));
                        }
                    }
                    Some((_, Outcome::Unknown, _)) | None => {
                        // The write took effect before the first read that saw it ended.
                        if let Some(end) = read.get(value) {
                            let end = (*end).max(begin);
                            of_key.push(Call { begin, end, act });
                        }
                    }
                }
            }
            _ => {
                if let Some((end, value)) = read_of(call, key) {
                    let act = Act::Read(value);
                    of_key.push(Call { begin, end, act });
                }
            }
        }
    }
    of_key
}

/// Returns the end time of a read of this key's family, and the key's value in it.
fn read_of(call: &Done<'_>, key: &str) -> Option<(u64, Option<u64>)> {
    let Op::Read { family } = call.op else {
        return None;
    };
    let (end, _, read) = call.end?;
    let of_family = key.split_once('/').is_some_and(|(f, _)| f == family);
    of_family.then(|| read.map(|r| (end, r.get(key).copied())))?
}

#[cfg(test)]
mod tests {
    use super::super::testing::{History, registers};
    use super::*;
    use crate::history::Outcome::{Fail, Ok, Unknown};

    fn write(value: u64) -> Op {
        let key = "weight/a".to_owned();
        Op::Write { key, value }
    }

    fn read() -> Op {
        let family = "weight".to_owned();
        Op::Read { family }
    }

    fn history(outcome: Outcome, seen: Option<u64>) -> History {
        let mut history = History::default();
        history.call(0, 1, write(1), outcome, None);
        let read_of = registers("weight/a", seen);
        history.call(2, 3, read(), Ok, Some(read_of));
        history
    }

    #[test]
    fn reads_of_written_values_are_accepted() {
        assert_eq!(check(&history(Ok, Some(1)).done()).count, 0);
        assert_eq!(check(&history(Unknown, Some(1)).done()).count, 0);
        assert_eq!(check(&history(Unknown, None).done()).count, 0);
        assert_eq!(check(&history(Fail, None).done()).count, 0);
    }

    #[test]
    fn lost_stale_and_refused_writes_are_found() {
        assert_eq!(check(&history(Ok, None).done()).count, 1);
        assert!(check(&history(Fail, Some(1)).done()).count > 0);
        let mut stale = history(Ok, Some(1));
        stale.call(4, 5, write(2), Ok, None);
        stale.call(6, 7, read(), Ok, Some(registers("weight/a", Some(1))));
        assert_eq!(check(&stale.done()).count, 1);
    }

    #[test]
    fn keys_of_another_family_are_not_read() {
        let mut history = history(Ok, Some(1));
        let family = "quota".to_owned();
        history.call(4, 5, Op::Read { family }, Ok, Some(Registers::new()));
        assert_eq!(check(&history.done()).count, 0);
    }
}
