//! Tests the harness: a failed test leaves its evidence, and a rescinded offer fails no test.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{Offer, TaskState};
use caprock_tests::framework::command_task;
use caprock_tests::{Cluster, Framework, eventually, wire};

/// The variable that tells `child_ends_as_it_is_told` how to end.
const END: &str = "CAPROCK_TEST_END";

/// This is the test that `run_child` starts. By itself, it passes.
#[tokio::test]
async fn child_ends_as_it_is_told() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    std::fs::write(cluster.dir.path().join("large"), vec![1; 2 << 20])?;
    let end = std::env::var(END).unwrap_or_default();
    assert_ne!(end, "panic");
    ensure!(end != "error", "the test was told to fail");
    Ok(())
}

/// Runs a test as cargo does. Returns whether it has passed, its output, and what it has left.
fn run_child(end: &str, temporary: &Path) -> Result<(bool, String, Vec<PathBuf>)> {
    let runner = Path::new(env!("CARGO_MANIFEST_DIR")).join("../script/lib/run-test");
    let output = Command::new(runner)
        .arg(std::env::current_exe()?)
        .args(["--exact", "harness::child_ends_as_it_is_told"])
        .env(END, end)
        .env("TMPDIR", temporary)
        .env_remove("CAPROCK_TEST_KEEP")
        .env_remove("NEXTEST")
        .env_remove("RUST_TEST_NOCAPTURE")
        .output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let left = std::fs::read_dir(temporary)?.map(|entry| Ok(entry?.path()));
    let mut left = left.collect::<Result<Vec<_>>>()?;
    left.retain(|path| path.join("master-1.log").exists());
    Ok((output.status.success(), text, left))
}

#[test]
fn failed_test_prints_its_logs_and_keeps_its_directory() -> Result<()> {
    for end in ["error", "panic"] {
        let temporary = tempfile::tempdir()?;
        let (has_passed, output, left) = run_child(end, temporary.path())?;
        ensure!(!has_passed, "{output}");
        let dir = left.first().context("no directory was kept")?;
        ensure!(output.contains(&dir.display().to_string()), "{output}");
        let log = std::fs::read_to_string(dir.join("master-1.log"))?;
        let last_line = log.lines().last().context("the log is empty")?;
        ensure!(output.contains(last_line), "{output}");
        ensure!(dir.join("master-1/raft/CURRENT").exists());
        ensure!(!dir.join("large").exists());
    }
    Ok(())
}

#[test]
fn passed_test_prints_no_log_and_leaves_no_directory() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let (has_passed, output, left) = run_child("success", temporary.path())?;
    ensure!(has_passed && output.contains("1 passed"), "{output}");
    ensure!(!output.contains("master-1.log"), "{output}");
    ensure!(left.is_empty(), "{left:?}");
    Ok(())
}

/// Starts a cluster whose offers expire, and a framework.
async fn cluster_with_expiring_offers() -> Result<(Cluster, Framework)> {
    let cluster = Cluster::start_with(1, 1, &["--offer-timeout=3secs"]).await?;
    let framework = Framework::subscribe(cluster.target(), "slow").await?;
    Ok((cluster, framework))
}

async fn wait_until_expired(master: &str, offer: &Offer) {
    let id = format!("\"{}\"", offer.id.value);
    eventually("the offer to expire", async || {
        let state = wire::get(master, "/state").await?;
        ensure!(state.status == 200 && !state.text().contains(&id));
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn offer_that_was_rescinded_while_the_test_read_no_events_is_not_used() -> Result<()> {
    let (cluster, mut framework) = cluster_with_expiring_offers().await?;
    framework.offered(1.0).await?;
    let expired = framework.offers[0].clone();
    wait_until_expired(&cluster.masters[0].address(), &expired).await;
    assert_ne!(framework.offer(1.0).await?.id, expired.id);
    Ok(())
}

#[tokio::test]
async fn task_is_launched_again_if_its_offer_is_rescinded_during_the_launch() -> Result<()> {
    let (cluster, mut framework) = cluster_with_expiring_offers().await?;
    let master = cluster.masters[0].address();
    let has_waited = Cell::new(false);
    let make_slowly = |offer: &Offer| {
        if !has_waited.replace(true) {
            // This closure cannot await, so another thread waits.
            let runtime = || tokio::runtime::Runtime::new().expect("a runtime");
            let wait = || runtime().block_on(wait_until_expired(&master, offer));
            std::thread::scope(|scope| drop(scope.spawn(wait)));
        }
        command_task("late", "true", offer)
    };
    framework.launch_made(make_slowly).await?;
    let first = loop {
        if let Some(update) = framework.next().await?.update {
            break update.status;
        }
    };
    assert_eq!(first.reason(), Reason::InvalidOffers, "{first:?}");
    framework.wait_for("late", TaskState::TaskFinished).await?;
    Ok(())
}
