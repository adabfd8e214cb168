//! The benchmark executor, which immediately reports every task as RUNNING and FINISHED.

use anyhow::{Result, anyhow};
use caprock_client::Executor;
use caprock_proto::mesos::v1::executor::event;
use caprock_proto::mesos::v1::{TaskId, TaskState, TaskStatus};

/// Serves the agent that started this process until it sends SHUTDOWN or exits.
pub async fn run() -> Result<()> {
    let executor = Executor::from_environment().map_err(|(name, _)| {
        anyhow!("{name} is not set: this executor must be started by an agent")
    })?;
    let mut stream = executor.subscribe(Vec::new(), Vec::new()).await?;
    while let Some(event) = stream.next().await? {
        match event.r#type() {
            event::Type::Launch => {
                let Some(launch) = event.launch else { continue };
                let executor = executor.clone();
                tokio::spawn(async move {
                    if let Err(error) = finish(&executor, launch.task.task_id).await {
                        eprintln!("an update was rejected: {error}");
                    }
                });
            }
            event::Type::Shutdown => break,
            _ => {}
        }
    }
    Ok(())
}

async fn finish(executor: &Executor, task_id: TaskId) -> Result<()> {
    for state in [TaskState::TaskRunning, TaskState::TaskFinished] {
        let status = TaskStatus {
            task_id: task_id.clone(),
            state: state as i32,
            ..Default::default()
        };
        executor.update(status).await?;
    }
    Ok(())
}
