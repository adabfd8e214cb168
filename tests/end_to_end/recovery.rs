//! Tests for disaster recovery, from one surviving member and from a snapshot file.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::loopback;
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::{Cluster, Framework, Process, eventually};

use crate::command::{failure, output, run};

fn shown(path: &Path) -> String {
    path.display().to_string()
}

/// Waits until a process's log contains this text.
async fn says(process: &Process, text: &str) {
    eventually(&format!("{} to log '{text}'", process.name), async || {
        let log = process.log();
        let last = log.lines().last().unwrap_or_default().to_owned();
        if log.contains(text) {
            Ok(())
        } else {
            Err(last)
        }
    })
    .await;
}

/// Checks that an existing task keeps running, and that new ones start.
async fn works(cluster: &Cluster, framework: &mut Framework, task: &str) -> Result<()> {
    cluster.wait_for_agents(1).await;
    framework.disconnect();
    framework.connect().await?;
    let status = framework.reconcile("before").await?;
    ensure!(status.state() == TaskState::TaskRunning, "{status:?}");
    framework.launch(task, "exit 0").await?;
    framework.wait_for(task, TaskState::TaskFinished).await?;
    Ok(())
}

async fn check_dry_run(recover: &[&str]) -> Result<()> {
    let dry = output(recover).await?;
    ensure!(
        dry.contains("Nothing was changed") && dry.contains("members dropped"),
        "{dry}"
    );
    ensure!(dry.contains("tasks") && dry.contains("follower"), "{dry}");
    let json = output(&[recover, &["-o", "json"]].concat()).await?;
    let json: serde_json::Value = serde_json::from_str(&json)?;
    ensure!(json["carried_out"] == false && json["epoch"] == 1, "{json}");
    ensure!(
        json["dropped_members"]
            .as_array()
            .is_some_and(|d| d.len() == 2),
        "{json}"
    );
    Ok(())
}

#[tokio::test]
async fn cluster_is_recovered_from_one_survivor() -> Result<()> {
    // The survivor must be a follower.
    let mut cluster = Cluster::start_with(3, 1, &LASTING_LEADER).await?;
    let mut framework = Framework::subscribe(cluster.target(), "survivor").await?;
    framework.launch("before", "sleep 1000").await?;
    framework.wait_for("before", TaskState::TaskRunning).await?;
    cluster.assert_members_agree().await;
    let survivor = cluster.follower().await;
    let lost: Vec<usize> = (0..3).filter(|place| *place != survivor).collect();
    let dir = shown(&cluster.dir.path().join(format!("master-{}", survivor + 1)));
    let recover = ["quorum", "recover", "--data-dir", &dir];
    let in_use = failure(&recover).await?;
    ensure!(in_use.contains("in use by another process"), "{in_use}");
    cluster.kill_masters(0..3);

    check_dry_run(&recover).await?;
    let done = output(&[&recover[..], &["--yes"]].concat()).await?;
    ensure!(done.contains("the only member of the cluster"), "{done}");
    cluster.masters[survivor].start_again()?;
    works(&cluster, &mut framework, "after").await?;

    // The old members still form a majority. Without the survivor, the agent is their only witness.
    cluster.masters[survivor].kill();
    for old in &lost {
        cluster.masters[*old].start_again()?;
    }
    for old in &lost {
        says(&cluster.masters[*old], "recovered without this member").await;
        let status = cluster.masters[*old].ended().await;
        ensure!(!status.success(), "an old member exited with 0");
    }
    cluster.masters[survivor].start_again()?;
    works(&cluster, &mut framework, "later").await?;
    ensure!(
        framework.states("before").last() == Some(&TaskState::TaskRunning),
        "it was killed"
    );
    // An old member has stored that it was replaced.
    cluster.masters[lost[0]].start_again()?;
    ensure!(
        !cluster.masters[lost[0]].ended().await.success(),
        "an old member starts"
    );
    Ok(())
}

/// Starts the first master on a restored data directory.
fn start_restored(cluster: &Cluster, dir: &str) -> Result<Process> {
    let (address, launcher) = (loopback(cluster.masters[0].port), cluster.launcher());
    let master = launcher.master_in("restored-1", dir.as_ref(), 1, address);
    Process::launch(master, address.port())
}

#[tokio::test]
async fn a_cluster_is_restored_from_a_snapshot() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "restored").await?;
    framework.launch("before", "sleep 1000").await?;
    framework.wait_for("before", TaskState::TaskRunning).await?;
    let follower = cluster.masters[cluster.follower().await].address();
    let file = shown(&cluster.dir.path().join("saved"));
    let save = [
        "snapshot",
        "save",
        &file,
        "--masters",
        &follower,
        "-o",
        "json",
    ];
    let saved: serde_json::Value = serde_json::from_str(&output(&save).await?)?;
    ensure!(
        saved["counts"]["tasks"] == 1 && saved["counts"]["agents"] == 1,
        "{saved}"
    );
    ensure!(
        saved["digest_verified"] == true && saved["epoch"] == 1,
        "{saved}"
    );
    let again = failure(&save).await?;
    ensure!(again.contains("already exists"), "{again}");
    check_inspect(&cluster, &file).await?;

    check_running_cluster_is_protected(&cluster, &file).await?;

    // This task is missing from the snapshot, but the agent knows it.
    framework.launch("unknown", "sleep 1000").await?;
    framework
        .wait_for("unknown", TaskState::TaskRunning)
        .await?;
    cluster.kill_masters(0..cluster.masters.len());
    let dir = shown(&cluster.dir.path().join("restored"));
    let address = cluster.masters[0].address();
    let restore = [
        "snapshot",
        "restore",
        &file,
        "--data-dir",
        &dir,
        "--listen",
        &address,
    ];
    let restored = output(&restore).await?;
    ensure!(restored.contains("epoch"), "{restored}");
    let again = failure(&restore).await?;
    ensure!(again.contains("is not empty"), "{again}");
    cluster.masters[0] = start_restored(&cluster, &dir)?;
    works(&cluster, &mut framework, "after").await?;
    let status = framework.reconcile("unknown").await?;
    ensure!(status.state() == TaskState::TaskRunning, "{status:?}");
    // An old member does not come back.
    cluster.masters[1].start_again()?;
    ensure!(
        !cluster.masters[1].ended().await.success(),
        "an old member starts"
    );
    says(&cluster.masters[1], "recovered without this member").await;
    Ok(())
}

/// Checks that a restore refuses beside a working cluster, and that a rehearsal does not.
async fn check_running_cluster_is_protected(cluster: &Cluster, file: &str) -> Result<()> {
    let dir = cluster.dir.path().join("needless");
    let restore = ["snapshot", "restore", file, "--listen", "127.0.0.1:1"];
    let refused = failure(&[&restore[..], &["--data-dir", &shown(&dir)]].concat()).await?;
    ensure!(refused.contains("still has a leader"), "{refused}");
    ensure!(!dir.exists(), "the refused restore has written something");
    let report = output(&["snapshot", "rehearse", file, "-o", "json"]).await?;
    let report: serde_json::Value = serde_json::from_str(&report)?;
    let contents = report["contents"].as_array().context("no contents")?;
    let has = |kind: &str| contents.iter().any(|item| item["kind"] == kind);
    ensure!(has("agent") && has("framework"), "{report}");
    Ok(())
}

async fn check_inspect(cluster: &Cluster, file: &str) -> Result<()> {
    let table = output(&["snapshot", "inspect", file]).await?;
    ensure!(
        table.contains("(verified)") && table.contains("checksum good"),
        "{table}"
    );
    let mut bytes = std::fs::read(file)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let damaged = shown(&cluster.dir.path().join("damaged"));
    std::fs::write(&damaged, &bytes)?;
    let refused = run(&["snapshot", "inspect", &damaged]).await?;
    ensure!(!refused.success, "a damaged file is accepted");
    let lines: Vec<&str> = refused.stderr.lines().collect();
    ensure!(
        lines.len() == 1 && lines[0].contains("is damaged"),
        "{lines:?}"
    );
    let other = shown(&std::env::current_exe().context("a test has a file")?);
    let refused = failure(&["snapshot", "inspect", &other]).await?;
    ensure!(refused.contains("is not a Caprock snapshot"), "{refused}");
    Ok(())
}
