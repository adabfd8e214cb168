//! A stream that appears unbroken delivers the events that were generated during a reconnect.

use anyhow::{Context, Result};
use caprock_proto::MediaType;
use caprock_proto::media::TRACKED_SUBSCRIBE;
use caprock_proto::mesos::v1::scheduler::event;
use caprock_proto::mesos::v1::{AgentId, FrameworkInfo, TaskState};
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::wire::{self, WireScheduler};
use caprock_tests::{Cluster, Framework, eventually, framework};
use rustix::process::Signal;

/// Sends MARK_AGENT_GONE to the current leader.
pub async fn mark_gone(cluster: &Cluster, agent: &AgentId) {
    let body = serde_json::json!({
        "type": "MARK_AGENT_GONE",
        "mark_agent_gone": {"agent_id": {"value": agent.value}},
    });
    eventually("the agent is marked gone", async || {
        let leader = cluster.masters[cluster.leader().await].address();
        let headers = [wire::JSON];
        let answer = wire::post(&leader, "/api/v1", &headers, body.to_string().as_bytes()).await?;
        anyhow::ensure!(answer.status == 200, answer.text());
        Ok(())
    })
    .await;
}

/// Starts a task, and takes the framework over with a scheduler at this address that never
/// reconciles and never resubscribes.
async fn take_over(
    cluster: &Cluster,
    address: &str,
    media: MediaType,
) -> Result<(WireScheduler, AgentId)> {
    let mut first = Framework::subscribe(cluster.target(), "missed").await?;
    let task = first.launch("web", "sleep 1000").await?;
    first.wait_for("web", TaskState::TaskRunning).await?;
    let info = FrameworkInfo {
        id: Some(first.id()),
        ..framework::info("missed")
    };
    let mut scheduler = WireScheduler::subscribe(address, media, info).await?;
    // The leader sends offers after the baseline view, so the gateway knows the task once an offer
    // arrives.
    while scheduler
        .next()
        .await?
        .context("stream ended")?
        .offers
        .is_none()
    {}
    Ok((scheduler, task.agent_id))
}

async fn expect_loss(scheduler: &mut WireScheduler, agent: &AgentId) -> Result<()> {
    let mut state = None;
    loop {
        let event = scheduler.next().await?.context("the stream ended")?;
        let kind = event.r#type();
        assert!(
            !matches!(kind, event::Type::Unknown | event::Type::Subscribed),
            "{event:?}"
        );
        state = event.update.map(|update| update.status.state()).or(state);
        if let Some(failure) = event.failure {
            assert_eq!(failure.agent_id.as_ref(), Some(agent));
            assert_eq!(state, Some(TaskState::TaskGoneByOperator));
            return Ok(());
        }
    }
}

#[tokio::test]
async fn paused_gateway_delivers_the_events_of_the_next_leader() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let (mut scheduler, agent) =
        Box::pin(take_over(&cluster, &gateway.address(), MediaType::Json)).await?;
    gateway.signal(Signal::STOP);
    cluster.kill_leader().await;
    mark_gone(&cluster, &agent).await;
    gateway.signal(Signal::CONT);
    tokio::time::timeout(WAIT_TIMEOUT, expect_loss(&mut scheduler, &agent)).await?
}

#[tokio::test]
async fn paused_follower_delivers_the_events_of_the_next_leader() -> Result<()> {
    let mut cluster = Cluster::start(5, 1).await?;
    let home = cluster.follower().await;
    let address = cluster.masters[home].address();
    let (mut scheduler, agent) =
        Box::pin(take_over(&cluster, &address, MediaType::Protobuf)).await?;
    let leader = cluster.leader().await;
    cluster.pause(home);
    cluster.masters[leader].kill();
    mark_gone(&cluster, &agent).await;
    cluster.resume(home);
    tokio::time::timeout(WAIT_TIMEOUT, expect_loss(&mut scheduler, &agent)).await?
}

#[tokio::test]
async fn paused_leader_delivers_the_events_of_the_next_leader() -> Result<()> {
    let cluster = Cluster::start(3, 1).await?;
    let home = cluster.leader().await;
    let address = cluster.masters[home].address();
    let (mut scheduler, agent) = Box::pin(take_over(&cluster, &address, MediaType::Json)).await?;
    cluster.pause(home);
    mark_gone(&cluster, &agent).await;
    cluster.resume(home);
    tokio::time::timeout(WAIT_TIMEOUT, expect_loss(&mut scheduler, &agent)).await?
}

#[tokio::test]
async fn malformed_tracked_subscription_is_rejected() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    // Field 1 holds a call whose type is TEARDOWN.
    let other_call = vec![0x0a, 2, 0x10, 2];
    let leader = cluster.masters[cluster.leader().await].address();
    for address in [leader, gateway.address()] {
        for body in [vec![0xff; 9], other_call.clone()] {
            let headers = [("Content-Type", TRACKED_SUBSCRIBE)];
            let answer = wire::post(&address, "/api/v1/scheduler", &headers, &body).await?;
            assert_eq!(answer.status, 400, "{}", answer.text());
        }
    }
    Ok(())
}
