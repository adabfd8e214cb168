//! Short tasks share a launcher and its cgroup, and have lines in a ledger instead of run
//! directories. None may inherit anything from the task before it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use caprock_cgroups::Hierarchies;
use caprock_process::prerequisites::skip_without_root;
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

use super::array::Array;
use super::{COUNT, repeat_until_listed, start, trapped};

/// Returns the sandboxes of an array in which a launcher has run several tasks.
async fn sandboxes_after_reuse(cluster: &Cluster) -> Result<Vec<PathBuf>> {
    let fields = json!({"command": r#"echo $PPID $PWD >> "$DIR/seen""#});
    repeat_until_listed(async || {
        let array = Array::submit(cluster, COUNT, &fields).await?;
        array.succeeded().await?;
        let seen = fs::read_to_string(array.dir.join("seen"))?;
        let tasks = Vec::from_iter(seen.lines().filter_map(|line| line.split_once(' ')));
        ensure!(tasks.len() == COUNT, "{seen}");
        let launchers = BTreeSet::from_iter(tasks.iter().map(|it| it.0));
        let sandboxes = Vec::from_iter(tasks.iter().map(|it| PathBuf::from(it.1)));
        Ok((launchers.len() < COUNT).then_some(sandboxes))
    })
    .await
}

fn work_dir_of(sandbox: &Path) -> Result<&Path> {
    let slaves = sandbox.ancestors().find(|it| it.ends_with("slaves"));
    slaves.and_then(Path::parent).context("no work directory")
}

/// Returns the cgroups that the ledgers name.
fn cgroups_of_launchers(work_dir: &Path) -> Result<Vec<String>> {
    let mut cgroups = Vec::new();
    for ledger in fs::read_dir(work_dir.join("launchers"))? {
        let text = fs::read_to_string(ledger?.path())?;
        let first: Value = serde_json::from_str(text.lines().next().context("no line")?)?;
        let path = first["cgroup"]["path"].as_str().context("no cgroup")?;
        cgroups.push(path.to_owned());
    }
    Ok(cgroups)
}

#[tokio::test]
async fn launchers_leave_no_cgroup_and_their_sandboxes_expire_after_a_restart() -> Result<()> {
    if skip_without_root() {
        return Ok(());
    }
    let mut cluster = start(1, &[]).await?;
    let sandboxes = sandboxes_after_reuse(&cluster).await?;
    let work_dir = work_dir_of(&sandboxes[0])?;
    let has_run_dir = |sandbox: &PathBuf| {
        let container = sandbox.file_name().unwrap_or_default();
        work_dir.join("containers").join(container).exists()
    };
    ensure!(!sandboxes.iter().all(has_run_dir), "{sandboxes:?}");

    let (hierarchies, cgroups) = (Hierarchies::detect()?, cgroups_of_launchers(work_dir)?);
    ensure!(!cgroups.is_empty(), "no launcher has a ledger");
    eventually("the cgroups of idle launchers to go", async || {
        let left = cgroups
            .iter()
            .find(|it| hierarchies.group(it.as_str()).exists());
        ensure!(left.is_none(), "{left:?} exists");
        Ok(())
    })
    .await;
    ensure!(sandboxes.iter().all(|it| it.join("stdout").exists()));

    let agent = &mut cluster.agents[0];
    agent.kill();
    agent.set_flag("--gc-delay=1secs");
    agent.start_again()?;
    eventually("the sandboxes and the ledgers to go", async || {
        let left = sandboxes.iter().find(|it| it.exists());
        let ledgers = fs::read_dir(work_dir.join("launchers"))?.count();
        ensure!(
            left.is_none() && ledgers == 0,
            "{left:?}, {ledgers} ledgers"
        );
        Ok(())
    })
    .await;
    Ok(())
}

/// Lets a task in the middle of a list run a script, and checks that its launcher runs no other.
/// Returns the array and its finished job.
async fn last_of_its_launcher(cluster: &Cluster, script: &str) -> Result<(Array, Value)> {
    let (array, trapped) = trapped(cluster, COUNT, &json!({"mem": 32}), script).await?;
    let job = array.finished().await;
    let mut starts = array.journal()?;
    starts.retain(|it| it.is_start);
    let own = starts.iter().position(|it| it.id == trapped.id);
    let (own, later) = starts[own.context("it has not started")?..].split_at(1);
    ensure!(!later.is_empty(), "no task has followed: {job}");
    let is_reused = later.iter().any(|it| it.launcher == own[0].launcher);
    ensure!(!is_reused, "{starts:?}");
    Ok((array, job))
}

#[tokio::test]
async fn no_task_inherits_a_process_a_memory_charge_or_an_oom_kill() -> Result<()> {
    if skip_without_root() {
        return Ok(());
    }
    let cluster = start(1, &[]).await?;
    let script = r#"sleep 999 & echo $! > "$DIR/orphan""#;
    let (array, job) = last_of_its_launcher(&cluster, script).await?;
    let orphan = fs::read_to_string(array.dir.join("orphan"))?;
    ensure!(!Path::new("/proc").join(orphan.trim()).exists(), "{orphan}");
    ensure!(job["tasks"]["succeeded"] == COUNT, "{job}");

    let memory = tempfile::tempdir_in("/dev/shm")?;
    let script = format!("head -c 4M /dev/zero > {}/file", memory.path().display());
    let (_, job) = last_of_its_launcher(&cluster, &script).await?;
    ensure!(job["tasks"]["succeeded"] == COUNT, "{job}");

    let (_, job) = last_of_its_launcher(&cluster, "tail /dev/zero").await?;
    let tasks = &job["tasks"];
    ensure!(
        tasks["failed"] == 1 && tasks["succeeded"] == COUNT - 1,
        "{job}"
    );
    Ok(())
}
