//! Checks whether the history of one register is linearizable, given that each value is written
//! once.
//!
//! It is then known which write each read saw, and the check is simple (Gibbons and Korach,
//! "Testing shared memories", 1997). Take the earliest end and the latest start among a value's
//! calls. If the end comes first, the register must hold that value throughout the interval, and no
//! other value may be current then. Otherwise all its calls overlap, and they need one common
//! instant without another value. Registers are independent, so each is checked separately. Tests
//! compare the results with an exhaustive search.

use std::collections::BTreeMap;

/// An operation on a register. `None` is its initial value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    Write(Option<u64>),
    Read(Option<u64>),
}

/// A call with its start and end times. A write with an unknown outcome ends when the first read
/// that saw it ends; a write that no read saw is omitted.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub begin: u64,
    pub end: u64,
    pub act: Act,
}

/// A summary of all calls that write or read one value.
#[derive(Debug, Clone, Copy)]
struct Life {
    value: Option<u64>,
    written: Option<u64>,
    first_end: u64,
    last_begin: u64,
    first_read: u64,
}

impl Life {
    /// Returns whether the register must hold this value throughout the interval.
    fn must_hold(&self) -> bool {
        self.first_end < self.last_begin
    }
}

/// Looks for an order in which each call takes effect between its start and its end.
///
/// # Errors
/// If there is none, returns the time and the conflicting values.
pub fn check(calls: &[Call]) -> Result<(), (u64, String)> {
    let lives = lives(calls);
    for life in &lives {
        let Some(written) = life.written else {
            let value = life.value;
            return Err((
                life.first_read,
                format!("{value:?} was read but never written"),
            ));
        };
        if life.first_read < written {
            let value = life.value;
            return Err((
                life.first_read,
                format!("{value:?} was read before it was written"),
            ));
        }
    }
    let (mut held, short): (Vec<Life>, Vec<Life>) = lives.into_iter().partition(Life::must_hold);
    held.sort_by_key(|l| l.first_end);
    for pair in held.windows(2) {
        let (a, b) = (pair[0], pair[1]);
        if b.first_end < a.last_begin {
            let (a, b_value) = (a.value, b.value);
            let text = format!("{a:?} and {b_value:?} were the value at the same time");
            return Err((b.first_end, text));
        }
    }
    // The intervals in `held` do not overlap, so only the last one that starts before this value's
    // latest call can conflict with it.
    for life in short {
        let place = held.partition_point(|h| h.first_end < life.last_begin);
        let around = place.checked_sub(1).map(|p| held[p]);
        if let Some(around) = around.filter(|h| life.first_end < h.last_begin) {
            let (value, other) = (life.value, around.value);
            let text =
                format!("{value:?} was written and overwritten while {other:?} was the value");
            return Err((life.last_begin, text));
        }
    }
    Ok(())
}

fn lives(calls: &[Call]) -> Vec<Life> {
    let mut lives: BTreeMap<Option<u64>, Life> = BTreeMap::new();
    // Shift all times by one, to leave time zero for the initial value.
    let later = |call: &Call| Call {
        begin: call.begin.saturating_add(1),
        end: call.end.saturating_add(1),
        act: call.act,
    };
    let initial = Call {
        begin: 0,
        end: 0,
        act: Act::Write(None),
    };
    for call in [initial].into_iter().chain(calls.iter().map(later)) {
        let (Act::Write(value) | Act::Read(value)) = call.act;
        let life = lives.entry(value).or_insert(Life {
            value,
            written: None,
            first_end: u64::MAX,
            last_begin: 0,
            first_read: u64::MAX,
        });
        life.first_end = life.first_end.min(call.end);
        life.last_begin = life.last_begin.max(call.begin);
        match call.act {
            Act::Write(_) => life.written = Some(call.begin),
            Act::Read(_) => life.first_read = life.first_read.min(call.end),
        }
    }
    lives.into_values().collect()
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::search;
    use super::*;

    fn write(begin: u64, end: u64, value: u64) -> Call {
        let act = Act::Write(Some(value));
        Call { begin, end, act }
    }

    fn read(begin: u64, end: u64, value: Option<u64>) -> Call {
        let act = Act::Read(value);
        Call { begin, end, act }
    }

    #[test]
    fn overlapping_calls_may_take_effect_in_any_order() {
        let calls = [
            write(1, 10, 1),
            write(1, 9, 2),
            read(11, 12, Some(1)),
            read(2, 3, None),
        ];
        assert!(check(&calls).is_ok());
        assert!(check(&[]).is_ok());
    }

    #[test]
    fn a_stale_read_is_found() {
        let calls = [write(1, 2, 1), write(3, 4, 2), read(5, 6, Some(1))];
        assert!(check(&calls).is_err());
    }

    #[test]
    fn a_lost_write_is_found() {
        assert!(check(&[write(1, 2, 1), read(3, 4, None)]).is_err());
    }

    #[test]
    fn overwritten_value_that_reappears_is_detected() {
        // The two writes overlap, but consecutive reads see them in both orders.
        let calls = [
            write(1, 100, 1),
            write(1, 100, 2),
            read(10, 11, Some(1)),
            read(12, 13, Some(2)),
            read(14, 15, Some(1)),
        ];
        assert!(check(&calls).is_err());
    }

    #[test]
    fn read_of_an_unwritten_or_future_value_is_detected() {
        assert!(check(&[read(1, 2, Some(7))]).is_err());
        assert!(check(&[read(1, 2, Some(7)), write(3, 4, 7)]).is_err());
    }

    /// On random short histories, both methods must agree, and both results must occur.
    #[test]
    fn checker_agrees_with_an_exhaustive_search() {
        let mut answers = [0, 0];
        for seed in 0..20_000 {
            let mut random = StdRng::seed_from_u64(seed);
            let writes = random.random_range(1..5);
            let mut calls = Vec::new();
            for number in 0..random.random_range(2..9) {
                let begin = random.random_range(1..40);
                let end = begin + random.random_range(1..12);
                if number < writes {
                    calls.push(write(begin, end, number));
                } else {
                    let value = random.random_range(0..=writes);
                    calls.push(read(begin, end, value.checked_sub(1)));
                }
            }
            let expected = search::is_linearizable(&calls);
            assert_eq!(check(&calls).is_ok(), expected, "seed {seed}: {calls:?}");
            answers[usize::from(expected)] += 1;
        }
        assert!(answers.iter().all(|count| *count > 1_000), "{answers:?}");
    }
}
