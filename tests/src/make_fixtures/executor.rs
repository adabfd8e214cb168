//! A custom executor whose tasks run until the agent sends SHUTDOWN. A task named `starting` stays
//! in that state.

use std::time::Duration;

use anyhow::{Result, anyhow};
use caprock_client::Executor;
use caprock_proto::mesos::v1::executor::event;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

const RETRY: Duration = Duration::from_millis(100);

pub async fn run() -> Result<()> {
    let executor = Executor::from_environment();
    let executor = executor.map_err(|(name, error)| anyhow!("{name}: {error}"))?;
    loop {
        // The agent has been killed, so retry only for a while.
        if let Ok(mut stream) = executor.subscribe(Vec::new(), Vec::new()).await {
            while let Ok(Some(event)) = stream.next().await {
                match event.r#type() {
                    event::Type::Launch => {
                        let task = event.launch.unwrap_or_default().task;
                        let state = match task.name.as_str() {
                            "starting" => TaskState::TaskStarting,
                            _ => TaskState::TaskRunning,
                        };
                        let status = TaskStatus {
                            task_id: task.task_id,
                            state: state as i32,
                            ..TaskStatus::default()
                        };
                        executor.update(status).await?;
                    }
                    event::Type::Shutdown => return Ok(()),
                    _ => {}
                }
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}
