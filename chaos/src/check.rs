//! Checks a history, with one file per property.

mod catch_up;
mod digests;
mod jobs;
mod launches;
mod linearizable;
mod long_lived;
mod processes;
mod reconciliation;
mod registers;
#[cfg(test)]
mod search;
mod sets;
mod settles;
mod sharing;
mod stalls;
mod streams;
#[cfg(test)]
mod testing;
mod updates;
mod views;

use std::fmt;

use serde::Serialize;

use crate::history::Record;

/// The maximum number of violations listed per property. Further ones are only counted.
const TOLD: usize = 10;

/// The result of one checker.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    pub promise: &'static str,
    /// The number of items checked. Zero means that nothing was proved.
    pub checked: u64,
    pub violations: Vec<String>,
    /// The number of violations, including unlisted ones.
    pub count: usize,
}

impl Finding {
    /// Creates a finding from the number of items checked and their violations.
    pub fn new(promise: &'static str, checked: u64, mut violations: Vec<String>) -> Self {
        let count = violations.len();
        violations.truncate(TOLD);
        Finding {
            promise,
            checked,
            violations,
            count,
        }
    }
}

/// All findings.
#[derive(Debug, Clone, Serialize)]
pub struct Verdict {
    pub findings: Vec<Finding>,
}

impl Verdict {
    /// Returns whether no property was violated.
    pub fn is_clean(&self) -> bool {
        self.findings.iter().all(|f| f.count == 0)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            let word = if finding.count == 0 {
                "ok    "
            } else {
                "BROKEN"
            };
            writeln!(
                f,
                "{word} {} ({} checked)",
                finding.promise, finding.checked
            )?;
            for violation in &finding.violations {
                writeln!(f, "         {violation}")?;
            }
            if finding.count > finding.violations.len() {
                let more = finding.count - finding.violations.len();
                writeln!(f, "         and {more} more")?;
            }
        }
        let word = if self.is_clean() { "clean" } else { "BROKEN" };
        writeln!(f, "verdict: {word}")
    }
}

/// Checks a history that is sorted by time.
pub fn check(records: &[Record]) -> Verdict {
    let findings = vec![
        registers::check(records),
        launches::check(records),
        sets::check(records),
        streams::check(records),
        updates::check(records),
        long_lived::check(records),
        reconciliation::check(records),
        views::check(records),
        jobs::check(records),
        sharing::check(records),
        digests::check(records),
        catch_up::check(records),
        processes::check(records),
        stalls::check(records),
        settles::check(records),
    ];
    Verdict { findings }
}
