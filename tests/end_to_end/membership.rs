//! Tests for membership changes while tasks are running.

mod joining;

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::cluster::{LASTING_LEADER, free_ports, test_dir};
use caprock_tests::{Cluster, Framework, Process, Steady, eventually};

use crate::command;

/// Runs `caprock quorum` and returns its output. It retries, because a member on a busy machine may
/// be briefly unresponsive.
async fn quorum(masters: &str, arguments: &[&str]) -> Result<String> {
    let target = ["--masters", masters, "--timeout=30secs"];
    let all: Vec<&str> = ["quorum"]
        .iter()
        .chain(arguments)
        .chain(&target)
        .copied()
        .collect();
    let ended = eventually("an answer of those that are needed", async || {
        let ended = command::run(&all).await?;
        let is_refused = !ended.success && ended.stderr.contains("lose its quorum");
        ensure!(!is_refused, ended.stderr);
        Ok(ended)
    })
    .await;
    ensure!(ended.success, "{arguments:?}: {}", ended.stderr);
    Ok(ended.stdout)
}

/// Runs `caprock quorum`, which must fail, and returns the reason.
async fn refusal(masters: &str, arguments: &[&str]) -> Result<String> {
    let target = ["--masters", masters, "--timeout=1secs"];
    let all: Vec<&str> = ["quorum"]
        .iter()
        .chain(arguments)
        .chain(&target)
        .copied()
        .collect();
    command::failure(&all).await
}

fn start_member(
    cluster: &Cluster,
    id: u64,
    address: &str,
    members: &str,
    flags: &[&str],
) -> Result<Process> {
    let address: SocketAddr = address.parse()?;
    let quorum = format!("--quorum={members},{id}={address}");
    let master = cluster.launcher().master(id, address).args([quorum]);
    Process::launch(master.args(flags), address.port())
}

#[tokio::test]
async fn new_member_replaces_a_permanently_lost_one() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "membership").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    let old = cluster.addresses();
    let numbered: Vec<String> = old
        .split(',')
        .zip(1..)
        .map(|(a, id)| format!("{id}={a}"))
        .collect();
    let lost = cluster.follower().await;
    cluster.masters[lost].kill();

    let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let fourth = start_member(&cluster, 4, &address, &numbered.join(","), &[])?;
    cluster.masters.push(fourth);
    let member = format!("4={address}");
    eventually("member 4 in the quorum", async || {
        quorum(&old, &["add", &member]).await
    })
    .await;
    let shown = quorum(&old, &["promote", "4"]).await?;
    ensure!(
        shown.contains("member 4") && shown.contains("has a vote"),
        "{shown}"
    );
    let removed = (lost + 1).to_string();
    let shown = quorum(&old, &["remove", &removed]).await?;
    ensure!(!shown.contains(&format!("member {removed} ")), "{shown}");

    cluster.assert_members_agree().await;
    // The new member makes a majority with one of the old ones.
    cluster.kill_leader().await;
    framework.launch("after", "exit 0").await?;
    framework.wait_for("after", TaskState::TaskFinished).await?;
    assert_eq!(
        framework.reconcile("t").await?.state(),
        TaskState::TaskRunning
    );
    Ok(())
}

#[tokio::test]
async fn a_member_that_lost_its_disk_is_refused() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let follower = cluster.follower().await;
    cluster.assert_members_agree().await;
    cluster.masters[follower].kill();
    let data = cluster.dir.path().join(format!("master-{}", follower + 1));
    std::fs::remove_dir_all(data)?;
    cluster.masters[follower].start_again()?;
    let status = cluster.masters[follower].ended().await;
    ensure!(!status.success(), "a wiped member took part again");
    let log = cluster.masters[follower].log();
    let line = log
        .lines()
        .rev()
        .find(|l| l.starts_with("caprock: "))
        .unwrap_or_default();
    ensure!(
        line.contains("new member id") || line.contains("new id"),
        "{line}"
    );
    Ok(())
}

/// Returns the status of one member, as JSON.
async fn status_of(masters: &str, id: u64) -> Result<serde_json::Value> {
    let ended = command::run(&["quorum", "status", "--masters", masters, "-o", "json"]).await?;
    let rows: Vec<serde_json::Value> = serde_json::from_str(&ended.stdout)?;
    let row = rows.into_iter().find(|row| row["member_id"] == id);
    row.ok_or_else(|| anyhow::anyhow!("member {id} is not shown: {}", ended.stdout))
}

#[tokio::test]
async fn scaling_from_one_to_five_members_and_back_is_invisible_to_frameworks() -> Result<()> {
    // One framework is connected to a member that must not become the leader, or its stream would
    // be lost.
    let mut cluster = Cluster::start_with(1, 0, &LASTING_LEADER).await?;
    let first = cluster.masters[0].address();
    let mut members = vec![format!("1={first}")];
    for (id, port) in (2..).zip(free_ports(4)?) {
        let address = format!("127.0.0.1:{port}");
        let started = start_member(&cluster, id, &address, &members[0], &LASTING_LEADER)?;
        cluster.masters.push(started);
        members.push(format!("{id}={address}"));
    }
    cluster.start_agent(&[])?;
    cluster.wait_for_agents(1).await;
    let gateway = cluster.start_gateway(&[]).await?;
    let file = |name: &str| cluster.dir.path().join(name);
    let by_gateway = Steady::start(&gateway.address(), "gateway", file("gateway")).await?;
    by_gateway.goes_on(3).await;

    for member in &members[1..3] {
        let shown = quorum(&first, &["add", member]).await?;
        ensure!(!shown.contains("has no vote"), "{shown}");
        by_gateway.goes_on(3).await;
    }
    quorum(&first, &["transfer-leader", "--to", "3"]).await?;
    let by_follower = Steady::start(&first, "follower", file("follower")).await?;
    for member in &members[3..5] {
        quorum(&first, &["add", member]).await?;
        by_follower.goes_on(3).await;
    }
    let row = status_of(&first, 5).await?;
    ensure!(
        row["voter"] == true && row["epoch"] == 1 && row["lag_entries"].is_u64(),
        "{row}"
    );

    // Member 3 is the leader, and transfers leadership before it is removed.
    for id in [5, 4, 3, 2] {
        let id = id.to_string();
        let shown = quorum(&first, &["remove", &id]).await?;
        ensure!(!shown.contains(&format!("member {id} ")), "{shown}");
        by_gateway.goes_on(3).await;
        by_follower.goes_on(3).await;
    }
    for removed in &mut cluster.masters[1..] {
        // systemd does not restart a master after this status.
        assert_eq!(removed.ended().await.code(), Some(2), "{}", removed.name);
        removed.start_again()?;
        assert_eq!(removed.ended().await.code(), Some(2), "{}", removed.name);
        ensure!(
            removed.log().contains("was removed"),
            "{} did not log its removal",
            removed.name
        );
    }
    ensure!(by_gateway.stop().await? > 20, "too few tasks");
    ensure!(by_follower.stop().await? > 20, "too few tasks");

    let last = refusal(&first, &["remove", "1"]).await?;
    ensure!(last.contains("the only voter"), "{last}");
    cluster.masters[0].stop().await;
    cluster.masters[0].start_again()?;
    cluster.leader().await;
    let reused = refusal(&first, &["add", &members[4]]).await?;
    ensure!(reused.contains("the next free id is 6"), "{reused}");
    Ok(())
}

#[tokio::test]
async fn a_change_that_would_lose_the_quorum_is_refused() -> Result<()> {
    // The test removes members that it takes for followers.
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    cluster.assert_members_agree().await;
    let all = cluster.addresses();
    let leader = cluster.leader().await;
    let followers: Vec<usize> = (0..3).filter(|place| *place != leader).collect();
    cluster.masters[followers[0]].kill();
    let alive = (followers[1] + 1).to_string();
    let refused = refusal(&all, &["remove", &alive]).await?;
    ensure!(
        refused.contains("lose its quorum") && refused.contains("--force"),
        "{refused}"
    );
    // A member that was never started stays without a vote.
    let stranger = format!("7=127.0.0.1:{}", free_ports(1)?[0]);
    let waited = refusal(&all, &["add", &stranger, "--wait=1secs"]).await?;
    ensure!(waited.contains("has not joined yet"), "{waited}");
    let refused = refusal(&all, &["promote", "7"]).await?;
    ensure!(refused.contains("start it"), "{refused}");
    ensure!(status_of(&all, 7).await?["voter"] == false, "it has a vote");
    quorum(&all, &["remove", "7"]).await?;
    quorum(&all, &["remove", &(followers[0] + 1).to_string()]).await?;
    quorum(&all, &["remove", &alive]).await?;
    Ok(())
}

/// Every member gets a new port. Two of them get a port that another member used before.
#[tokio::test]
async fn cluster_survives_a_change_of_all_addresses() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    cluster.assert_members_agree().await;
    let cluster_id = status_of(&cluster.addresses(), 1).await?["cluster_id"].clone();
    for master in &mut cluster.masters {
        master.stop().await;
    }
    let (second, third) = (cluster.masters[1].port, cluster.masters[2].port);
    let ports = [second, third, free_ports(1)?[0]];
    let quorum: Vec<String> = (1..)
        .zip(ports)
        .map(|(id, port)| format!("{id}=127.0.0.1:{port}"))
        .collect();
    for (master, port) in cluster.masters.iter_mut().zip(ports) {
        master.port = port;
        master.set_flag(&format!("--listen=127.0.0.1:{port}"));
        master.set_flag(&format!("--quorum={}", quorum.join(",")));
        master.start_again()?;
    }
    cluster.leader().await;
    cluster.assert_members_agree().await;
    for (id, master) in (1..).zip(&cluster.masters) {
        let row = status_of(&cluster.addresses(), id).await?;
        ensure!(row["cluster_id"] == cluster_id, "{row}");
        ensure!(row["address"] == master.address(), "{row}");
    }
    Ok(())
}

/// One member is not given the others' new addresses, and logs what is missing.
#[tokio::test]
async fn member_without_a_majority_logs_how_to_recover() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    for master in &mut cluster.masters {
        master.stop().await;
    }
    cluster.masters[0].start_again()?;
    let log = eventually("the word of the silent members", async || {
        let log = cluster.masters[0].log();
        let line = log
            .lines()
            .find(|line| line.contains("no majority is responding"));
        line.map(str::to_owned).ok_or(log)
    })
    .await;
    let silent = cluster.masters[1].address();
    ensure!(log.contains(&silent) && log.contains("--quorum"), "{log}");
    Ok(())
}

/// The agent is configured with one master. That master leaves, and the agent finds the others,
/// even after a restart.
#[tokio::test]
async fn agent_follows_membership_changes_across_restarts() -> Result<()> {
    let mut cluster = Cluster::start_with(1, 1, &["--agent-ping-timeout=500ms"]).await?;
    let mut framework = Framework::subscribe(cluster.target(), "moving").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    let first = cluster.masters[0].address();
    let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let second = start_member(&cluster, 2, &address, &format!("1={first}"), &[])?;
    cluster.masters.push(second);
    quorum(&first, &["add", &format!("2={address}")]).await?;
    let members = format!("{first}, {address}");
    eventually("the agent to log the new member", async || {
        let log = cluster.agents[0].log();
        let mut changes = log
            .lines()
            .filter(|line| line.contains("list of masters changed"));
        if changes.any(|line| line.contains(&members)) {
            Ok(())
        } else {
            Err("not logged yet")
        }
    })
    .await;
    // It is the leader, and transfers leadership before it is removed.
    quorum(&first, &["remove", "1"]).await?;
    cluster.masters[0].ended().await;
    cluster.masters.remove(0);
    cluster.wait_for_agents(1).await;
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    cluster.wait_for_agents(1).await;
    let mut framework = Framework::subscribe(cluster.target(), "after").await?;
    framework.launch("u", "exit 0").await?;
    framework.wait_for("u", TaskState::TaskFinished).await?;
    Ok(())
}

/// Waits until a change that is sent through the gateway is accepted.
async fn writes_through(gateway: &Process) {
    let weight = ["weight", "set", "web", "2", "--masters", &gateway.address()];
    eventually("a write through the gateway", async || {
        command::output(&weight).await
    })
    .await;
}

#[tokio::test]
async fn gateway_follows_new_members_even_after_a_restart() -> Result<()> {
    let mut cluster = Cluster::start_with(1, 0, &LASTING_LEADER).await?;
    let first = cluster.masters[0].address();
    let mut gateway = cluster.start_gateway(&[]).await?;
    writes_through(&gateway).await;
    let known = format!("1={first}");
    for (id, port) in (2..).zip(free_ports(2)?) {
        let address = format!("127.0.0.1:{port}");
        let started = start_member(&cluster, id, &address, &known, &LASTING_LEADER)?;
        cluster.masters.push(started);
        quorum(&first, &["add", &format!("{id}={address}")]).await?;
    }
    let newest = cluster.masters[2].address();
    let dir = cluster.dir.path().join("gateway");
    let file = dir.join(format!("members-{}", gateway.port));
    eventually("the stored list of members", async || {
        ensure!(std::fs::read_to_string(&file)?.contains(&newest));
        Ok(())
    })
    .await;
    cluster.masters[0].kill();
    writes_through(&gateway).await;
    gateway.kill();
    gateway.start_again()?;
    writes_through(&gateway).await;

    // Another cluster takes over a learned address, and none of the first one's masters is left.
    gateway.kill();
    cluster.masters.iter_mut().for_each(Process::kill);
    let port = cluster.masters[2].port;
    let other = Cluster::start_masters(test_dir()?, &[port], &[])?;
    other.leader().await;
    gateway.set_flag("--log=debug");
    gateway.start_again()?;
    eventually("the refusal", async || {
        ensure!(gateway.log().contains("it belongs to another cluster"));
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn status_shows_neither_a_guessed_lag_nor_a_leader_without_a_majority() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let all = cluster.addresses();
    let dead = cluster.kill_leader().await;
    let leader = cluster.leader().await;
    let row = status_of(&all, dead as u64 + 1).await?;
    ensure!(row["lag_entries"].is_null(), "{row}");

    let follower = cluster.follower().await;
    cluster.masters[follower].kill();
    eventually("the table to show the loss", async || {
        let table = command::run(&["quorum", "status", "--masters", &all]).await?;
        let rows = table.stdout.lines().skip(1).take(3);
        let roles: Vec<_> = rows.filter_map(|it| it.split_whitespace().nth(2)).collect();
        ensure!(roles.get(leader) == Some(&"isolated"), "{}", table.stdout);
        Ok(())
    })
    .await;
    let row = status_of(&all, leader as u64 + 1).await?;
    ensure!(row["role"] == "leader" && row["isolated"] == true, "{row}");
    Ok(())
}
