//! Members that are partly broken: their disk hangs, their state differs or is old, their
//! snapshot is damaged, or the agents cannot reach them.

use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Net, SyncStall, free_addresses};
use caprock_tests::cluster::{LASTING_LEADER, free_ports, test_dir};
use caprock_tests::{Cluster, Process, eventually, wire};

use crate::command::{failure, output, run};

/// Waits until the output of a command contains this text, whatever its exit status.
pub async fn shows(cluster: &Cluster, command: &str, text: &str) {
    let command = format!("{command} --masters {}", cluster.addresses());
    eventually(text, async || {
        let ended = run(&command.split(' ').collect::<Vec<_>>()).await?;
        let found = ended.stdout.contains(text) || ended.stderr.contains(text);
        ensure!(found, "{ended:?}");
        Ok(())
    })
    .await;
}

/// Runs a command until it succeeds, and returns its output.
pub async fn succeeds(cluster: &Cluster, command: &str) -> String {
    let command = format!("{command} --masters {}", cluster.addresses());
    let words: Vec<&str> = command.split(' ').collect();
    eventually(&command, async || output(&words).await).await
}

async fn ready_says(master: &Process, text: &str) {
    eventually(text, async || {
        let answer = wire::get(&master.address(), "/ready").await?.text();
        ensure!(answer.starts_with(text), "{answer}");
        Ok(())
    })
    .await;
}

/// Restarts a master so that its disk can hang, and returns its name.
async fn make_stallable(cluster: &mut Cluster, place: usize) -> Result<(SyncStall, String)> {
    let stall = SyncStall::new(cluster.dir.path())?;
    let sick = &mut cluster.masters[place];
    sick.kill();
    stall.preload(&mut sick.spec);
    sick.start_again()?;
    ready_says(sick, "ready").await;
    shows(cluster, "quorum status", "Failure tolerance: 1").await;
    Ok((stall, cluster.masters[place].name.clone()))
}

#[tokio::test]
async fn follower_whose_disk_hangs_is_not_ready_and_not_counted() -> Result<()> {
    // The member whose disk hangs must stay a follower.
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let place = cluster.follower().await;
    let (stall, sick) = make_stallable(&mut cluster, place).await?;

    stall.begin(&sick)?;
    // The member still answers heartbeats and has the whole log, but cannot store another entry.
    let leader = cluster.leader().await;
    let (healthy, address) = (3 - place - leader + 1, cluster.masters[leader].address());
    let (healthy, to) = (healthy.to_string(), format!("--to={}", place + 1));
    let problem = "has not stored the end of the log";
    let error = failure(&["quorum", "remove", &healthy, "--yes", "--masters", &address]).await?;
    ensure!(
        error.contains("would lose its quorum") && error.contains(problem),
        "{error}"
    );
    let error = failure(&["quorum", "transfer-leader", &to, "--masters", &address]).await?;
    ensure!(error.contains(problem), "{error}");
    // This writes to the log, and makes every master store a certificate and a key.
    succeeds(&cluster, "cert rotate-ca --yes").await;
    ready_says(&cluster.masters[place], "writes to the disk").await;
    shows(&cluster, "quorum status", "Failure tolerance: 0").await;
    shows(&cluster, "status", "failure tolerance 0").await;

    stall.end(&sick)?;
    ready_says(&cluster.masters[place], "ready").await;
    shows(&cluster, "quorum status", "Failure tolerance: 1").await;
    Ok(())
}

#[tokio::test]
async fn leader_closes_its_database_beside_a_follower_whose_disk_hangs() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let place = cluster.follower().await;
    let (stall, sick) = make_stallable(&mut cluster, place).await?;
    stall.begin(&sick)?;
    let leader = cluster.leader().await;
    let leader = &mut cluster.masters[leader];
    ensure!(leader.stop().await.success());
    ensure!(!leader.log().contains("the database is still in use"));
    stall.end(&sick)?;
    Ok(())
}

#[tokio::test]
async fn former_leader_whose_disk_hangs_names_its_successor() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let place = cluster.follower().await;
    let (stall, sick) = make_stallable(&mut cluster, place).await?;
    let (id, address) = ((place + 1).to_string(), cluster.masters[place].address());
    succeeds(&cluster, &format!("quorum transfer-leader --to={id}")).await;
    cluster.leader().await;

    stall.begin(&sick)?;
    // It cannot store the new term, so its engine still considers it the leader.
    output(&["quorum", "transfer-leader", "--masters", &address]).await?;
    eventually("the removal", async || {
        output(&["quorum", "remove", &id, "--yes", "--masters", &address]).await
    })
    .await;
    stall.end(&sick)?;
    Ok(())
}

#[tokio::test]
async fn transfer_to_a_stopped_member_fails_and_costs_no_election() -> Result<()> {
    // The test asserts that no election happens.
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    cluster.assert_members_agree().await;
    let leader = cluster.masters[cluster.leader().await].address();
    let stopped = cluster.follower().await;
    cluster.masters[stopped].kill();
    let before = cluster.admin().status(&leader).await?.term;
    let to = format!("--to={}", stopped + 1);
    let error = failure(&["quorum", "transfer-leader", &to, "--masters", &leader]).await?;
    ensure!(error.contains("so the leader stays"), "{error}");
    succeeds(&cluster, "weight set a 2").await;
    assert_eq!(cluster.admin().status(&leader).await?.term, before);
    Ok(())
}

#[tokio::test]
async fn member_whose_state_differs_stops_and_is_named_until_it_is_removed() -> Result<()> {
    let mut source = Cluster::start(1, 0).await?;
    let files = ["odd", "usual"].map(|name| source.dir.path().join(name).display().to_string());
    for (weight, file) in (2..).zip(&files) {
        succeeds(&source, &format!("weight set a {weight}")).await;
        succeeds(&source, &format!("snapshot save {file}")).await;
    }
    source.masters[0].kill();

    // Restoring different snapshots gives the members the same log on top of different states.
    let (dir, ports) = (test_dir()?, free_ports(3)?);
    let members = (1..)
        .zip(&ports)
        .map(|(id, port)| format!("{id}=127.0.0.1:{port}"));
    let quorum = members.collect::<Vec<_>>().join(",");
    for (id, file) in (1..).zip([&files[0], &files[1], &files[1]]) {
        let data = dir.path().join(format!("master-{id}"));
        let restore = format!(
            "snapshot restore {file} --id {id} --quorum {quorum} --epoch 1900000000 --data-dir {}",
            data.display()
        );
        output(&restore.split(' ').collect::<Vec<_>>()).await?;
    }
    let flags = ["--digest-check-interval=1secs"];
    let mut cluster = Cluster::start_masters(dir, &ports, &flags)?;
    shows(&cluster, "events", "the state of member 1 at index").await;
    shows(&cluster, "status", "the state of member 1 differs").await;
    shows(&cluster, "quorum status", "its state differs").await;
    let events = succeeds(&cluster, "events").await;
    ensure!(!events.contains("the state of member 2"), "{events}");

    // The odd member has stopped, and its directory is marked.
    let odd = &mut cluster.masters[0];
    assert_eq!(odd.ended().await.code(), Some(2));
    odd.start_again()?;
    assert_eq!(odd.ended().await.code(), Some(2));
    ensure!(odd.log().contains("differed from that of the majority"));
    shows(&cluster, "quorum status", "Failure tolerance: 0").await;
    succeeds(&cluster, "quorum remove 1 --yes").await;
    cluster.masters.remove(0);
    shows(&cluster, "events", "resolved: the state of member 1").await;
    Ok(())
}

#[tokio::test]
async fn damaged_snapshot_is_written_again_and_reported() -> Result<()> {
    // The test damages the files of one leader.
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    cluster.assert_members_agree().await;
    let (leader, behind) = (cluster.leader().await, cluster.follower().await);
    let address = cluster.masters[leader].address();
    cluster.masters[behind].kill();
    // The log is purged after 16 MB.
    for _ in 0..270 {
        let answer = wire::send(&address, "PUT /secrets/ballast", &[], &[7; 65_000]).await?;
        ensure!(answer.status < 300, "{}", answer.text());
    }
    eventually("a snapshot", async || {
        ensure!(wire::metric(&address, "caprock/log/snapshot_index").await? > 0.0);
        Ok(())
    })
    .await;
    let files = cluster
        .dir
        .path()
        .join(format!("master-{}/raft", leader + 1));
    for entry in std::fs::read_dir(files)? {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == "blob") {
            let blob = std::fs::OpenOptions::new().write(true).open(path)?;
            blob.write_all_at(b"rotten", blob.metadata()?.len() / 2)?;
        }
    }
    cluster.masters[behind].start_again()?;
    ready_says(&cluster.masters[behind], "ready").await;
    let alarm = format!("the stored snapshot of member {} was damaged", leader + 1);
    shows(&cluster, "events", &alarm).await;
    Ok(())
}

#[tokio::test]
async fn restarted_master_counts_its_downtime_and_denies_no_name() -> Result<()> {
    let started = Instant::now();
    let mut cluster = Cluster::start(3, 0).await?;
    let (place, dns) = (cluster.follower().await, free_ports(1)?[0].to_string());
    let mark = format!("master-{}/last-current", place + 1);
    let mark = cluster.dir.path().join(mark);
    eventually("the stored time", async || mark.metadata()).await;
    cluster.masters.iter_mut().for_each(Process::kill);
    let stopped = Instant::now();
    let master = &mut cluster.masters[place];
    master.set_flag(&format!("--dns-listen=127.0.0.2:{dns}"));
    master.start_again()?;
    let age = eventually("an answer from the old state", async || {
        let down = stopped.elapsed();
        let answer = wire::get(&master.address(), "/services").await?;
        let age = answer.header("caprock-age-ms").context(answer.text())?;
        let age = Duration::from_millis(age.parse()?);
        assert!(age >= down, "{age:?} after {down:?}");
        assert!(age <= started.elapsed(), "the age {age:?} is unknown");
        anyhow::Ok(age)
    })
    .await;
    assert!(age > Duration::from_secs(10), "{age:?}");
    let dig = async |name: &str, texts: [&str; 2]| {
        eventually(name, async || {
            let mut dig = tokio::process::Command::new("dig");
            let output = dig.args(["@127.0.0.2", "-p", &dns, name]).output().await?;
            let output = String::from_utf8_lossy(&output.stdout);
            ensure!(texts.iter().all(|text| output.contains(text)), "{output}");
            Ok(())
        })
        .await;
    };
    dig("new.jobs.caprock", ["status: SERVFAIL", "flags: qr rd;"]).await;
    // A resolver that asks all masters takes the first answer, even if that is a failure.
    let asked = Instant::now();
    dig("new.jobs.caprock", ["status: SERVFAIL", "flags: qr rd;"]).await;
    assert!(asked.elapsed() >= Duration::from_millis(250));
    dig("master.caprock", ["status: NOERROR", "flags: qr rd;"]).await;
    cluster.masters[(place + 1) % 3].start_again()?;
    dig("new.jobs.caprock", ["status: NXDOMAIN", "flags: qr aa"]).await;
    Ok(())
}

#[tokio::test]
async fn leader_that_the_agents_have_lost_transfers_leadership() -> Result<()> {
    let (net, listen, proxies) = (Net::default(), free_addresses(3)?, free_addresses(3)?);
    let mut cluster = Cluster::start_masters(test_dir()?, &[], &[])?;
    let masters = cluster.launcher().masters(&listen, &proxies);
    for (place, master) in masters.into_iter().enumerate() {
        net.serve(&master.name, proxies[place], listen[place])
            .await?;
        // Only a transfer may replace the leader.
        let master = master
            .args(["--leader-min-tenure=1secs"])
            .args(LASTING_LEADER);
        cluster
            .masters
            .push(Process::launch(master, listen[place].port())?);
    }
    // The agent knows only the proxies, and members report only those addresses to it.
    let proxies = proxies.iter().map(ToString::to_string);
    let proxies = format!("--masters={}", proxies.collect::<Vec<_>>().join(","));
    let agent = cluster.start_agent(&[])?;
    agent.kill();
    agent.set_flag(&proxies);
    agent.start_again()?;
    net.know(agent.pid().context("it runs")?, "agent");
    cluster.wait_for_agents(1).await;
    shows(&cluster, "quorum status", "Failure tolerance: 1").await;

    let leader = cluster.leader().await;
    let name = &cluster.masters[leader].name;
    eventually("the end of the agent's session", async || {
        // A connection from before the proxy knew the agent belongs to no process.
        net.change("outside", name, |rules| rules.resets += 1);
        net.change("agent", name, |rules| rules.cut = true);
        let status = cluster.admin().status(&listen[leader].to_string()).await?;
        ensure!(status.agent_sessions == Some(0));
        Ok(())
    })
    .await;
    shows(&cluster, "events", "0 agents reach it, but 1 reach member").await;
    cluster.wait_for_agents(1).await;
    assert_ne!(cluster.leader().await, leader);
    Ok(())
}
