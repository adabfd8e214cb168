//! Arrays of short commands, whose tasks are launched in lists and run one after another.
//!
//! Lists form only while tasks are fast, which a busy machine cannot promise. Each test therefore
//! submits arrays until one has had the list that it needs. A broken guarantee is never retried.

mod array;
mod kills;
mod launchers;
mod launches;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

use self::array::{Array, Place, Trapped, WAIT_AT_GATE, elements};
use crate::command::output;
use crate::usage::SPIN;

/// This is enough for a lone task and two lists.
const COUNT: usize = 16;

/// Starts masters, and an agent that enforces limits as it does by default.
async fn start(masters: usize, flags: &[&str]) -> Result<Cluster> {
    let mut cluster = Cluster::start_with(masters, 0, flags).await?;
    cluster.start_agent(&["--isolation=auto"])?;
    cluster.wait_for_agents(1).await;
    Ok(cluster)
}

/// Repeats an attempt while it returns `None`, because it has not had the list that it needs.
async fn repeat_until_listed<T>(mut attempt: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    loop {
        if let Some(result) = attempt().await? {
            return Ok(result);
        }
        ensure!(Instant::now() < deadline, "no suitable list has formed");
    }
}

/// Returns a successful array and its job, in which a task has run behind another one of its list.
async fn listed(cluster: &Cluster, fields: &Value) -> Result<(Array, Value)> {
    repeat_until_listed(async || {
        let mut array = Array::submit(cluster, COUNT, fields).await?;
        let job = array.succeeded_with_all_statuses().await?;
        let has_list = array.launches.finished_behind_others() > 0;
        Ok(has_list.then_some((array, job)))
    })
    .await
}

/// Returns an array in which a task has started the script while others waited behind it.
async fn trapped(
    cluster: &Cluster,
    count: usize,
    fields: &Value,
    script: &str,
) -> Result<(Array, Trapped)> {
    repeat_until_listed(async || {
        let mut array = Array::submit(cluster, count, fields).await?;
        let trapped = array.trap(Place::Middle, script).await?;
        if let Some(trapped) = trapped.filter(|it| it.is_at_place) {
            return Ok(Some((array, trapped)));
        }
        array.open_gate()?;
        array.check_single_attempts(&array.finished().await)?;
        Ok(None)
    })
    .await
}

/// Checks that the trapped task is the last that has started, and the last in the timeline.
async fn check_stopped_at(cluster: &Cluster, array: &Array, trapped: &Trapped) -> Result<()> {
    // A task that was still on its way would start before this later job has finished.
    let later = Array::submit(cluster, 1, &json!({})).await?;
    later.succeeded().await?;
    let (starts, job) = (array.starts()?, array.get("").await?);
    ensure!(starts.last() == Some(&trapped.id), "{starts:?}, {job}");
    let attempts = elements(&job["timeline"]).count();
    ensure!(attempts == starts.len(), "{starts:?}, {job}");
    array.check_single_attempts(&job)
}

#[tokio::test]
async fn each_task_of_a_list_has_its_own_id_sandbox_logs_statuses_and_timeline() -> Result<()> {
    let cluster = start(1, &[]).await?;
    let command = "test ! -e used && : > used && echo $MESOS_EXECUTOR_ID $CAPROCK_JOB_INDEX $PWD";
    let (array, job) = listed(&cluster, &json!({"command": command})).await?;
    let mut sandboxes = BTreeSet::new();
    for index in 0..COUNT {
        let run = &job["runs"][index];
        let id = run["id"].as_str().context("no task ID")?;
        ensure!(id.ends_with(&format!(".{index}.1")), "{run}");
        let log = array.get(&format!("/logs?index={index}")).await?;
        let text = log["text"].as_str().context("no log")?;
        let sandbox = text.strip_prefix(&format!("{id} {index} "));
        let sandbox = sandbox.with_context(|| format!("{id} has the log {log}"))?;
        ensure!(
            sandbox.lines().count() == 1 && sandbox.contains(id),
            "{log}"
        );
        ensure!(sandboxes.insert(sandbox.to_owned()), "{log}");

        let attempts = Vec::from_iter(elements(&job["timeline"]).filter(|it| it["id"] == id));
        ensure!(attempts.len() == 1, "{job}");
        let attempt = attempts[0];
        ensure!(attempt["reason"] == "completed", "{attempt}");
        for field in ["started_at", "exit_code", "cpu_ms", "peak_mem_bytes"] {
            ensure!(attempt[field].is_u64(), "no {field}: {attempt}");
        }
        let page = format!("/console/jobs?id={}&task={id}", array.id);
        let page = array.read(&page).await?;
        let is_alone = page["total"] == 1 && page["job"]["timeline"][0]["id"] == id;
        ensure!(is_alone, "{page}");
    }
    Ok(())
}

#[tokio::test]
async fn usage_of_a_task_is_not_charged_to_the_others() -> Result<()> {
    let cluster = start(1, &[]).await?;
    // This holds 64 MB for half a second: `dd` fills its buffer, and then waits for the reader.
    let hold = "dd if=/dev/zero bs=64M count=1 | { head -c 1 > /dev/null; sleep 0.5; }";
    let (fields, script) = (json!({"mem": 256}), format!("{SPIN}; {hold}"));
    let (array, trapped) = trapped(&cluster, COUNT, &fields, &script).await?;
    let job = array.succeeded().await?;
    for run in elements(&job["runs"]) {
        let figures = run["cpu_ms"].as_u64().zip(run["peak_mem_bytes"].as_u64());
        let (cpu_ms, peak_bytes) = figures.with_context(|| format!("not measured: {run}"))?;
        let is_heavy = run["id"] == trapped.id;
        ensure!((cpu_ms >= 280) == is_heavy, "{run}");
        ensure!((peak_bytes >= 60 << 20) == is_heavy, "{run}");
    }
    Ok(())
}

#[tokio::test]
async fn long_task_returns_the_rest_of_its_list_without_using_attempts() -> Result<()> {
    let cluster = start(1, &[]).await?;
    let fields = json!({"max_running": 2});
    let (mut array, _) = trapped(&cluster, 2 * COUNT, &fields, WAIT_AT_GATE).await?;
    let only_one_is_left = |job: &Value| job["tasks"]["succeeded"] == 2 * COUNT - 1;
    array.wait_for("all other tasks", only_one_is_left).await;
    array.open_gate()?;
    let job = array.succeeded_with_all_statuses().await?;
    array.check_single_attempts(&job)?;
    let starts = array.starts()?;
    ensure!(starts.iter().all(|id| id.ends_with(".1")), "{starts:?}");
    ensure!(elements(&job["timeline"]).count() == array.count, "{job}");
    Ok(())
}

/// Returns how many commands run after each line of the journal.
fn concurrency(array: &Array) -> Result<Vec<i32>> {
    let levels = array.journal()?.into_iter().scan(0, |running, entry| {
        *running += if entry.is_start { 1 } else { -1 };
        Some(*running)
    });
    Ok(levels.collect())
}

#[tokio::test]
async fn max_running_counts_a_list_as_one_task() -> Result<()> {
    let cluster = start(1, &[]).await?;
    // From now on, every task waits. The trapped one has at least one other behind it.
    let script = format!(r#"echo '{WAIT_AT_GATE}' > "$DIR/new"; mv "$DIR/new" "$DIR/every""#);
    let fields = json!({"max_running": 2});
    let (array, _) = trapped(&cluster, 3 * COUNT, &fields, &script).await?;
    eventually("two tasks that wait at the gate", async || {
        let (job, levels) = (array.get("").await?, concurrency(&array)?);
        let is_blocked = array.dir.join("every").exists() && levels.last() == Some(&2);
        let is_shown = job["tasks"]["running"] == 2;
        ensure!(is_blocked && is_shown, "{levels:?}, {job}");
        Ok(())
    })
    .await;
    eventually("two tasks on the console's map", async || {
        let map = array.read("/console/agents?map").await?;
        ensure!(elements(&map["rows"][0]["tasks"]).count() == 2, "{map}");
        Ok(())
    })
    .await;
    array.open_gate()?;
    array.check_single_attempts(&array.succeeded().await?)?;
    let levels = concurrency(&array)?;
    ensure!(levels.iter().max() == Some(&2), "{levels:?}");
    Ok(())
}

#[tokio::test]
async fn max_failures_stops_a_list() -> Result<()> {
    let cluster = start(1, &[]).await?;
    let fields = json!({"max_failures": 1});
    let (array, trapped) = trapped(&cluster, COUNT, &fields, "exit 3").await?;
    let job = array.finished().await;
    let has_failed = job["state"] == "failed" && job["tasks"]["failed"] == 1;
    ensure!(has_failed, "{job}");
    check_stopped_at(&cluster, &array, &trapped).await
}

#[tokio::test]
async fn cancellation_stops_a_list() -> Result<()> {
    let cluster = start(1, &[]).await?;
    let (array, trapped) = trapped(&cluster, COUNT, &json!({}), WAIT_AT_GATE).await?;
    array.cancel().await?;
    let job = array.finished().await;
    ensure!(job["state"] == "cancelled", "{job}");
    check_stopped_at(&cluster, &array, &trapped).await
}

#[tokio::test]
async fn hold_stops_a_list_until_the_job_is_released() -> Result<()> {
    let cluster = start(1, &[]).await?;
    // A hold may take 250 ms to act.
    let script = format!("{WAIT_AT_GATE}; sleep 0.25");
    let (array, trapped) = trapped(&cluster, COUNT, &json!({}), &script).await?;
    array.post("hold").await?;
    array.open_gate()?;
    let is_reported = |job: &Value| elements(&job["timeline"]).any(|it| it["id"] == trapped.id);
    array
        .wait_for("the running task to finish", is_reported)
        .await;
    check_stopped_at(&cluster, &array, &trapped).await?;
    array.post("release").await?;
    array.check_single_attempts(&array.succeeded().await?)
}

#[tokio::test]
async fn log_entries_grow_with_the_lists_and_not_with_their_tasks() -> Result<()> {
    /// A task that runs alone needs up to this many entries.
    const PER_LAUNCH: usize = 6;
    /// The updates of a report can be divided among several entries, each with a write of records.
    const PER_REPORT: usize = 6;
    let cluster = start(1, &[]).await?;
    let (admin, master) = (cluster.admin(), cluster.addresses());
    repeat_until_listed(async || {
        let before = admin.status(&master).await?.applied_index;
        let mut array = Array::submit(&cluster, 4 * COUNT, &json!({"command": "true"})).await?;
        array.succeeded_with_all_statuses().await?;
        let entries = usize::try_from(admin.status(&master).await?.applied_index - before)?;
        let launches = array.launches.count();
        ensure!(
            entries <= (PER_LAUNCH + PER_REPORT) * (launches + 1),
            "{entries} entries for {launches} launches"
        );
        let is_mostly_listed = array.launches.finished_behind_others() >= array.count / 2;
        Ok(is_mostly_listed.then_some(()))
    })
    .await
}

#[tokio::test]
async fn each_task_of_a_list_stores_its_own_results() -> Result<()> {
    let cluster = start(1, &[]).await?;
    let fields = json!({"command": "echo $CAPROCK_JOB_INDEX >> out", "results": ["out"]});
    let (array, job) = listed(&cluster, &fields).await?;
    ensure!(elements(&job["results"]).count() == COUNT, "{job}");
    let copy = array.dir.join("copy");
    let (id, masters) = (array.id.to_string(), cluster.addresses());
    let target = copy.display().to_string();
    output(&["job", "cp", &id, "out", &target, "--masters", &masters]).await?;
    for index in 0..COUNT {
        let text = fs::read_to_string(copy.join(format!("{index}/out")))?;
        ensure!(text == format!("{index}\n"), "{index} has stored {text}");
    }
    Ok(())
}

#[tokio::test]
async fn secret_reaches_each_task_of_a_list_and_no_later_job() -> Result<()> {
    let cluster = start(1, &[]).await?;
    let file = cluster.dir.path().join("value");
    fs::write(&file, "sesame")?;
    let (file, masters) = (file.display().to_string(), cluster.addresses());
    let set = ["secret", "set", "key", "--file", &file];
    output(&[&set[..], &["--masters", &masters]].concat()).await?;
    let fields = json!({
        "secrets": {"PASSWORD": "key"}, "files": {"key": {"secret": "key"}},
        "command": r#"read -r key < key; test "$PASSWORD $key" = "sesame sesame""#,
    });
    listed(&cluster, &fields).await?;
    let fields = json!({"command": r#"test -z "$PASSWORD" && test ! -e key"#});
    let later = Array::submit(&cluster, 2, &fields).await?;
    later.succeeded().await?;
    Ok(())
}

#[tokio::test]
async fn each_confined_task_of_a_list_has_its_own_temporary_directories() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let cluster = start(1, &[]).await?;
    // The team's user has to reach its sandboxes.
    fs::set_permissions(cluster.dir.path(), fs::Permissions::from_mode(0o755))?;
    let masters = format!("--masters={}", cluster.addresses());
    output(&["team", "create", "shop", "--users=nobody", &masters]).await?;
    let command = "grep -q 'NoNewPrivs:.1' /proc/self/status || exit 1
        for file in /tmp/used /var/tmp/used /dev/shm/used; do
            test ! -e $file && : > $file || exit 2
        done";
    let fields = json!({"team": "shop", "user": "nobody", "command": command});
    listed(&cluster, &fields).await?;
    Ok(())
}
