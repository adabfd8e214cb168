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
use crate::operator;

/// The maximum number of violations listed per property. Further ones are only counted.
const TOLD: usize = 10;

/// What a run has shown about one promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Ok,
    /// The history has nothing to which the promise applies.
    Unchecked,
    Broken,
}

impl Status {
    /// Returns the word that the text and the page show.
    pub fn label(self) -> &'static str {
        match self {
            Status::Ok => "ok",
            Status::Unchecked => "unchecked",
            Status::Broken => "BROKEN",
        }
    }
}

/// The result of one checker.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    pub promise: &'static str,
    pub status: Status,
    /// The number of items checked.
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
        let status = match (count, checked) {
            (0, 0) => Status::Unchecked,
            (0, _) => Status::Ok,
            _ => Status::Broken,
        };
        Finding {
            promise,
            status,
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
        self.findings.iter().all(|f| f.status != Status::Broken)
    }

    /// Returns the number of promises about which the run proves nothing.
    pub fn unchecked(&self) -> usize {
        let is_unchecked = |f: &&Finding| f.status == Status::Unchecked;
        self.findings.iter().filter(is_unchecked).count()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for finding in &self.findings {
            let (word, promise) = (finding.status.label(), finding.promise);
            writeln!(f, "{word:<9} {promise} ({} checked)", finding.checked)?;
            for violation in &finding.violations {
                writeln!(f, "            {violation}")?;
            }
            if finding.count > finding.violations.len() {
                let more = finding.count - finding.violations.len();
                writeln!(f, "            and {more} more")?;
            }
        }
        let word = if self.is_clean() { "clean" } else { "BROKEN" };
        match (self.unchecked(), self.findings.len()) {
            (0, _) => writeln!(f, "verdict: {word}"),
            (some, all) => writeln!(f, "verdict: {word} ({some} of {all} promises unchecked)"),
        }
    }
}

/// Checks a history that is sorted by time.
pub fn check(records: &[Record]) -> Verdict {
    let events = operator::check::events(records);
    if !events.is_empty() {
        return operator::check::check(&events);
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promise_that_was_checked_zero_times_is_not_ok() {
        let findings = vec![Finding::new("a", 2, vec![]), Finding::new("b", 0, vec![])];
        let verdict = Verdict { findings };
        assert_eq!(
            verdict.to_string(),
            "ok        a (2 checked)\nunchecked b (0 checked)\n\
             verdict: clean (1 of 2 promises unchecked)\n"
        );
    }

    #[test]
    fn violation_breaks_a_promise_even_without_a_checked_item() {
        let findings = vec![Finding::new("a", 0, vec!["no result".to_owned()])];
        assert!(!Verdict { findings }.is_clean());
    }
}
