//! Masters are replaced without an operator while a token for several spares is valid.

use anyhow::{Result, ensure};
use caprock_proto::caprock::admin::MemberIntent;
use caprock_tests::{Cluster, Process, eventually, wire};

use super::{check_refused, members, newcomer, token, wait_for_log};
use crate::quorum_faults::{shows, succeeds};
use crate::secure_cluster::SecureCluster;

const FLAGS: [&str; 2] = ["--tls=off", "--spare-delay=3secs"];

/// Waits until the quorum has exactly these voters, of which none is a spare, and these spares.
async fn wait_for_seats(cluster: &Cluster, voters: &[u64], spares: &[u64]) {
    eventually("the expected seats", async || {
        let members = members(cluster).await?;
        let ids = |is_spare: bool| {
            let found = members.iter().filter(|it| {
                (it.intent() == MemberIntent::Spare) == is_spare && it.voter != is_spare
            });
            Vec::from_iter(found.map(|it| it.member_id))
        };
        let is_complete = members.len() == voters.len() + spares.len();
        ensure!(
            is_complete && ids(false) == voters && ids(true) == spares,
            "{members:?}"
        );
        Ok(())
    })
    .await;
}

fn add(cluster: &mut Cluster) -> Result<()> {
    let name = format!("new-{}", cluster.masters.len());
    let master = newcomer(cluster, &name, &cluster.addresses(), &FLAGS)?;
    cluster.masters.push(master);
    Ok(())
}

#[tokio::test]
async fn one_token_replaces_masters_until_it_is_revoked() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &FLAGS).await?;
    let file = token(&cluster, &["--spare", "--uses=3"]).await?;
    cluster.masters[2].kill();
    add(&mut cluster)?;
    wait_for_seats(&cluster, &[1, 2, 4], &[]).await;
    cluster.masters[3].kill();
    add(&mut cluster)?;
    wait_for_seats(&cluster, &[1, 2, 5], &[]).await;
    shows(&cluster, "cluster events", "in place of member 4").await;

    // An evicted machine returns, and needs no use of the token for that.
    cluster.masters[3].start_again()?;
    wait_for_seats(&cluster, &[1, 2, 5], &[6]).await;
    cluster.masters[3].kill();
    cluster.masters[3].start_again()?;

    // A new machine with the address of a dead member takes its place.
    cluster.masters[4].kill();
    std::fs::remove_dir_all(cluster.dir.path().join("new-4"))?;
    cluster.masters[4].start_again()?;
    eventually("member 7", async || {
        let members = members(&cluster).await?;
        let ids = Vec::from_iter(members.iter().map(|it| it.member_id));
        ensure!(ids.contains(&7) && !ids.contains(&5), "{members:?}");
        Ok(())
    })
    .await;
    add(&mut cluster)?;
    check_refused(&mut cluster.masters[5], "has no uses left").await?;

    let text = std::fs::read_to_string(file)?;
    succeeds(&cluster, &format!("token revoke {}", text.trim())).await;
    add(&mut cluster)?;
    check_refused(&mut cluster.masters[6], "was revoked").await
}

async fn wait_for_answer(master: &Process, text: &str) {
    eventually(text, async || {
        let answer = wire::get(&master.address(), "/ready").await?.text();
        ensure!(answer.starts_with(text), answer);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn newcomer_waits_once_for_the_seats_and_gets_the_vote_of_a_stopped_leader() -> Result<()> {
    const DEFAULT_DELAY: [&str; 1] = ["--tls=off"];
    let mut cluster = Cluster::start_with(3, 0, &DEFAULT_DELAY).await?;
    token(&cluster, &["--spare", "--uses=9"]).await?;
    cluster.masters[2].kill();
    let mut new = newcomer(&cluster, "new", &cluster.addresses(), &DEFAULT_DELAY)?;
    wait_for_answer(&new, "waiting until member 3").await;
    new.kill();
    new.start_again()?;
    wait_for_answer(&new, "waiting until member 3").await;
    cluster.masters[2].start_again()?;
    wait_for_answer(&new, "ready").await;

    let leader = cluster.leader().await;
    cluster.masters[leader].stop().await;
    shows(&cluster, "cluster events", "member 4 took over the vote").await;
    cluster.masters[leader].start_again()?;
    wait_for_seats(&cluster, &[1, 2, 3], &[4]).await;

    cluster.masters[2].kill();
    new.kill();
    // This adds a membership that the dead voter has not stored.
    let _second = newcomer(&cluster, "second", &cluster.addresses(), &DEFAULT_DELAY)?;
    shows(&cluster, "status", "of 2 spares ready").await;
    new.start_again()?;
    wait_for_answer(&new, "ready").await;
    Ok(())
}

#[tokio::test]
async fn master_that_an_operator_has_removed_does_not_return() -> Result<()> {
    let mut cluster = Cluster::start_with(1, 0, &FLAGS).await?;
    token(&cluster, &["--spare", "--uses=9"]).await?;
    add(&mut cluster)?;
    wait_for_log(&cluster.masters[1], "member 2 is a spare").await;
    succeeds(&cluster, "quorum remove 2 --yes").await;
    check_refused(&mut cluster.masters[1], "was removed").await
}

#[tokio::test]
async fn first_master_returns_with_the_key_of_its_revoked_certificate() -> Result<()> {
    let flags = ["--spare-delay=3secs"];
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &flags).await?;
    let create = "caprock token create --spare --uses 9 >group.token";
    cluster.output(create).await?;
    let first = cluster.masters[0].address();
    let port = caprock_tests::cluster::free_ports(1)?[0];
    let arguments = vec![
        "master".to_owned(),
        format!("--listen=127.0.0.1:{port}"),
        format!("--data-dir={}", cluster.path("spare").display()),
        format!("--join={first}"),
        format!(
            "--join-token-file={}",
            cluster.path("group.token").display()
        ),
        "--tls=require".to_owned(),
        flags[0].to_owned(),
    ];
    let _spare = caprock_tests::Process::start(cluster.dir.path(), "spare", port, arguments)?;
    cluster.until("cat spare/join-status", "is a spare").await;

    // It has `--id=3`, and only the token that has formed the cluster.
    cluster.masters[2].kill();
    let audit = "caprock cluster audit";
    cluster.until(audit, "revoked master/3").await;
    cluster.masters[2].start_again()?;
    let status = "cat master-3/join-status";
    cluster.until(status, "member 5 is a spare").await;

    cluster.masters[2].kill();
    std::fs::remove_file(cluster.path("master-3/join-status"))?;
    cluster.masters[2].start_again()?;
    cluster.until(status, "is a spare").await;
    Ok(())
}

#[tokio::test]
async fn tokens_of_a_retired_ca_are_not_listed() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let create = "caprock token create --role agent --ttl 365days --uses";
    cluster.output(&format!("{create} 777")).await?;
    cluster.prints("caprock token list", " 777 ").await?;
    let rotate = "caprock cert rotate-ca --keep-old 10secs";
    cluster.output(rotate).await?;
    let login = "caprock login --data-dir master-1 --name admin";
    let script = format!("{login} && {create} 888 && caprock token list >list");
    let script = format!("{script} && ! grep ' 777 ' list && cat list");
    cluster.until(&script, " 888 ").await;
    Ok(())
}
