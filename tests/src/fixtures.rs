//! What released versions have stored on disk, kept in `tests/fixtures/<commit>/`:
//!
//! | File | What it is |
//! |---|---|
//! | `masters.tar.gz` | the data directories of three members, which died after some elections |
//! | `agent.tar.gz` | the work directory of an agent, which died while its tasks ran |
//! | `snapshot` | a snapshot file |
//! | `expected.json` | what that release read from these files, and its API responses |
//!
//! `script/release/make-fixtures` makes them; `end_to_end/fixtures.rs` opens them.
//! Releases that have jobs and certificates also have the files of [`secure`].
//! `tests/scenarios/main.py` describes the other files.

pub mod secure;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use caprock_client::Operator;
use serde_json::{Map, Value, json};

use crate::process::binary;

/// The members' ports when a fixture is created. Tests never get such low ports, so they are unused
/// when it is opened.
pub const MASTER_PORTS: [u16; 3] = [9_051, 9_052, 9_053];
/// The port of the agent whose work directory is kept. It uses the same port when it returns.
pub const WORKER_PORT: u16 = 9_054;
/// The name in that agent's attributes.
pub const WORKER: &str = "worker";
/// Calls of the v1 API whose answers depend on nothing but the log.
const CALLS: [&str; 10] = [
    "GET_AGENTS",
    "GET_FRAMEWORKS",
    "GET_EXECUTORS",
    "GET_OPERATIONS",
    "GET_TASKS",
    "GET_ROLES",
    "GET_WEIGHTS",
    "GET_QUOTA",
    "GET_MAINTENANCE_STATUS",
    "GET_MAINTENANCE_SCHEDULE",
];
/// Legacy endpoints whose responses depend only on the log.
const PATHS: [&str; 8] = [
    "/slaves",
    "/frameworks",
    "/tasks?limit=1000",
    "/roles",
    "/weights",
    "/quota",
    "/maintenance/schedule",
    "/maintenance/status",
];

/// Returns the directory of the release with this commit.
pub fn release(commit: &str) -> PathBuf {
    root().join(commit)
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures")
}

/// Returns the directory of each release that has the files above.
pub fn releases() -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root())? {
        found.push(entry?.path());
    }
    found.retain(|release| release.join("expected.json").exists());
    found.sort();
    Ok(found)
}

/// Reads the expected results of a release.
pub fn expected(release: &Path) -> Result<Value> {
    let text = std::fs::read(release.join("expected.json"))?;
    Ok(serde_json::from_slice(&text)?)
}

/// Archives these subdirectories of a directory.
pub fn pack(archive: &Path, dir: &Path, names: &[String]) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.arg("--create").arg("--gzip").arg("--file").arg(archive);
    // RocksDB's info logs are not data.
    tar.args(["--exclude=LOG", "--exclude=LOG.old.*"]);
    tar.arg("--directory").arg(dir).args(names);
    ended_well(&mut tar)
}

/// Unpacks such an archive into a directory.
pub fn unpack(archive: &Path, dir: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.arg("--extract")
        .arg("--gzip")
        .arg("--file")
        .arg(archive);
    tar.arg("--directory").arg(dir);
    ended_well(&mut tar)
}

fn ended_well(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {said}");
    Ok(())
}

/// Returns what the binary under test reads from a member's data directory, without changing it.
pub fn read_directory(dir: &Path) -> Result<Value> {
    let read = tool(&["quorum", "recover", "-o", "json", "--data-dir"], dir)?;
    // The other fields depend on the path and the time.
    Ok(parts(
        &read,
        &[
            "member_id",
            "cluster_id",
            "epoch",
            "term",
            "snapshot_index",
            "last_index",
            "last_term",
            "uncertain",
            "digest",
            "counts",
        ],
    ))
}

/// Returns what the binary under test reads from a snapshot file.
pub fn read_snapshot(file: &Path) -> Result<Value> {
    let read = tool(&["snapshot", "inspect", "-o", "json"], file)?;
    Ok(parts(
        &read,
        &[
            "format",
            "saved_at_ms",
            "cluster_id",
            "epoch",
            "term",
            "index",
            "members",
            "digest",
            "digest_verified",
            "counts",
        ],
    ))
}

fn tool(arguments: &[&str], path: &Path) -> Result<Value> {
    let output = Command::new(binary()).args(arguments).arg(path).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{arguments:?} {path:?}: {said}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn parts(of: &Value, names: &[&str]) -> Value {
    let parts = names
        .iter()
        .map(|name| ((*name).to_owned(), of[name].clone()));
    Value::Object(parts.collect())
}

/// Returns the leader's responses about everything in the log.
pub async fn answers(operator: &Operator) -> Result<Map<String, Value>> {
    let mut answers = Map::new();
    for call in CALLS {
        let question = json!({ "type": call }).to_string();
        let answer = operator.post_path("/api/v1", question).await;
        let answer = answer.with_context(|| call.to_owned())?;
        answers.insert(call.to_owned(), serde_json::from_slice(&answer)?);
    }
    for path in PATHS {
        let answer = operator.get_path(path).await;
        let answer = answer.with_context(|| path.to_owned())?;
        answers.insert(path.to_owned(), serde_json::from_slice(&answer)?);
    }
    Ok(answers)
}

/// Lists the parts of an old response that are missing or different in a new one. Additions are
/// allowed.
pub fn missing(old: &Value, new: &Value) -> Vec<String> {
    let mut found = Vec::new();
    compare("", old, new, &mut found);
    found
}

fn compare(at: &str, old: &Value, new: &Value, found: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (name, value) in old {
                let at = format!("{at}/{name}");
                compare(&at, value, new.get(name).unwrap_or(&Value::Null), found);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (place, (old, new)) in old.iter().zip(new).enumerate() {
                compare(&format!("{at}/{place}"), old, new, found);
            }
        }
        _ if old == new => {}
        _ => found.push(format!("{at}: {old} is {new} now")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_response_may_add_fields_but_not_drop_them() {
        let old = json!({"tasks": [{"id": "a", "cpus": 1.0}], "leader": "x"});
        let more = json!({"tasks": [{"id": "a", "cpus": 1.0, "new": 1}], "leader": "x", "at": 2});
        assert!(missing(&old, &more).is_empty());
        let other = json!({"tasks": [{"id": "b", "cpus": 1.0}]});
        let reported = missing(&old, &other);
        assert_eq!(reported.len(), 2, "{reported:?}");
        assert!(reported.contains(&r#"/tasks/0/id: "a" is "b" now"#.to_owned()));
        assert_eq!(missing(&old, &json!({"tasks": [], "leader": "x"})).len(), 1);
    }
}
