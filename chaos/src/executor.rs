//! The executor of the workload. It writes each LAUNCH to a file before it does anything else, and
//! resends each update until the agent has acknowledged it.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::clock;
use crate::history::Outcome;
use crate::http::Http;

const PATH: &str = "/api/v1/executor";
const RETRY: Duration = Duration::from_millis(200);
/// How long the executor waits for its agent before it exits, like --recovery-timeout.
const RECOVERY: Duration = Duration::from_secs(300);

/// The task data that marks a task which exits by itself.
pub const ENDS: &str = "ends";
pub const STAYS: &str = "stays";

/// One line of the file in which task starts are recorded.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    pub task: String,
    pub pid: u32,
    pub at: u64,
}

#[derive(Debug, Default)]
struct Open {
    /// Updates without acknowledgement, in their order.
    updates: Vec<Value>,
    /// Tasks without an acknowledged update.
    tasks: BTreeMap<String, Value>,
}

#[derive(Debug, Clone)]
struct Executor {
    http: Http,
    agent: String,
    framework: String,
    id: String,
    starts: Arc<PathBuf>,
    open: Arc<Mutex<Open>>,
    /// The queue of the task that sends updates in order.
    outbox: mpsc::UnboundedSender<Value>,
}

/// Serves the agent that has started this process.
pub async fn run(starts: &Path) -> Result<()> {
    let get = |name: &str| std::env::var(name).with_context(|| format!("{name} is not set"));
    let id = get("MESOS_EXECUTOR_ID")?;
    let (outbox, inbox) = mpsc::unbounded_channel();
    let executor = Executor {
        http: Http::default(),
        agent: get("MESOS_AGENT_ENDPOINT")?,
        framework: get("MESOS_FRAMEWORK_ID")?,
        starts: Arc::new(starts.join(format!("{id}.{}.jsonl", std::process::id()))),
        id,
        open: Arc::default(),
        outbox,
    };
    tokio::spawn(executor.clone().send_updates(inbox));
    let mut lost = Instant::now();
    loop {
        match executor.serve().await {
            Ok(true) => return Ok(()),
            Ok(false) => lost = Instant::now(),
            Err(error) => eprintln!("no agent: {error:#}"),
        }
        anyhow::ensure!(lost.elapsed() < RECOVERY, "the agent does not come back");
        tokio::time::sleep(RETRY).await;
    }
}

impl Executor {
    /// Subscribes and handles events until the stream ends. Returns true after SHUTDOWN.
    async fn serve(&self) -> Result<bool> {
        let subscribe = {
            let open = self.open.lock();
            let updates = open.updates.iter().map(|status| json!({"status": status}));
            json!({
                "unacknowledged_tasks": open.tasks.values().collect::<Vec<_>>(),
                "unacknowledged_updates": updates.collect::<Vec<_>>(),
            })
        };
        let call = self.call("SUBSCRIBE", "subscribe", subscribe);
        let mut stream = self.http.subscribe(&self.agent, PATH, &call).await?;
        while let Ok(Some(event)) = stream.next().await {
            match event["type"].as_str().unwrap_or_default() {
                "LAUNCH" => self.launch(&event["launch"]["task"])?,
                "KILL" => {
                    let task = event["kill"]["task_id"]["value"].as_str();
                    self.report(task.unwrap_or_default(), "TASK_KILLED");
                }
                "ACKNOWLEDGED" => {
                    let uuid = event["acknowledged"]["uuid"].as_str();
                    let task = event["acknowledged"]["task_id"]["value"].as_str();
                    let mut open = self.open.lock();
                    open.updates
                        .retain(|update| update["uuid"].as_str() != uuid);
                    open.tasks.remove(task.unwrap_or_default());
                }
                "SHUTDOWN" => return Ok(true),
                _ => {}
            }
        }
        Ok(false)
    }

    fn launch(&self, task: &Value) -> Result<()> {
        let id = task["task_id"]["value"].as_str().unwrap_or_default();
        let start = Start {
            task: id.to_owned(),
            pid: std::process::id(),
            at: clock::now(),
        };
        let mut line = serde_json::to_vec(&start)?;
        line.push(b'\n');
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.starts.as_ref())?;
        file.write_all(&line)?;
        self.open.lock().tasks.insert(id.to_owned(), task.clone());
        self.report(id, "TASK_RUNNING");
        if task["data"].as_str() == Some(&STANDARD.encode(ENDS)) {
            self.report(id, "TASK_FINISHED");
        }
        Ok(())
    }

    /// Queues a status update, which is sent after all earlier ones.
    fn report(&self, task: &str, state: &str) {
        let status = json!({
            "task_id": {"value": task},
            "state": state,
            "source": "SOURCE_EXECUTOR",
            "executor_id": {"value": self.id},
            "uuid": STANDARD.encode(uuid::Uuid::new_v4().as_bytes()),
        });
        self.open.lock().updates.push(status.clone());
        // The receiver lives as long as this process.
        drop(self.outbox.send(status));
    }

    async fn send_updates(self, mut inbox: mpsc::UnboundedReceiver<Value>) {
        while let Some(status) = inbox.recv().await {
            let call = self.call("UPDATE", "update", json!({"status": status}));
            // A restarted agent also receives the update with SUBSCRIBE, and deduplicates it by
            // uuid.
            while self.open.lock().updates.contains(&status) {
                let answer = self.http.call(&self.agent, PATH, None, &call).await;
                if answer.end.outcome == Outcome::Ok {
                    break;
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    fn call(&self, kind: &str, field: &str, value: Value) -> Value {
        let mut call = json!({
            "type": kind,
            "executor_id": {"value": self.id},
            "framework_id": {"value": self.framework},
        });
        call[field] = value;
        call
    }
}
