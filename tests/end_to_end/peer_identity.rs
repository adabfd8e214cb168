//! Tests for an address at which another master than the expected member answers.

use anyhow::{Result, ensure};
use caprock_local_cluster::loopback;
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, Process, eventually};
use serde_json::Value;

use crate::command;

/// Waits until the leader refuses to promote a new member for this reason.
async fn add_is_refused(masters: &str, member: &str, reason: &str) {
    let add = ["quorum", "add", member, "--wait=1s", "--masters", masters];
    eventually("the reason for the refusal", async || {
        let ended = command::run(&add).await?;
        assert!(!ended.success, "{member} has a vote: {}", ended.stdout);
        let mut lines = ended.stderr.lines().filter(|line| line.contains(reason));
        let is_progress = lines.next().is_some_and(|it| it.starts_with("waiting: "));
        let is_final = lines.any(|line| line.contains("has no vote after"));
        ensure!(is_progress && is_final, ended.stderr);
        Ok(())
    })
    .await;
}

/// Returns the member ID and the role in each row of `caprock quorum status`.
async fn roles(masters: &str) -> Result<Vec<String>> {
    let shown = command::output(&["quorum", "status", "-o", "json", "--masters", masters]).await?;
    let rows: Vec<Value> = serde_json::from_str(&shown)?;
    let role = |row: &Value| format!("{} {}", row["member_id"], row["role"]).replace('"', "");
    Ok(rows.iter().map(role).collect())
}

#[tokio::test]
async fn master_that_formed_its_own_cluster_is_named_and_joins_when_the_advice_is_followed()
-> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let (first, port) = (cluster.addresses(), free_ports(1)?[0]);
    let mut alone = Process::launch(cluster.launcher().master(2, loopback(port)), port)?;
    let address = alone.address();
    eventually("a second cluster", async || roles(&address).await).await;
    let member = format!("2={address}");
    add_is_refused(&first, &member, "forms its own cluster").await;

    let both = format!("{address},{first}");
    for masters in [&first, &both] {
        assert_eq!(roles(masters).await?, ["1 leader", "2 mismatch"]);
    }
    let refused = command::failure(&["quorum", "add", &member, "--masters", &both]).await?;
    ensure!(refused.contains("different clusters"), refused);

    alone.kill();
    std::fs::remove_dir_all(cluster.dir.path().join("master-2"))?;
    alone.set_flag(&format!("--quorum=1={first},{member}"));
    alone.start_again()?;
    let add = ["quorum", "add", &member, "--wait=60s", "--masters", &first];
    let added = command::output(&add).await?;
    ensure!(!added.contains("has no vote"), added);
    Ok(())
}

#[tokio::test]
async fn second_address_of_a_member_is_not_taken_for_a_new_member() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let first = cluster.addresses();
    let member = format!("2=localhost:{}", cluster.masters[0].port);
    add_is_refused(&first, &member, "has the ID 1").await;
    assert_eq!(roles(&first).await?, ["1 leader", "2 mismatch"]);
    Ok(())
}
