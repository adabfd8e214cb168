//! A request for each row that is valid enough to reach the ACL check, and harmless if it passes.

use std::path::Path;

use http::Method;
use serde_json::{Value, json};

use super::page::Row;

/// The framework of the job queue. The test keeps it subscribed with a job that cannot start.
pub const FRAMEWORK: &str = "caprock-jobs-1";
/// The user of the jobs that the samples name.
pub const OWNER: &str = "daemon";
/// A sandbox of an unknown user, below an agent's work directory.
pub const SANDBOX: &str = "slaves/s/frameworks/f/executors/e/runs/r";

#[derive(Debug, Clone)]
pub struct Sample {
    pub method: Method,
    pub path: String,
    pub headers: Vec<(&'static str, &'static str)>,
    pub body: Vec<u8>,
    /// Whether it names a job of [`OWNER`].
    pub is_owned: bool,
    /// Whether it would do harm. A caller who is allowed to send it sends an empty body instead.
    pub is_destructive: bool,
}

/// Returns a job that stays queued.
pub fn job() -> Value {
    json!({"name": "large", "user": OWNER, "command": "true", "cpus": 1000})
}

fn post(path: &str, body: impl Into<Vec<u8>>) -> Sample {
    Sample {
        method: Method::POST,
        path: path.to_owned(),
        headers: vec![("content-type", "application/json")],
        body: body.into(),
        is_owned: false,
        is_destructive: false,
    }
}

fn resource() -> Value {
    json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": 1}})
}

pub fn of(row: &Row, work_dir: &Path) -> Sample {
    let sandbox = work_dir.join(SANDBOX).display().to_string();
    match row.section.rsplit(' ').next() {
        Some("routes") => route(row, &sandbox),
        Some("calls") => call(row, &sandbox),
        Some("messages" | "agents") => message(&row.name),
        _ => grpc(&row.name),
    }
}

/// Builds a request that is not valid protobuf, so that an authorized call fails before its handler
/// runs.
pub fn grpc(path: &str) -> Sample {
    Sample {
        headers: vec![("content-type", "application/grpc")],
        ..post(path, [0, 0, 0, 0, 1, 0xff])
    }
}

pub fn message(name: &str) -> Sample {
    Sample {
        headers: vec![("libprocess-from", "test@127.0.0.1:1")],
        ..post(&format!("/master/mesos.internal.{name}"), "")
    }
}

fn route(row: &Row, sandbox: &str) -> Sample {
    let (methods, pattern) = row.name.split_once(' ').expect("a method and a path");
    let method = match methods.split(',').next() {
        Some("ANY") | None => Method::GET,
        Some(method) => method.parse().expect("a method"),
    };
    let path = pattern.replace("{job}", "1").replace("{agent_id}", "a");
    // The team does not exist, so an authorized request changes nothing.
    let mut path = path.replace("{team}", "t").replace("{principal}", "p");
    let resources = json!([resource()]);
    let body = match pattern {
        "/api/v1/scheduler" => json!({
            "type": "UPDATE_FRAMEWORK",
            "framework_id": {"value": FRAMEWORK},
            "update_framework": {"framework_info": {"user": "root", "name": "n"}},
        })
        .to_string(),
        "/agents/{agent_id}/api/v1" => json!({
            "type": "ATTACH_CONTAINER_OUTPUT",
            "attach_container_output": {"container_id": {"value": "c"}},
        })
        .to_string(),
        "/jobs" | "/job-plan" => job().to_string(),
        "/secrets/{name}" => {
            path = "/secrets/owner/x".to_owned();
            "value".to_owned()
        }
        "/trees" | "/trees/missing" | "/trees/{id}" | "/chunks/{digest}" => {
            path = format!("{}?user={OWNER}", path.replace(['{', '}'], ""));
            String::new()
        }
        "/weights" => json!([{"role": "r", "weight": 1}]).to_string(),
        "/quota" => {
            path.push_str("/r");
            json!({"role": "r"}).to_string()
        }
        "/kill-task" => json!({"framework_id": FRAMEWORK, "task_id": "t"}).to_string(),
        "/teardown" => format!("frameworkId={FRAMEWORK}"),
        "/reserve" | "/unreserve" => format!("slaveId=a&resources={resources}"),
        "/create-volumes" | "/destroy-volumes" => format!("slaveId=a&volumes={resources}"),
        _ if pattern.ends_with("/files/logs") => {
            path.push_str(&format!("?log=0:{sandbox}/stdout"));
            String::new()
        }
        _ if pattern.contains("/files/") => {
            path.push_str(&format!("?path={sandbox}"));
            String::new()
        }
        _ => String::new(),
    };
    let body = if method == Method::GET { "" } else { &body };
    Sample {
        method,
        is_owned: ["/jobs", "/job-plan", "/secrets/", "/trees", "/chunks/"]
            .iter()
            .any(|it| pattern.starts_with(it)),
        is_destructive: matches!(pattern, "/api/v1/scheduler" | "/teardown"),
        ..post(&path, body)
    }
}

fn call(row: &Row, sandbox: &str) -> Sample {
    let kind = row.name.as_str();
    // These are the required fields of all calls. Each call ignores those of the others.
    let mut fields = json!({
        "agent_id": {"value": "a"},
        "framework_id": {"value": FRAMEWORK},
        "container_id": {"value": "c", "parent": {"value": "missing"}},
        "resource_provider_id": {"value": "p"},
        "path": sandbox,
        "offset": 0,
        "level": 0,
        "duration": {"nanoseconds": 0},
        "schedule": {},
        "resources": [resource()],
        "volumes": [resource()],
        "volume": resource(),
        "addition": resource(),
        "subtract": {"value": 1},
        "memory_limit": {"value": 64},
        "weight_infos": [{"role": "r", "weight": 1}],
        "quota_configs": [{"role": "r"}],
        "quota_request": {"role": "r"},
        "role": "r",
    });
    match kind {
        "READ_LOG" if row.section == "Agent calls" => fields["source"] = json!("AGENT"),
        "ATTACH_CONTAINER_INPUT" => fields["type"] = json!("CONTAINER_ID"),
        _ => {}
    }
    let body = json!({"type": kind, kind.to_lowercase(): fields}).to_string();
    if kind == "ATTACH_CONTAINER_INPUT" {
        return Sample {
            headers: vec![
                ("content-type", "application/recordio"),
                ("message-content-type", "application/json"),
            ],
            ..post("/api/v1", format!("{}\n{body}", body.len()))
        };
    }
    Sample {
        is_destructive: kind == "TEARDOWN",
        ..post("/api/v1", body)
    }
}
