//! A framework behind a gateway does not notice that leaders come and go.

use anyhow::Result;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_tests::{Cluster, Steady, framework};

/// Returns the number of leaders to kill in a test, which `CAPROCK_TEST_KILLS` overrides.
pub fn kills() -> usize {
    let kills = std::env::var("CAPROCK_TEST_KILLS").ok();
    kills.and_then(|kills| kills.parse().ok()).unwrap_or(10)
}

/// Kills a leader other than `home` repeatedly while tasks are being launched.
async fn kill_leaders(cluster: &mut Cluster, home: Option<usize>, steady: &Steady) -> Result<()> {
    for _ in 0..kills() {
        steady.goes_on(5).await;
        let killed = cluster.kill_leader_but(home).await;
        steady.goes_on(1).await;
        cluster.masters[killed].start_again()?;
        cluster.wait_until_caught_up(killed).await;
    }
    Ok(())
}

#[tokio::test]
async fn framework_behind_a_follower_survives_repeated_failovers() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let home = cluster.follower().await;
    let file = cluster.dir.path().join("runs");
    let steady = Steady::start(&cluster.masters[home].address(), "follower", file).await?;
    kill_leaders(&mut cluster, Some(home), &steady).await?;
    let tasks = steady.stop().await?;
    cluster.assert_members_agree().await;
    assert!(tasks >= kills() * 6, "only {tasks} tasks");
    Ok(())
}

#[tokio::test]
async fn framework_behind_a_gateway_survives_repeated_failovers() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let file = cluster.dir.path().join("runs");
    let steady = Steady::start(&gateway.address(), "gateway", file).await?;
    kill_leaders(&mut cluster, None, &steady).await?;
    let tasks = steady.stop().await?;
    cluster.assert_members_agree().await;
    assert!(tasks >= kills() * 6, "only {tasks} tasks");
    Ok(())
}

#[tokio::test]
async fn frameworks_without_failover_timeout_survive_leader_changes() -> Result<()> {
    let mut cluster = Cluster::start(3, 2).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let mut frameworks = Vec::new();
    for number in 0..3 {
        let name = format!("impatient-{number}");
        let file = cluster.dir.path().join(&name);
        let info = FrameworkInfo {
            failover_timeout: None,
            ..framework::info(&name)
        };
        frameworks.push(Steady::start_as(&gateway.address(), info, file).await?);
    }
    for round in 0..4 {
        for framework in &frameworks {
            framework.goes_on(2).await;
        }
        let leader = cluster.leader().await;
        if round % 2 == 0 {
            assert!(cluster.masters[leader].stop().await.success());
        } else {
            cluster.masters[leader].kill();
        }
        cluster.masters[leader].start_again()?;
        cluster.wait_until_caught_up(leader).await;
    }
    for framework in frameworks {
        framework.goes_on(2).await;
        framework.stop().await?;
    }
    Ok(())
}
