//! A leader's watchdog notifies the other members when the leader's process has exited, and never
//! otherwise.

use std::net::TcpListener;
use std::process::Stdio;

use anyhow::{Context, Result};
use caprock_tests::cluster::{LASTING_LEADER, free_ports, test_dir};
use caprock_tests::process::{Signal, binary, signal_process};
use caprock_tests::{Cluster, eventually};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

const LOG: &str = "--log=info,caprock_master::watchdog=debug";
const TOLD: &str = "the leader's process has ended";

/// Waits until a master has a watchdog other than these. Returns its index and the watchdog's PID.
async fn new_watchdog(cluster: &Cluster, known: &[u32]) -> (usize, u32) {
    eventually("a watchdog", async || {
        let of_master = |(place, log): (usize, String)| {
            let (_, rest) = log.rsplit_once("watchdog configured pid=")?;
            let pid = rest.lines().next()?.parse().ok()?;
            (!known.contains(&pid)).then_some((place, pid))
        };
        let logs = cluster.masters.iter().map(|master| master.log());
        logs.enumerate().find_map(of_master).ok_or("none")
    })
    .await
}

/// Waits until a watchdog has started to read its pipe, which it does after setting up its signals.
async fn wait_until_listening(watchdog: u32) {
    eventually("the watchdog's second thread", async || {
        let threads = std::fs::read_dir(format!("/proc/{watchdog}/task"))?.count();
        anyhow::ensure!(threads > 1, "it has one thread");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn replacement_watchdog_reports_a_killed_leader_under_tls() -> Result<()> {
    let dir = test_dir()?;
    let token = dir.path().join("token");
    let mut create = Command::new(binary());
    let created = create.args(["token", "create", "--new-cluster"]).output();
    std::fs::write(&token, created.await?.stdout)?;
    let token = format!("--join-token-file={}", token.display());
    // The watchdog must start the election, not the timeout.
    let flags = [&LASTING_LEADER[..], &[LOG, "--tls=require", &token]].concat();
    let mut cluster = Cluster::start_masters(dir, &free_ports(3)?, &flags)?;
    let (_, first) = new_watchdog(&cluster, &[]).await;
    signal_process(first, Signal::KILL)?;
    let (leader, second) = new_watchdog(&cluster, &[first]).await;
    let mut followers = (0..3).filter(|place| *place != leader);
    let followers = [followers.next(), followers.next()].map(Option::unwrap_or_default);
    let both_say = async |cluster: &Cluster, text: &str| {
        eventually(text, async || {
            let logs = followers.map(|place| cluster.masters[place].log());
            let said = logs.iter().all(|log| log.contains(text));
            said.then_some(()).ok_or(logs)
        })
        .await;
    };
    both_say(&cluster, "following").await;

    // systemd sends SIGTERM to the remaining processes of a unit whose main process has exited.
    wait_until_listening(second).await;
    signal_process(second, Signal::TERM)?;
    cluster.masters[leader].kill();
    both_say(&cluster, TOLD).await;
    assert_ne!(new_watchdog(&cluster, &[first, second]).await.0, leader);
    Ok(())
}

#[tokio::test]
async fn a_paused_leader_is_not_reported() -> Result<()> {
    let cluster = Cluster::start_with(3, 0, &[LOG]).await?;
    let (leader, watchdog) = new_watchdog(&cluster, &[]).await;
    cluster.pause(leader);
    // The kernel also sends this signal when a single thread of the leader exits.
    wait_until_listening(watchdog).await;
    signal_process(watchdog, Signal::HUP)?;
    assert_ne!(new_watchdog(&cluster, &[watchdog]).await.0, leader);
    cluster.resume(leader);
    eventually("the end of a deposed leader's watchdog", async || {
        let is_there = std::path::Path::new(&format!("/proc/{watchdog}/exe")).exists();
        (!is_there).then_some(()).ok_or("still running")
    })
    .await;
    for master in &cluster.masters {
        assert!(!master.log().contains(TOLD), "{}", master.log());
    }
    Ok(())
}

/// Returns a listener in place of a follower, and a watchdog's instructions that name it.
fn follower_of(leader: u32) -> Result<(TcpListener, String)> {
    let follower = TcpListener::bind("127.0.0.1:0")?;
    follower.set_nonblocking(true)?;
    let orders = json!({
        "pid": leader,
        "resignation": {
            "cluster_id": "c", "epoch": 1, "leader": 1, "term": 1, "lease_ms": 2000,
            "followers": {"2": follower.local_addr()?.to_string()},
        },
        "tls": {"mode": "off", "chain_and_key": null, "authorities": [], "roles": ""},
    });
    Ok((follower, format!("{orders}\n")))
}

/// Starts a watchdog for the leader with this PID and closes its pipe. Returns whether the watchdog
/// then connects to a follower.
async fn calls_a_follower(leader: u32) -> Result<bool> {
    let (follower, orders) = follower_of(leader)?;
    let mut watchdog = Command::new(binary());
    let watchdog = watchdog.arg("watchdog").stdin(Stdio::piped());
    let mut watchdog = watchdog.kill_on_drop(true).spawn()?;
    let mut pipe = watchdog.stdin.take().context("a pipe")?;
    pipe.write_all(orders.as_bytes()).await?;
    drop(pipe);
    eventually("its end", async || {
        watchdog.try_wait()?.context("still running")
    })
    .await;
    Ok(follower.accept().is_ok())
}

#[tokio::test]
async fn closed_pipe_is_not_reported_while_the_parent_is_alive() -> Result<()> {
    let parent = std::process::id();
    assert!(!calls_a_follower(parent).await?);
    assert!(calls_a_follower(parent + 1).await?);
    Ok(())
}

/// A large leader's pipe closes only after the kernel has freed its memory.
#[tokio::test]
async fn killed_parent_is_reported_while_the_pipe_is_still_open() -> Result<()> {
    let script = r#"exec 3<&0; "$0" watchdog <&3 & echo $!; wait"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(binary()).kill_on_drop(true);
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (follower, orders) = follower_of(shell.id().context("a PID")?)?;
    let mut pipe = shell.stdin.take().context("a pipe")?;
    pipe.write_all(orders.as_bytes()).await?;
    let mut output = BufReader::new(shell.stdout.take().context("its output")?).lines();
    let watchdog = output.next_line().await?.context("the watchdog's PID")?;
    wait_until_listening(watchdog.parse()?).await;
    shell.kill().await?;
    eventually("a connection to the follower", async || follower.accept()).await;
    drop(pipe);
    Ok(())
}
