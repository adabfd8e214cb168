//! The result of one check, and of all checks of a run.

use std::fmt;

use serde::Serialize;

/// The maximum number of violations listed per property. Further ones are only counted.
const LISTED: usize = 10;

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
    /// Why some or all items could not be checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl Finding {
    /// Creates a finding from the number of items checked and their violations.
    pub fn new(promise: &'static str, checked: u64, mut violations: Vec<String>) -> Self {
        let counted = Self::counted(promise, checked, violations.len() as u64);
        violations.truncate(LISTED);
        Self {
            violations,
            ..counted
        }
    }

    /// Creates a finding whose violations have no descriptions.
    pub fn counted(promise: &'static str, checked: u64, count: u64) -> Self {
        let status = match (count, checked) {
            (0, 0) => Status::Unchecked,
            (0, _) => Status::Ok,
            _ => Status::Broken,
        };
        Finding {
            promise,
            status,
            checked,
            violations: Vec::new(),
            count: count as usize,
            note: None,
        }
    }

    /// Gives the reason in case nothing was checked.
    #[must_use]
    pub fn unchecked_because(mut self, reason: &str) -> Self {
        self.note = (self.status == Status::Unchecked).then(|| reason.to_owned());
        self
    }

    /// Returns the lines below the promise.
    pub(crate) fn details(&self) -> impl Iterator<Item = String> {
        let more = self.count.saturating_sub(LISTED);
        let more = (more > 0 && !self.violations.is_empty()).then(|| format!("and {more} more"));
        self.violations
            .iter()
            .cloned()
            .chain(more)
            .chain(self.note.clone())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (word, promise) = (self.status.label(), self.promise);
        writeln!(f, "{word:<9} {promise} ({} checked)", self.checked)?;
        self.details()
            .try_for_each(|it| writeln!(f, "            {it}"))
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
        self.findings.iter().try_for_each(|it| write!(f, "{it}"))?;
        let word = if self.is_clean() { "clean" } else { "BROKEN" };
        match (self.unchecked(), self.findings.len()) {
            (0, _) => writeln!(f, "verdict: {word}"),
            (some, all) => writeln!(f, "verdict: {word} ({some} of {all} promises unchecked)"),
        }
    }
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
