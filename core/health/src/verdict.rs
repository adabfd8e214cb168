//! The response of `GET /status`. It is a public API: fields may be added but not changed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// This many objects with the same problem are named, and the rest are counted.
pub(crate) const NAMED_MAX: usize = 5;

/// The result of a check. The values are the exit statuses of a monitoring plugin.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "CheckStatus")]
pub enum Status {
    /// The feature is not configured, which does not affect the verdict.
    Off = -1,
    Ok = 0,
    Warning = 1,
    Critical = 2,
    /// No problem was found, but some facts are hidden from the caller or unavailable.
    Unknown = 3,
}

/// The health of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    pub status: Status,
    pub checks: Vec<Check>,
}

/// The health of one part of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Check {
    pub name: String,
    pub status: Status,
    /// One line with the main facts and problems.
    pub detail: String,
    pub problems: Vec<Problem>,
    /// Whether the ACLs or a selected team may hide some problems.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// Something that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CheckProblem")]
pub struct Problem {
    /// A stable name for programs, such as `member_down`.
    pub kind: String,
    /// `Ok` marks a remark, which does not affect the verdict.
    pub status: Status,
    pub message: String,
    /// The number of affected objects.
    pub count: usize,
    /// The ID of the member or job, if the problem concerns only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<u64>,
    /// The alarm that the leader records while the problem lasts.
    #[serde(skip)]
    pub alarm: Option<Alarm>,
}

/// How a problem appears in the event timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarm {
    pub name: String,
    /// Whether the event is an error although the cluster still works.
    pub is_urgent: bool,
}

impl Verdict {
    /// Combines checks, of which the first is about the quorum. An unknown result of another check
    /// does not count, so that callers with few permissions also get a verdict.
    pub fn of(checks: Vec<Check>) -> Self {
        let statuses = checks.iter().map(|check| check.status);
        let worst = statuses.filter(|it| *it != Status::Unknown).max();
        let status = worst.max(checks.first().map(|check| check.status));
        Self {
            status: status.unwrap_or(Status::Unknown),
            checks,
        }
    }

    /// Returns the problems of all checks.
    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.checks.iter().flat_map(|check| &check.problems)
    }
}

impl Check {
    /// Creates a check without problems.
    pub fn new(name: &str, status: Status, detail: impl Into<String>) -> Self {
        Self {
            name: name.to_owned(),
            status,
            detail: detail.into(),
            problems: Vec::new(),
            is_partial: false,
        }
    }

    /// Adds a problem that the detail already covers.
    pub(crate) fn add(&mut self, problem: Problem) {
        if problem.status > Status::Ok {
            self.status = match self.status {
                Status::Unknown => problem.status,
                known => known.max(problem.status),
            };
        }
        self.problems.push(problem);
    }

    /// Adds a problem, and its message to the detail.
    pub(crate) fn report(&mut self, problem: Problem) {
        self.mention(&problem.message);
        self.add(problem);
    }

    pub(crate) fn mention(&mut self, text: &str) {
        if !self.detail.is_empty() {
            self.detail += "; ";
        }
        self.detail += text;
    }
}

impl Problem {
    pub(crate) fn new(kind: &str, status: Status, message: impl Into<String>) -> Self {
        Self {
            kind: kind.to_owned(),
            status,
            message: message.into(),
            count: 1,
            subject: None,
            alarm: None,
        }
    }

    pub(crate) fn times(self, count: usize) -> Self {
        Self { count, ..self }
    }

    pub(crate) fn about(self, id: u64) -> Self {
        let subject = Some(id);
        Self { subject, ..self }
    }

    /// Gives the problem an alarm, which is named after its kind and its subject.
    pub(crate) fn with_alarm(self) -> Self {
        self.with_urgent_alarm(false)
    }

    pub(crate) fn with_urgent_alarm(self, is_urgent: bool) -> Self {
        let name = match self.subject {
            Some(id) => format!("{}/{id}", self.kind),
            None => self.kind.clone(),
        };
        let alarm = Some(Alarm { name, is_urgent });
        Self { alarm, ..self }
    }
}

/// Returns a number with the words that fit it, such as "1 agent is".
pub(crate) fn counted(count: usize, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

/// Lists the first few names.
pub(crate) fn first_names(names: &[String]) -> String {
    let mut text = names[..names.len().min(NAMED_MAX)].join(", ");
    if names.len() > NAMED_MAX {
        text += " and others";
    }
    text
}
