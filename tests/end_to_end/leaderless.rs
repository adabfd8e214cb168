//! A sick leader does not stop the healthy masters, and each time without a serving leader leaves a
//! true record.

use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::process::Signal;
use caprock_tests::{Cluster, Framework, eventually, wire};
use rustix::fs::OFlags;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::command::output;

/// The length of each fault. It is what the records must report, so the tests let it pass.
const FAULT: Duration = Duration::from_secs(6);

/// Stops the threads of a process's main runtime until its own input closes.
const FREEZE: &str = r#"
import ctypes, glob, sys
SEIZE, INTERRUPT = 0x4206, 0x4207
ptrace = ctypes.CDLL(None).ptrace
paths = glob.glob(f"/proc/{sys.argv[1]}/task/*/comm")
threads = [int(it.split("/")[4]) for it in paths if open(it).read().startswith("tokio")]
failed = any(ptrace(call, it, None, None) for it in threads for call in (SEIZE, INTERRUPT))
print("denied" if failed else len(threads), flush=True)
sys.stdin.read()
"#;

/// Returns the attributes of the elections that a master has recorded with at least this severity.
async fn elections(master: &str, severity: &str) -> Result<Vec<Value>> {
    let filter = ["--kind=election", "--severity", severity, "--after=0"];
    let text = output(&[&["events", "-o=json", "--masters", master], &filter[..]].concat()).await?;
    let events: Vec<Value> = serde_json::from_str(&text)?;
    Ok(events.iter().map(|it| it["attributes"].clone()).collect())
}

/// Starts three masters, and waits until all have the record of the current leader.
async fn settled(agents: usize) -> Result<(Cluster, usize)> {
    let cluster = Cluster::start(3, agents).await?;
    let leader = eventually("the record of the leader", async || {
        let leader = cluster.leader().await;
        for master in &cluster.masters {
            let all = elections(&master.address(), "info").await?;
            let member = &all.last().context("no election")?["member"];
            ensure!(*member == (leader + 1).to_string().as_str(), "{all:?}");
            ensure!(wire::get(&master.address(), "/ready").await?.status == 200);
        }
        Ok(leader)
    })
    .await;
    Ok((cluster, leader))
}

/// Waits for the one warning that covers a fault, and checks it against the metric.
async fn expect_record(master: &str, begun: Instant, cause: &str, missing: &[usize]) -> Result<()> {
    let length_ms = |it: &Value| it["leaderless_ms"].as_str()?.parse::<u64>().ok();
    let fault_ms = FAULT.as_millis() as u64;
    let records = eventually("the record of the outage", async || {
        let mut all = elections(master, "warning").await?;
        all.retain(|it| length_ms(it) >= Some(fault_ms - 1_000));
        ensure!(!all.is_empty());
        Ok(all)
    })
    .await;
    assert_eq!(records.len(), 1, "{records:?}");
    let record = &records[0];
    let recorded_ms = length_ms(record).context("no length")?;
    let longest_ms = begun.elapsed().as_millis() as u64 + 1_000;
    assert!(recorded_ms <= longest_ms, "{record}");
    let mut ids = Vec::from_iter(missing.iter().map(|place| (place + 1).to_string()));
    ids.sort();
    assert_eq!(record["cause"], cause, "{record}");
    assert_eq!(record["missing"], ids.join(","), "{record}");
    let total = wire::metric(master, "caprock/quorum/leaderless_seconds").await?;
    assert!(total >= recorded_ms as f64 / 1_000.0, "{total}");
    Ok(())
}

#[tokio::test]
async fn restart_of_a_majority_is_a_warning_with_its_length() -> Result<()> {
    let (mut cluster, leader) = settled(0).await?;
    let (down, begun) = ([leader, (leader + 1) % 3], Instant::now());
    cluster.kill_masters(down);
    tokio::time::sleep(FAULT).await;
    for place in down {
        cluster.masters[place].start_again()?;
    }
    let survivor = cluster.masters[(leader + 2) % 3].address();
    expect_record(&survivor, begun, "quorum_regained", &down).await
}

#[tokio::test]
async fn frozen_followers_are_named_instead_of_their_leader() -> Result<()> {
    let (cluster, leader) = settled(0).await?;
    let (frozen, begun) = ([(leader + 1) % 3, (leader + 2) % 3], Instant::now());
    frozen.iter().for_each(|it| cluster.pause(*it));
    tokio::time::sleep(FAULT).await;
    frozen.iter().for_each(|it| cluster.resume(*it));
    let master = cluster.masters[leader].address();
    expect_record(&master, begun, "quorum_regained", &frozen).await
}

#[tokio::test]
async fn pause_of_a_leader_that_nobody_can_replace_is_recorded() -> Result<()> {
    let (mut cluster, _) = settled(0).await?;
    let begun = Instant::now();
    let killed = cluster.kill_leader().await;
    let successor = cluster.leader().await;
    cluster.pause(successor);
    tokio::time::sleep(FAULT).await;
    cluster.resume(successor);
    let master = cluster.masters[successor].address();
    expect_record(&master, begun, "quorum_regained", &[killed, successor]).await
}

#[tokio::test]
async fn leader_that_hangs_yields_although_it_sends_heartbeats() -> Result<()> {
    let flags = ["--leader-max-loop-delay=1secs", "--leader-min-tenure=1hrs"];
    let cluster = Cluster::start_with(3, 1, &flags).await?;
    let leader = cluster.leader().await;
    let follower = cluster.masters[(leader + 1) % 3].address();
    let mut framework = Framework::subscribe(follower.parse()?, "patient").await?;
    let pid = cluster.masters[leader].pid().context("no leader")?;
    let mut tracer = tokio::process::Command::new("python3")
        .args(["-c", FREEZE, &pid.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(tracer.stdout.take().context("no output")?).lines();
    let frozen = lines.next_line().await?.context("the tracer has failed")?;
    if frozen == "denied" {
        caprock_process::prerequisites::skip("needs the permission to use ptrace");
        return Ok(());
    }
    assert_ne!(frozen, "0");
    eventually("the record of the hang", async || {
        let all = elections(&follower, "warning").await?;
        let is_hang = |it: &Value| it["cause"] == "leader_stalled";
        ensure!(all.iter().any(is_hang), "{all:?}");
        Ok(())
    })
    .await;
    framework.launch("t", "true").await?;
    framework.wait_for("t", TaskState::TaskFinished).await?;
    Ok(())
}

#[tokio::test]
async fn master_serves_while_nobody_reads_its_log() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    let fifo = cluster.dir.path().join("journal");
    ensure!(
        std::process::Command::new("mkfifo")
            .arg(&fifo)
            .status()?
            .success()
    );
    let mut options = std::fs::File::options();
    options.read(true).write(true);
    options.custom_flags(OFlags::NONBLOCK.bits().cast_signed());
    let mut pipe = options.open(&fifo)?;
    let mut capacity = 0;
    while let Ok(written) = pipe.write(b"\n") {
        capacity += written;
    }
    cluster.masters[0].stop().await;
    cluster.masters[0].prepare_with(&format!("exec 2>{}", fifo.display()));
    cluster.masters[0].start_again()?;
    cluster.start_agent(&[])?;
    cluster.wait_for_agents(1).await;
    let mut framework = Framework::subscribe(cluster.target(), "unlogged").await?;
    framework.launch("t", "true").await?;
    framework.wait_for("t", TaskState::TaskFinished).await?;

    // The lines have waited in the queue.
    pipe.read_exact(&mut vec![0; capacity])?;
    eventually("the log", async || pipe.read_exact(&mut [0])).await;
    drop(pipe);
    let address = cluster.masters[0].address();
    eventually("a dropped line", async || {
        cluster.masters[0].signal(Signal::HUP);
        ensure!(wire::metric(&address, "caprock/log_lines_dropped").await? > 0.0);
        Ok(())
    })
    .await;
    assert!(cluster.masters[0].stop().await.success());
    Ok(())
}
