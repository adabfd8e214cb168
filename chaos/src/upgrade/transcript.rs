//! What commands have returned, and how a script would notice that it has changed.
//!
//! A new field or line breaks no script, so only what is missing or different counts.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Output;

use anyhow::Result;
use clap::ValueEnum;
use serde_json::Value;

use super::cli::script_line;
use crate::world::World;

/// The fields of a script's own objects that are the same in every run. The others have IDs,
/// times and addresses.
const STABLE: [&str; 17] = [
    "changes",
    "desired",
    "exit_code",
    "failures",
    "healthy",
    "kind",
    "labels",
    "name",
    "paused",
    "priority",
    "ready",
    "reason",
    "spec",
    "state",
    "tasks",
    "user",
    "version",
];
/// The fields that depend on the agent or on timing even in their presence or their keys.
const IGNORED: [&str; 6] = [
    "cpu_ms",
    "expected_ms",
    "hostnames",
    "notes",
    "peak_mem_bytes",
    // It can be `progressing` after `--wait` has returned. `deployments` has the lasting result.
    "rollout",
];

/// What is compared of a command's output, besides its exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    /// Nothing
    Status,
    /// The lines of a task's output
    Lines,
    /// The first column of a table
    Rows,
    /// JSON, with all of its values
    Exact,
    /// JSON about the script's own objects: fields, lengths of lists, and the stable values
    Own,
    /// JSON that the rest of the workload changes: only the fields and their types
    Fields,
}

/// The result of one command.
#[derive(Debug)]
pub(super) struct Step {
    kind: Kind,
    pub status: Option<i32>,
    value: Value,
    pub errors: String,
}

impl Step {
    /// Runs a line in which `$NAME` is `name`. The result does not depend on that name.
    pub async fn run(
        world: &World,
        program: &Path,
        name: &str,
        (kind, line): (Kind, &str),
    ) -> Result<Self> {
        let output = Box::pin(script_line(world, program, name, line)).await?;
        Ok(Self::new(kind, name, &output))
    }

    fn new(kind: Kind, name: &str, output: &Output) -> Self {
        let text = String::from_utf8_lossy(&output.stdout).replace(name, "NAME");
        let set_of = |part: fn(&str) -> &str| {
            let parts = text.lines().map(|line| (part(line).to_owned(), true));
            parts.collect::<Value>()
        };
        let value = match kind {
            Kind::Status => Value::Null,
            Kind::Lines => set_of(without_task_id),
            Kind::Rows => set_of(|line| line.split_whitespace().next().unwrap_or_default()),
            // Text that is not JSON differs from any document.
            Kind::Exact | Kind::Own | Kind::Fields => {
                serde_json::from_str(&text).unwrap_or_else(|_| Value::from(text.as_str()))
            }
        };
        Self {
            kind,
            status: output.status.code(),
            value,
            errors: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        }
    }

    fn differences(&self, new: &Self) -> Vec<String> {
        if self.status != new.status {
            let [before, after] = [self, new].map(|it| it.status.unwrap_or(-1));
            let errors = &new.errors;
            return vec![format!("exits with {after} instead of {before}: {errors}")];
        }
        differences(self.kind, "", &self.value, &new.value)
    }
}

/// Removes the prefix that `job logs` gives the lines of a job with several tasks.
fn without_task_id(line: &str) -> &str {
    match line.split_once(": ") {
        Some((task, rest)) if task.starts_with("NAME") => rest,
        _ => line,
    }
}

/// The results of commands, by a description of each.
pub(super) type Transcript = BTreeMap<String, Step>;

/// Describes everything in the old transcript that the new one lacks, or has differently.
pub(super) fn compare(old: &Transcript, new: &Transcript) -> Vec<String> {
    let mut found = Vec::new();
    for (what, before) in old {
        let texts = match new.get(what) {
            Some(after) => before.differences(after),
            None => vec!["was not reached".to_owned()],
        };
        found.extend(texts.iter().map(|text| format!("{what}: {text}")));
    }
    found
}

fn differences(kind: Kind, path: &str, old: &Value, new: &Value) -> Vec<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old
            .iter()
            .filter(|(key, _)| kind == Kind::Exact || !IGNORED.contains(&key.as_str()))
            .flat_map(|(key, before)| {
                let path = format!("{path}.{key}");
                let is_stable = kind == Kind::Own && STABLE.contains(&key.as_str());
                let kind = if is_stable { Kind::Exact } else { kind };
                match new.get(key) {
                    Some(after) => differences(kind, &path, before, after),
                    None => vec![format!("{path} is missing")],
                }
            })
            .collect(),
        // The rows come and go, and have optional fields, so the most similar two decide.
        (Value::Array(old), Value::Array(new)) if kind == Kind::Fields => {
            let path = format!("{path}[]");
            let mut fewest: Option<Vec<String>> = None;
            for (before, after) in old.iter().flat_map(|a| new.iter().map(move |b| (a, b))) {
                let found = differences(kind, &path, before, after);
                if found.is_empty() {
                    return found;
                }
                if fewest.as_ref().is_none_or(|it| found.len() < it.len()) {
                    fewest = Some(found);
                }
            }
            fewest.unwrap_or_default()
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => old
            .iter()
            .zip(new)
            .enumerate()
            .flat_map(|(at, (a, b))| differences(kind, &format!("{path}[{at}]"), a, b))
            .collect(),
        _ if is_equivalent(kind, old, new) => Vec::new(),
        _ => vec![format!("{path} is {new} instead of {old}")],
    }
}

fn is_equivalent(kind: Kind, old: &Value, new: &Value) -> bool {
    let has_same_type = std::mem::discriminant(old) == std::mem::discriminant(new);
    match kind {
        Kind::Fields => has_same_type || old.is_null() || new.is_null(),
        Kind::Own => has_same_type && !old.is_array(),
        Kind::Status | Kind::Lines | Kind::Rows | Kind::Exact => old == new,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn transcript(kind: Kind, name: &str, status: i32, text: &str) -> Transcript {
        let output = Output {
            status: ExitStatus::from_raw(status << 8),
            stdout: text.into(),
            stderr: b"why".to_vec(),
        };
        [("a".to_owned(), Step::new(kind, name, &output))].into()
    }

    fn found(kind: Kind, old: &str, new: &str) -> String {
        let old = transcript(kind, "one", 0, old);
        compare(&old, &transcript(kind, "two", 0, new)).join("; ")
    }

    #[test]
    fn other_exit_status_and_missing_command_are_reported() {
        let old = transcript(Kind::Status, "one", 0, "");
        let new = transcript(Kind::Status, "two", 1, "");
        assert_eq!(compare(&old, &new), ["a: exits with 1 instead of 0: why"]);
        assert_eq!(compare(&old, &Transcript::new()), ["a: was not reached"]);
    }

    #[test]
    fn what_a_script_would_notice_is_reported() {
        for (kind, old, new, expected) in [
            (Kind::Own, r#"{"id":1}"#, "{}", ".id is missing"),
            (Kind::Own, r#"{"id":1}"#, r#"{"id":"1"}"#, "instead of 1"),
            (Kind::Own, r#"{"state":1}"#, r#"{"state":2}"#, ".state is 2"),
            (Kind::Own, "[1]", "[1,2]", "is [1,2] instead of [1]"),
            (Kind::Own, "[1]", "job 1", "instead of [1]"),
            (Kind::Exact, r#"[{"a":1}]"#, r#"[{"a":2}]"#, "[0].a is 2"),
            (Kind::Exact, r#"{"count":1}"#, "{}", ".count is missing"),
            (Kind::Fields, r#"[{"a":1}]"#, r#"[{"b":1}]"#, "[].a is miss"),
            (Kind::Lines, "1", "2", ".1 is missing"),
            (Kind::Rows, "0 ok\n1 ok", "0 ok", ".1 is missing"),
        ] {
            let text = found(kind, old, new);
            assert!(text.contains(expected), "{old} and {new}: {text}");
        }
    }

    #[test]
    fn additions_and_what_differs_in_every_run_are_not_reported() {
        for (kind, old, new) in [
            (Kind::Own, r#"{"id":1}"#, r#"{"id":2,"new":3}"#),
            (Kind::Own, r#"{"name":"one-a"}"#, r#"{"name":"two-a"}"#),
            (Kind::Own, r#"{"notes":["a"]}"#, "{}"),
            (Kind::Fields, r#"[{"a":1,"b":1},{"a":1}]"#, r#"[{"a":2}]"#),
            (Kind::Fields, r#"[{"a":1}]"#, r#"[{"a":null}]"#),
            (Kind::Lines, "one.1.0: a", "two.7.0: a\ntwo.7.0: b"),
            (Kind::Rows, "0 10:00", "0 10:05\n1 10:05"),
        ] {
            assert_eq!(found(kind, old, new), "", "{old} and {new}");
        }
    }
}
