//! The scheduler's calls as JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::scheduler::DEFAULTS;
use crate::executor::{ENDS, STAYS};
use crate::history::TaskKind;

pub const CPUS: f64 = 0.01;
pub const MEM: f64 = 2.0;

/// Builds the SUBSCRIBE of a partition-aware framework. Its failover timeout is one week, unless
/// it is the one with default settings.
pub fn subscribe(name: &str, framework: Option<&str>) -> Value {
    let capabilities = ["MULTI_ROLE", "PARTITION_AWARE", "RESERVATION_REFINEMENT"];
    let mut info = json!({
        "user": "root",
        "name": name,
        "roles": [name],
        "checkpoint": true,
        "capabilities": capabilities.map(|c| json!({"type": c})),
    });
    if name != DEFAULTS {
        info["failover_timeout"] = json!(604_800.0);
    }
    let mut call = json!({"type": "SUBSCRIBE"});
    if let Some(id) = framework {
        info["id"] = json!({"value": id});
        call["framework_id"] = json!({"value": id});
    }
    call["subscribe"] = json!({"framework_info": info});
    call
}

/// Builds a call that carries a framework ID.
pub fn call(framework: &str, kind: &str, field: &str, value: Value) -> Value {
    let mut call = json!({"type": kind, "framework_id": {"value": framework}});
    call[field] = value;
    call
}

/// Builds an ACCEPT that launches these tasks on one offer.
pub fn accept(framework: &str, offer: &str, tasks: &[Value]) -> Value {
    let operation = json!({"type": "LAUNCH", "launch": {"task_infos": tasks}});
    let accept = json!({
        "offer_ids": [{"value": offer}],
        "operations": [operation],
        "filters": {"refuse_seconds": 0.0},
    });
    call(framework, "ACCEPT", "accept", accept)
}

/// Builds a DECLINE for one offer.
pub fn decline(framework: &str, offer: &str) -> Value {
    let decline = json!({
        "offer_ids": [{"value": offer}],
        "filters": {"refuse_seconds": 0.3},
    });
    call(framework, "DECLINE", "decline", decline)
}

/// Builds an ACKNOWLEDGE for an update that has a UUID.
pub fn acknowledge(framework: &str, status: &Value) -> Value {
    let acknowledge = json!({
        "agent_id": status["agent_id"],
        "task_id": status["task_id"],
        "uuid": status["uuid"],
    });
    call(framework, "ACKNOWLEDGE", "acknowledge", acknowledge)
}

/// The template for tasks.
#[derive(Debug, Clone)]
pub struct Tasks {
    /// The scheduler's name, which is its role, too.
    pub name: String,
    /// The path of this binary.
    pub program: String,
    /// The location where task starts are recorded.
    pub starts: String,
}

impl Tasks {
    /// Builds a task for this agent.
    pub fn task(&self, id: &str, kind: TaskKind, agent: &str) -> Value {
        let mut task = json!({
            "name": id,
            "task_id": {"value": id},
            "agent_id": {"value": agent},
            "resources": self.resources(),
        });
        match kind {
            TaskKind::Short | TaskKind::Victim => {
                let ends = kind == TaskKind::Short;
                let data = if ends { ENDS } else { STAYS };
                task["data"] = json!(STANDARD.encode(data));
                task["executor"] = self.executor(agent);
            }
            TaskKind::Command => task["command"] = self.command(id, "true"),
            TaskKind::Long => task["command"] = self.command(id, "exec sleep 1000000"),
        }
        task
    }

    /// Builds a shell command that records its start and then runs `then`.
    fn command(&self, id: &str, then: &str) -> Value {
        let file = format!("{}/commands.txt", self.starts);
        json!({"value": format!("echo {id} $$ >> {file}; {then}")})
    }

    fn executor(&self, agent: &str) -> Value {
        json!({
            "type": "CUSTOM",
            "executor_id": {"value": format!("{}-{agent}", self.name)},
            "resources": self.resources(),
            "command": {
                "value": self.program,
                "shell": false,
                "arguments": ["caprock-chaos", "executor", "--starts", self.starts],
            },
        })
    }

    fn resources(&self) -> Value {
        let scalar = |name: &str, value: f64| {
            json!({
                "name": name,
                "type": "SCALAR",
                "scalar": {"value": value},
                "allocation_info": {"role": self.name},
            })
        };
        json!([scalar("cpus", CPUS), scalar("mem", MEM)])
    }
}
