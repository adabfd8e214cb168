//! Tests that a framework can run tasks.

use std::time::{Duration, Instant};

use anyhow::Result;
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::framework::scalar;
use caprock_tests::{Cluster, Framework};

#[tokio::test]
async fn command_runs_and_its_resources_are_offered_again() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "launch").await?;
    let whole = framework.offer(8.0).await?;
    let task = caprock_tests::framework::command_task("t", "exit 0", &whole);
    framework.accept(&whole, vec![task]).await?;
    framework.wait_for("t", TaskState::TaskFinished).await?;
    assert_eq!(
        framework.states("t"),
        [
            TaskState::TaskStarting,
            TaskState::TaskRunning,
            TaskState::TaskFinished
        ]
    );
    // The task's resources are offered again, so all offers add up to the agent's total.
    assert_eq!(framework.offered(8.0).await?, 8.0);
    Ok(())
}

#[tokio::test]
async fn failed_and_killed_commands_report_their_states() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "ends").await?;
    framework.launch("fails", "exit 3").await?;
    let status = framework.wait_for("fails", TaskState::TaskFailed).await?;
    assert!(
        status.message().contains("status 3"),
        "{}",
        status.message()
    );
    framework
        .launch("killed", "trap '' TERM; while true; do sleep 0.1; done")
        .await?;
    framework.wait_for("killed", TaskState::TaskRunning).await?;
    framework.scheduler().kill("killed", None).await?;
    framework.wait_for("killed", TaskState::TaskKilled).await?;
    Ok(())
}

#[tokio::test]
async fn offers_of_two_frameworks_never_overlap() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut first = Framework::subscribe(cluster.target(), "first").await?;
    let all = first.offer(8.0).await?;
    let mut second = Framework::subscribe(cluster.target(), "second").await?;
    assert!(second.offers.is_empty());
    // Only what the first framework gives back can be offered to the second.
    first.scheduler().decline(vec![all.id], Some(60.0)).await?;
    let offered = second.offer(8.0).await?;
    assert_eq!(scalar(&offered.resources, "cpus"), 8.0);
    Ok(())
}

#[tokio::test]
async fn crash_loop_is_throttled_to_the_allocation_interval() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "hasty").await?;
    let begun = Instant::now();
    // At most two launches fit in each interval, because the first task's leftover resources are
    // offered before it fails.
    for number in 0..8 {
        let task = format!("t{number}");
        framework.launch(&task, "exit 1").await?;
        framework.wait_for(&task, TaskState::TaskFailed).await?;
    }
    let took = begun.elapsed();
    assert!(took >= Duration::from_secs(2), "{took:?}");
    Ok(())
}
