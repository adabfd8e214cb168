//! A spare takes over the vote of a failed voter, and the operator can see each step.

use anyhow::{Result, ensure};
use caprock_tests::{Cluster, eventually, wire};
use serde_json::Value;

use super::{members, newcomer, token};
use crate::command;
use crate::quorum_faults::{shows, succeeds};

const FLAGS: [&str; 2] = ["--tls=off", "--spare-delay=5secs"];

/// Starts three voters and the spare 4, and kills voter 3.
async fn cluster_after_a_takeover() -> Result<Cluster> {
    let mut cluster = Cluster::start_with(3, 0, &FLAGS).await?;
    add(&mut cluster, "--spare").await?;
    shows(&cluster, "status", "1 of 1 spares ready").await;
    shows(&cluster, "quorum status", "is a spare").await;
    cluster.masters[2].kill();
    wait_for_votes(&cluster, &[(1, true), (2, true), (3, false), (4, true)]).await;
    Ok(cluster)
}

async fn add(cluster: &mut Cluster, purpose: &str) -> Result<()> {
    token(cluster, &[purpose]).await?;
    let name = format!("new-{}", cluster.masters.len());
    let master = newcomer(cluster, &name, &cluster.addresses(), &FLAGS)?;
    cluster.masters.push(master);
    Ok(())
}

async fn wait_for_votes(cluster: &Cluster, expected: &[(u64, bool)]) {
    eventually("the expected votes", async || {
        let members = members(cluster).await?;
        let votes = Vec::from_iter(members.iter().map(|it| (it.member_id, it.voter)));
        let is_settled = members.iter().all(|it| !it.vote_changes);
        ensure!(votes == expected && is_settled, "{members:?}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn takeover_and_return_are_shown_everywhere() -> Result<()> {
    let mut cluster = cluster_after_a_takeover().await?;
    shows(&cluster, "quorum status", "Failure tolerance: 1").await;
    shows(&cluster, "quorum status", "has lost its vote").await;
    shows(&cluster, "status", "the vote returns to member 3").await;
    shows(&cluster, "cluster events", "member 3 lost its vote").await;
    shows(&cluster, "cluster events", "member 4 took over").await;
    let rows: Vec<Value> =
        serde_json::from_str(&succeeds(&cluster, "quorum status -o json").await)?;
    let intents = Vec::from_iter(rows.iter().map(|row| &row["intent"]));
    assert_eq!(intents, ["voter", "voter", "voter", "spare"]);
    eventually("the metric", async || {
        let leader = cluster.masters[cluster.leader().await].address();
        let metrics = wire::get(&leader, "/metrics").await?.text();
        ensure!(metrics.contains("caprock_quorum_spares_voting 1"), metrics);
        Ok(())
    })
    .await;

    // A spare can lead, and has to stop leading before the vote can return.
    succeeds(&cluster, "quorum transfer-leader --to 4").await;
    cluster.masters[2].start_again()?;
    wait_for_votes(&cluster, &[(1, true), (2, true), (3, true), (4, false)]).await;
    shows(&cluster, "cluster events", "got its vote back").await;
    shows(&cluster, "status", "1 of 1 spares ready").await;
    Ok(())
}

#[tokio::test]
async fn spare_keeps_the_vote_of_a_removed_voter_until_a_new_one_joins() -> Result<()> {
    let mut cluster = cluster_after_a_takeover().await?;
    succeeds(&cluster, "quorum remove 3 --yes").await;
    shows(&cluster, "status", "in place of a removed voter").await;
    add(&mut cluster, "--voter").await?;
    wait_for_votes(&cluster, &[(1, true), (2, true), (4, false), (5, true)]).await;
    Ok(())
}

#[tokio::test]
async fn quorum_replace_turns_a_spare_into_the_successor_of_a_voter() -> Result<()> {
    let cluster = cluster_after_a_takeover().await?;
    let (voter, spare) = (cluster.masters[0].address(), cluster.masters[3].address());
    let wrong = format!("quorum replace 4 --with {voter} --yes");
    shows(&cluster, &wrong, "token create --replace 4").await;
    succeeds(&cluster, &format!("quorum replace 3 --with {spare} --yes")).await;
    wait_for_votes(&cluster, &[(1, true), (2, true), (4, true)]).await;
    let shown = succeeds(&cluster, "quorum status").await;
    ensure!(!shown.contains("spare"), shown);
    Ok(())
}

#[tokio::test]
async fn spare_that_survives_all_voters_can_be_recovered() -> Result<()> {
    let mut cluster = Cluster::start_with(1, 0, &FLAGS).await?;
    succeeds(&cluster, "weight set analytics 7").await;
    add(&mut cluster, "--spare").await?;
    shows(&cluster, "status", "1 of 1 spares ready").await;
    cluster.kill_masters(0..2);
    let data = format!("--data-dir={}", cluster.dir.path().join("new-1").display());
    command::output(&["quorum", "recover", &data, "--yes"]).await?;
    cluster.masters[1].start_again()?;
    wait_for_votes(&cluster, &[(2, true)]).await;
    shows(&cluster, "weight list", "analytics").await;
    let shown = succeeds(&cluster, "quorum status").await;
    ensure!(!shown.contains("spare"), shown);
    Ok(())
}
