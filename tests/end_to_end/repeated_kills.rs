//! Tests that a custom executor gets one KILL for each that its scheduler sends.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_client::{EventStream, Executor};
use caprock_proto::mesos::v1::executor::{Event, event};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{ExecutorInfo, FrameworkInfo, TaskState, TaskStatus};
use caprock_tests::{Cluster, Framework, eventually, framework};
use tokio::time::timeout;

/// Counts the KILL events before a message of the scheduler. The message takes the same path as the
/// leader's orders, so it arrives after every kill that was ordered before it.
async fn kills_before(
    message: &Call,
    framework: &mut Framework,
    events: &mut EventStream<Event>,
) -> usize {
    let mut kills = 0;
    // A message is dropped while the agent is not attached.
    eventually("the scheduler's message", async || -> Result<()> {
        framework.call(message).await?;
        loop {
            let next = timeout(Duration::from_secs(1), events.next()).await??;
            let event = next.context("the stream has ended")?;
            kills += usize::from(event.r#type() == event::Type::Kill);
            let sent = message.message.as_ref().map(|it| &it.data);
            if event.message.as_ref().map(|it| &it.data) == sent {
                return Ok(());
            }
        }
    })
    .await;
    kills
}

#[tokio::test]
async fn kill_is_not_repeated_after_a_failover_or_a_restart_of_the_agent() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let info = FrameworkInfo {
        checkpoint: Some(true),
        ..framework::info("killing")
    };
    let mut framework = Framework::subscribe_as(cluster.target(), info).await?;
    // The test makes the executor's calls, so its process only has to exist.
    let make = |offer: &_| {
        let mut task = framework::command_task("t", "exec sleep 600", offer);
        task.executor = Some(ExecutorInfo {
            executor_id: "e".into(),
            command: task.command.take(),
            ..ExecutorInfo::default()
        });
        task
    };
    let task = framework.launch_made(make).await?;
    let executor = Executor::new(cluster.agents[0].address(), &framework.id().value, "e");
    let subscribe = async || executor.subscribe(vec![task.clone()], Vec::new()).await;
    let mut events = eventually("a subscription", &subscribe).await;
    let running = TaskStatus {
        task_id: "t".into(),
        state: TaskState::TaskRunning.into(),
        ..TaskStatus::default()
    };
    executor.update(running).await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;

    let kill = Call {
        r#type: Some(call::Type::Kill.into()),
        kill: Some(call::Kill {
            task_id: "t".into(),
            ..call::Kill::default()
        }),
        ..Call::default()
    };
    for (step, expected) in [
        ("kill", 1),
        ("failover", 0),
        ("restart", 0),
        ("kill again", 1),
    ] {
        match step {
            "failover" => drop(cluster.kill_leader().await),
            "restart" => {
                cluster.agents[0].kill();
                cluster.agents[0].start_again()?;
                events = eventually("a subscription", &subscribe).await;
            }
            _ => framework.call(&kill).await?,
        }
        let message = Call {
            r#type: Some(call::Type::Message.into()),
            message: Some(call::Message {
                agent_id: task.agent_id.clone(),
                executor_id: "e".into(),
                data: step.into(),
            }),
            ..Call::default()
        };
        let kills = kills_before(&message, &mut framework, &mut events).await;
        ensure!(kills == expected, "{kills} kills after the step '{step}'");
    }
    Ok(())
}
