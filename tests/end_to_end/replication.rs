//! The leader confirms reads with a quorum, and reports the members that its log does not reach.

use anyhow::{Result, ensure};
use caprock_tests::cluster::{LASTING_LEADER, free_ports};
use caprock_tests::{Cluster, eventually, wire};
use serde_json::Value;

use crate::command;

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_lease_answers_no_read_without_a_quorum() -> Result<()> {
    // The lease outlasts the request, as it does on a machine whose clock was frozen.
    let flags = [
        "--election-timeout-min=2secs",
        "--election-timeout-max=10secs",
        "--follower-mode=redirect",
    ];
    let mut cluster = Cluster::start_with(3, 0, &flags).await?;
    let leader = cluster.leader().await;
    let address = cluster.masters[leader].address();
    cluster.kill_masters((0..3).filter(|place| *place != leader));
    let (weights, jobs) = tokio::join!(
        wire::get(&address, "/weights"),
        wire::get(&address, "/jobs")
    );
    assert_eq!((weights?.status, jobs?.status), (503, 503));
    assert_eq!(wire::get(&address, "/weights?local").await?.status, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_follower_is_reported_with_the_reason_and_logged_once() -> Result<()> {
    // The test reads the log of one leader.
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.masters[follower].kill();
    let masters = format!("--masters={}", cluster.addresses());
    eventually("the leader's report", async || {
        let shown = command::run(&["quorum", "status", "-o", "json", &masters]).await?;
        let rows: Vec<Value> = serde_json::from_str(&shown.stdout)?;
        let mut texts = rows
            .iter()
            .filter_map(|row| row["replication"]["description"].as_str());
        ensure!(texts.any(|text| text.contains("refused")), "{shown:?}");
        Ok(())
    })
    .await;
    let log = cluster.masters[leader].log();
    assert_eq!(
        log.matches("a member is not responding").count(),
        1,
        "{log}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_that_is_not_running_raises_an_alarm_with_the_reason() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let masters = format!("--masters={}", cluster.addresses());
    let learner = format!("2=127.0.0.1:{}", free_ports(1)?[0]);
    let added = command::run(&["quorum", "add", "--learner", &learner, &masters]).await?;
    eventually("the alarm", async || {
        let shown = command::run(&["events", &masters]).await?;
        let alarm = "member 2 does not respond to the leader: Connection refused";
        ensure!(shown.stdout.contains(alarm), "{added:?} {shown:?}");
        Ok(())
    })
    .await;
    Ok(())
}
