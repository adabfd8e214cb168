//! A fault that leaves a majority of the masters intact causes no long stall.

use super::Finding;
use crate::clock::seconds;
use crate::history::{Record, What};
use crate::report::faults;

const PROMISE: &str = "no stall exceeds the limit while a majority is available";
/// The default limit, for histories that do not record one.
const LIMIT_SECONDS: f64 = 5.0;
/// These faults leave no majority, or slow everything down.
const EXCUSED: [&str; 5] = [
    "kill-all",
    "hung-majority",
    "hung-majority-disks",
    "rolling-restart",
    "slow-network",
];

pub fn check(records: &[Record]) -> Finding {
    let limit = limit(records);
    let faults = faults::of(records);
    let stalls = faults::stalls(records, &faults);
    let mut violations = Vec::new();
    for stall in stalls.iter().filter(|s| seconds(s.length()) > limit) {
        let during = |f: &&faults::Fault| f.begin < stall.end && stall.begin < f.end;
        let during: Vec<&faults::Fault> = faults.iter().filter(during).collect();
        // Two concurrent faults may leave no majority.
        let excused = match during.as_slice() {
            [only] => EXCUSED.contains(&only.kind.as_str()),
            _ => during.len() > 1,
        };
        if !excused {
            let what: Vec<String> = during
                .iter()
                .map(|f| format!("{}: {}", f.kind, f.detail))
                .collect();
            let (length, at) = (seconds(stall.length()), seconds(stall.begin));
            violations.push(format!("{length:.1} s at {at:.3} s, with {what:?}"));
        }
    }
    Finding::new(PROMISE, faults.len() as u64, violations)
}

fn limit(records: &[Record]) -> f64 {
    let reported = records.iter().find_map(|r| match &r.what {
        What::Run { settings } => settings["stall_limit"].as_f64(),
        _ => None,
    });
    reported.unwrap_or(LIMIT_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;
    use crate::history::{Outcome, Phase};

    const SECOND: u64 = 1_000_000_000;

    /// Checks a stall of this many seconds during these faults.
    fn of(length: u64, kinds: &[&str]) -> usize {
        let mut history = History::default();
        for (fault, kind) in (1..).zip(kinds) {
            for (at, phase) in [(20, Phase::Begin), (60, Phase::End)] {
                let what = What::Fault {
                    fault,
                    kind: (*kind).to_owned(),
                    phase,
                    detail: String::new(),
                };
                history.add(at * SECOND, "nemesis", what);
            }
        }
        for at in [10, 30, 30 + length] {
            history.accept(at * SECOND - 1, at * SECOND, "t", Outcome::Ok);
        }
        // No call is made between the start of the two faults and the first response.
        history.accept(20 * SECOND - 1, 20 * SECOND, "t", Outcome::Ok);
        history.accept(25 * SECOND - 1, 25 * SECOND, "t", Outcome::Ok);
        check(&history.done()).count
    }

    #[test]
    fn a_long_stall_with_a_majority_is_found() {
        assert_eq!(of(4, &["one-way"]), 0);
        assert_eq!(of(20, &["one-way"]), 1);
        assert_eq!(of(20, &["kill-all"]), 0);
        assert_eq!(of(20, &["kill-leader", "one-way"]), 0);
    }
}
