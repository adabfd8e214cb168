//! Tests for members that stall, stop or return, and for their effect on the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::process::{Signal, signal_process};
use caprock_tests::slow_disk::SlowDisk;
use caprock_tests::{Cluster, Steady, eventually};

/// A pause that exceeds the longest election timeout of `LASTING_LEADER`.
const AWAY: Duration = Duration::from_secs(5);

/// Returns the term and the leader's id as each member knows them.
async fn standings(cluster: &Cluster) -> Vec<(u64, Option<u64>)> {
    let of_each = cluster.admin().status_of_each().await.into_iter();
    let known = of_each.map(|(_, status)| {
        let status = status.expect("a running member answers");
        (status.term, status.leader.map(|leader| leader.member_id))
    });
    known.collect()
}

#[tokio::test]
async fn follower_returning_from_a_long_pause_causes_no_election() -> Result<()> {
    // The test asserts that no election happens.
    let cluster = Cluster::start_with(3, 1, &LASTING_LEADER).await?;
    let file = cluster.dir.path().join("runs");
    let follower = cluster.follower().await;
    let leader = cluster.leader().await;
    let steady = Steady::start(&cluster.masters[leader].address(), "undisturbed", file).await?;
    steady.goes_on(1).await;
    let before = eventually("all members to know the leader", async || {
        let known = standings(&cluster).await;
        let agree = known.iter().all(|one| *one == known[0]);
        if agree { Ok(known) } else { Err(known) }
    })
    .await;

    cluster.pause(follower);
    let begun = Instant::now();
    while begun.elapsed() < AWAY {
        steady.goes_on(5).await;
    }
    cluster.resume(follower);
    cluster.wait_until_caught_up(follower).await;
    steady.goes_on(5).await;
    assert_eq!(standings(&cluster).await, before, "term and leader");
    // This framework's stream comes directly from the leader, so a leader change would have closed
    // it.
    steady.stop().await?;
    Ok(())
}

#[tokio::test]
async fn graceful_leader_stops_are_invisible_to_frameworks() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let file = cluster.dir.path().join("runs");
    let steady = Steady::start(&gateway.address(), "handed-over", file).await?;
    for _ in 0..5 {
        steady.goes_on(5).await;
        let leader = cluster.stop_leader().await;
        steady.goes_on(1).await;
        cluster.masters[leader].start_again()?;
        cluster.wait_until_caught_up(leader).await;
    }
    steady.stop().await?;
    cluster.assert_members_agree().await;
    Ok(())
}

/// Waits until this member has stepped down because it reported itself unhealthy.
async fn steps_down(cluster: &Cluster, leader: usize, complaint: &str) {
    eventually("another leader", async || {
        let now = cluster.leader().await;
        let log = cluster.masters[leader].log();
        let reported = log.contains(complaint) && log.contains("transferring leadership");
        if reported && now != leader {
            return Ok(());
        }
        Err(format!("the master at {now} leads"))
    })
    .await;
}

#[tokio::test]
async fn leader_with_a_slow_disk_transfers_leadership() -> Result<()> {
    let flags = [
        "--leader-max-fsync=150ms",
        // An event loop that waits for the disk is also delayed. Disable that check, so that the
        // disk is reported as the cause.
        "--leader-max-loop-delay=0ms",
        "--leader-min-tenure=1secs",
    ];
    // An election would replace the slow leader before it steps down by itself.
    let flags = [&flags[..], &LASTING_LEADER].concat();
    let cluster = Cluster::start_with(3, 1, &flags).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let file = cluster.dir.path().join("runs");
    let steady = Steady::start(&gateway.address(), "slow-disk", file).await?;
    steady.goes_on(5).await;
    let leader = cluster.leader().await;
    let pid = cluster.masters[leader].pid().expect("the leader runs");
    let Some(slow) = SlowDisk::of(pid, cluster.dir.path(), 16_384)? else {
        caprock_process::prerequisites::skip("needs the blkio controller of cgroup v1");
        return Ok(());
    };
    steps_down(&cluster, leader, "disk is slow").await;
    drop(slow);
    steady.goes_on(5).await;
    steady.stop().await?;
    Ok(())
}

/// Repeats SIGSTOP, each time too briefly to cause an election.
struct Stutter {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Stutter {
    fn of(pid: u32) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let reported = stop.clone();
        let thread = std::thread::spawn(move || {
            while !reported.load(Ordering::Relaxed) {
                for (signal, then_ms) in [(Signal::STOP, 1_000), (Signal::CONT, 500)] {
                    if signal_process(pid, signal).is_err() {
                        return;
                    }
                    std::thread::sleep(Duration::from_millis(then_ms));
                }
            }
        });
        Self {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for Stutter {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

#[tokio::test]
async fn cpu_starved_leader_transfers_leadership() -> Result<()> {
    // The limit is high enough that members on a busy machine stay below it and can take over.
    let flags = [
        "--leader-max-loop-delay=400ms",
        // An fsync during which the process was stopped looks slow, too.
        "--leader-max-fsync=0ms",
        "--leader-min-tenure=1secs",
        // The leader is stopped repeatedly, and must step down before it is replaced.
        "--election-timeout-min=3secs",
        "--election-timeout-max=5secs",
    ];
    let cluster = Cluster::start_with(3, 1, &flags).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let file = cluster.dir.path().join("runs");
    let steady = Steady::start(&gateway.address(), "stutter", file).await?;
    steady.goes_on(5).await;
    let leader = cluster.leader().await;
    let stutter = Stutter::of(cluster.masters[leader].pid().expect("the leader runs"));
    steps_down(&cluster, leader, "event loop is late").await;
    drop(stutter);
    steady.goes_on(5).await;
    steady.stop().await?;
    Ok(())
}
