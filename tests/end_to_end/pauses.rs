//! Tests that a process does not count its own pause against others.

use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState};
use caprock_tests::{Cluster, Framework, eventually, framework, wire};

const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn paused_master_gives_a_framework_and_an_agent_their_full_timeouts() -> Result<()> {
    let flag = format!("--agent-reregister-timeout={}s", TIMEOUT.as_secs());
    let mut cluster = Cluster::start_with(1, 1, &[&flag]).await?;
    let info = FrameworkInfo {
        failover_timeout: Some(TIMEOUT.as_secs_f64()),
        ..framework::info("patient")
    };
    let mut framework = Framework::subscribe_as(cluster.target(), info).await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    framework.disconnect();
    cluster.agents[0].kill();
    let master = cluster.masters[0].address();
    eventually("the master to notice both", async || {
        let metrics = wire::metrics(&master).await?;
        let seen = ["master/slaves_active", "master/frameworks_connected"].map(|it| metrics[it]);
        ensure!(seen == [0.0, 0.0], "{seen:?}");
        Ok(())
    })
    .await;

    cluster.pause(0);
    // The length of the pause is the fault.
    tokio::time::sleep(TIMEOUT + Duration::from_secs(1)).await;
    cluster.resume(0);
    cluster.agents[0].start_again()?;
    framework.connect().await?;
    cluster.wait_for_agents(1).await;
    let status = framework.reconcile("t").await?;
    assert_eq!(status.state(), TaskState::TaskRunning);
    let metrics = wire::metrics(&master).await?;
    assert_eq!(metrics["master/slave_removals"], 0.0);
    Ok(())
}
