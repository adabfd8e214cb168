//! Tests that the legacy endpoints, which many tools read, agree with the v1 API.

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::{Cluster, Framework, eventually, wire};
use serde_json::Value;

async fn read(cluster: &Cluster, path: &str) -> Result<Value> {
    let answer = wire::get(&cluster.masters[0].address(), path).await?;
    ensure!(answer.status == 200, "{}", answer.text());
    Ok(serde_json::from_slice(&answer.body)?)
}

#[tokio::test]
async fn a_task_on_an_unreachable_agent_is_shown_as_such() -> Result<()> {
    // The timeout starts when the session closes, so an agent that is merely slow is not marked
    // unreachable.
    let flags = ["--agent-reregister-timeout=1secs"];
    let mut cluster = Cluster::start_with(1, 1, &flags).await?;
    let mut framework = Framework::subscribe(cluster.target(), "away").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    cluster.agents[0].kill();
    let status = framework.wait_for("t", TaskState::TaskUnreachable).await?;
    assert!(status.unreachable_time.is_some());

    let tasks = read(&cluster, "/tasks?task_id=t").await?;
    assert_eq!(tasks["tasks"][0]["state"], "TASK_UNREACHABLE", "{tasks}");
    let summary = read(&cluster, "/state-summary").await?;
    let counts = &summary["frameworks"][0];
    assert_eq!(counts["TASK_UNREACHABLE"], 1, "{counts}");
    assert_eq!(counts["TASK_RUNNING"], 0, "{counts}");
    Ok(())
}

#[tokio::test]
async fn agent_is_listed_as_recovered_until_it_reregisters() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let before = read(&cluster, "/slaves").await?;
    let agent = &before["slaves"][0];
    assert_eq!(agent.get("reregistered_time"), None, "{agent}");
    cluster.agents[0].kill();
    cluster.masters[0].kill();
    cluster.masters[0].start_again()?;
    let awaited = eventually("the master to answer", async || {
        read(&cluster, "/slaves").await
    });
    let awaited = awaited.await;
    let recovered = &awaited["recovered_slaves"][0];
    assert_eq!(recovered["id"], agent["id"], "{awaited}");
    assert_eq!(recovered["hostname"], agent["hostname"]);

    cluster.agents[0].start_again()?;
    cluster.wait_for_agents(1).await;
    let back = read(&cluster, "/slaves").await?;
    assert_eq!(back["recovered_slaves"], Value::Array(Vec::new()));
    let time = back["slaves"][0]["reregistered_time"].as_f64();
    let registered = agent["registered_time"].as_f64();
    assert!(time.context("the time of its return")? > registered.context("a time")?);
    Ok(())
}

#[tokio::test]
async fn member_without_quorum_does_not_redirect_to_a_dead_leader() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &["--follower-mode=redirect"]).await?;
    let (leader, address) = eventually("a follower that knows who leads", async || {
        let leader = cluster.leader().await;
        let address = cluster.masters[(leader + 1) % 3].address();
        for path in ["/redirect", "/state"] {
            let answer = wire::get(&address, path).await?;
            ensure!(answer.status == 307, "{path} is answered {}", answer.status);
        }
        Ok((leader, address))
    })
    .await;
    cluster.masters[(leader + 2) % 3].kill();
    cluster.masters[leader].kill();
    for path in ["/redirect", "/state"] {
        eventually("the loss of the leader", async || {
            let answer = wire::get(&address, path).await?;
            ensure!(answer.status == 503, "{path} is answered {}", answer.status);
            Ok(())
        })
        .await;
    }
    Ok(())
}
