//! What a thawed master finds in its sockets does not harm the schedulers that gave up on it.

use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_local_cluster::raw_http::Connection;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::framework::info;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::wire::WireScheduler;
use caprock_tests::{Cluster, eventually};
use serde_json::json;
use tokio::time::{sleep, timeout};

/// The length of the fault, which a master must recognize as a long pause.
const FREEZE: Duration = Duration::from_secs(6);

/// Subscribes a framework without a failover timeout.
async fn subscribe(address: &str, id: &str) -> Result<WireScheduler> {
    let info = FrameworkInfo {
        id: Some(id.into()),
        failover_timeout: None,
        ..info("thawed")
    };
    WireScheduler::subscribe(address, MediaType::Json, info).await
}

/// Sends a SUBSCRIBE, and does not wait for the response.
async fn send(address: &str, id: &str, attempt: Option<&str>) -> Result<Connection> {
    let id = json!({"value": id});
    let info = json!({"id": id, "user": "u", "name": "thawed"});
    let call =
        json!({"type": "SUBSCRIBE", "framework_id": id, "subscribe": {"framework_info": info}});
    let mut headers = vec![("Content-Type", "application/json")];
    headers.extend(attempt.map(|it| ("Caprock-Attempt", it)));
    let body = call.to_string();
    Connection::open(address, "POST /api/v1/scheduler", &headers, body.as_bytes()).await
}

async fn status(connection: &mut Connection) -> Result<u16> {
    Ok(timeout(WAIT_TIMEOUT, connection.head()).await??.status)
}

async fn expect_event(connection: &mut Connection, text: &str) -> Result<()> {
    ensure!(status(connection).await? == 200, "SUBSCRIBE was rejected");
    let event = timeout(WAIT_TIMEOUT, connection.chunk()).await??;
    let event = String::from_utf8(event.unwrap_or_default())?;
    ensure!(event.contains(text), "{event}");
    Ok(())
}

async fn freeze_and_thaw(cluster: &Cluster, frozen: usize) -> Result<()> {
    let [home, other] = [frozen, (frozen + 1) % 3].map(|it| cluster.masters[it].address());
    let waits = subscribe(&home, "waits").await?;
    let moves = subscribe(&home, "moves").await?;
    cluster.pause(frozen);
    sleep(FREEZE).await;
    drop((waits, moves, send(&home, "moves", None).await?));
    let mut late = send(&home, "moves", None).await?;
    let mut numbered = send(&home, "numbered", Some("a~9")).await?;
    let moved = eventually("a leader", async || subscribe(&other, "moves").await).await;
    let mut newest = send(&other, "numbered", Some("a~10")).await?;
    expect_event(&mut newest, "SUBSCRIBED").await?;
    cluster.resume(frozen);

    expect_event(&mut numbered, "moved to another master").await?;
    assert_eq!(status(&mut late).await?, 503);
    let revive = Call {
        r#type: Some(call::Type::Revive as i32),
        ..Call::default()
    };
    assert_eq!(moved.call(revive).await?.status, 202);
    // The ID of a removed framework would be refused.
    subscribe(&home, "waits").await.map(drop)
}

#[tokio::test]
async fn thawed_follower_evicts_and_removes_no_framework() -> Result<()> {
    let cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    freeze_and_thaw(&cluster, cluster.follower().await).await
}

#[tokio::test]
async fn thawed_leader_evicts_and_removes_no_framework() -> Result<()> {
    let cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    freeze_and_thaw(&cluster, cluster.leader().await).await
}

#[tokio::test]
async fn malformed_attempt_is_rejected() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &[]).await?;
    let address = cluster.masters[cluster.leader().await].address();
    let long = format!("{}~1", "a".repeat(65));
    for attempt in ["a", "~1", "a~", "a~-1", "a~moves", "a~1~other", &long] {
        let mut connection = send(&address, "f", Some(attempt)).await?;
        assert_eq!(status(&mut connection).await?, 400, "{attempt}");
    }
    Ok(())
}
