//! Tests that `caprock job` runs every job once, across leader changes.

mod batch_work;
mod commands;
mod large_queues;
mod logs;
mod reasons;
mod scripts;
mod workspaces;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Output;

use anyhow::Result;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::Value;

use crate::cli::{caprock, stderr};

/// Runs `caprock job ...` on the cluster; it has to succeed.
pub fn job(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = try_job(cluster, arguments);
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        stderr(&output)
    );
    serde_json::from_slice(&output.stdout).unwrap_or(Value::Null)
}

pub fn try_job(cluster: &Cluster, arguments: &[&str]) -> Output {
    let masters = format!("--masters={}", cluster.addresses());
    // A busy machine may be slow to elect a leader.
    let mut all = vec!["job"];
    all.extend(arguments);
    all.extend([masters.as_str(), "--timeout=60secs", "-o=json"]);
    caprock(&all)
}

/// Waits until the first task of a job is reported as running.
///
/// A test must call this before it stops a task and expects a signal or a grace period. The task's
/// output proves nothing, because a command can run before its agent has noticed that.
pub async fn wait_until_running(cluster: &Cluster, name: &str) {
    eventually(&format!("a running task of {name}"), async || {
        let state = job(cluster, &["status", name])["runs"][0]["state"].clone();
        (state == "running").then_some(()).ok_or(state)
    })
    .await;
}

/// Writes a file of jobs, each of which appends a line to its own file when it starts.
fn write_jobs(dir: &Path, count: usize, seconds: f64) -> Result<String> {
    let marks = dir.join("marks");
    std::fs::create_dir_all(&marks)?;
    let marks = marks.display();
    let lines = (0..count).map(|n| {
        let command = format!("echo begun >> {marks}/$CAPROCK_JOB_NAME; sleep {seconds}");
        format!("- name: job-{n}\n  command: \"{command}\"\n  cpus: 0.5\n  mem: 32\n")
    });
    let path = dir.join("jobs.yaml");
    std::fs::write(&path, lines.collect::<String>())?;
    Ok(path.display().to_string())
}

/// Returns how often each job has started.
fn begun(dir: &Path) -> Result<BTreeMap<String, usize>> {
    let mut begun = BTreeMap::new();
    for entry in std::fs::read_dir(dir.join("marks"))? {
        let entry = entry?;
        let lines = std::fs::read_to_string(entry.path())?.lines().count();
        begun.insert(entry.file_name().to_string_lossy().into_owned(), lines);
    }
    Ok(begun)
}

fn texts(ids: &Value) -> Vec<String> {
    let ids = ids.as_array().expect("a list of numbers");
    ids.iter().map(Value::to_string).collect()
}

fn wait_for(cluster: &Cluster, ids: &[String]) {
    let mut wait = vec!["wait"];
    wait.extend(ids.iter().map(String::as_str));
    job(cluster, &wait);
}

#[tokio::test]
async fn fifty_jobs_each_run_once() -> Result<()> {
    let cluster = Cluster::start(1, 2).await?;
    let file = write_jobs(cluster.dir.path(), 50, 0.1)?;
    let ids = texts(&job(&cluster, &["submit", &file]));
    assert_eq!(ids.len(), 50);
    wait_for(&cluster, &ids);
    let begun = begun(cluster.dir.path())?;
    assert_eq!(begun.len(), 50);
    assert!(begun.values().all(|times| *times == 1), "{begun:?}");
    assert_eq!(job(&cluster, &["list"]), serde_json::json!([]));
    assert_eq!(texts_len(&job(&cluster, &["list", "--all"])), 50);
    Ok(())
}

fn texts_len(list: &Value) -> usize {
    list.as_array().map_or(0, Vec::len)
}

#[tokio::test]
async fn no_job_is_lost_or_duplicated_when_leaders_are_killed() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let file = write_jobs(cluster.dir.path(), 40, 1.0)?;
    let ids = texts(&job(&cluster, &["submit", &file]));
    for _ in 0..3 {
        // Some jobs are running and others are waiting.
        let before = eventually("a job that has begun", async || {
            let begun = begun(cluster.dir.path()).map_err(|error| error.to_string())?;
            (!begun.is_empty())
                .then_some(begun.len())
                .ok_or("none".to_owned())
        })
        .await;
        let killed = cluster.kill_leader().await;
        eventually("more jobs under the next leader", async || {
            let now = begun(cluster.dir.path())
                .map_err(|error| error.to_string())?
                .len();
            (now > before || now == 40)
                .then_some(())
                .ok_or(format!("{now} have begun"))
        })
        .await;
        cluster.masters[killed].start_again()?;
        cluster.wait_until_caught_up(killed).await;
    }
    wait_for(&cluster, &ids);
    let begun = begun(cluster.dir.path())?;
    assert_eq!(begun.len(), 40);
    assert!(begun.values().all(|times| *times == 1), "{begun:?}");
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn a_service_survives_the_leader_and_is_started_again_when_it_dies() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let pids = cluster.dir.path().join("pids");
    let port = cluster.dir.path().join("port");
    let (pids_file, port_file) = (pids.display(), port.display());
    let command = format!("echo $PORT0 > {port_file}; echo $$ >> {pids_file}; exec sleep 1000");
    let command = format!("--command={command}");
    let web = [
        "submit",
        "--service",
        "--name=web",
        "--ports=1",
        "--backoff=1s",
        &command,
    ];
    job(&cluster, &web);
    let read = || std::fs::read_to_string(&pids).unwrap_or_default();
    let running = async |cluster: &Cluster, starts: usize| {
        eventually("the service to run", async || {
            let detail = job(cluster, &["status", "web"]);
            let run = &detail["runs"][0];
            let own_port = std::fs::read_to_string(&port).unwrap_or_default();
            let own_port = own_port.trim().parse::<u64>().ok();
            let shown = own_port.is_some() && run["ports"][0].as_u64() == own_port;
            let begun = read().lines().count();
            let runs = run["state"] == "running" && begun == starts;
            (runs && shown).then_some(()).ok_or(detail)
        })
        .await;
    };
    running(&cluster, 1).await;
    // Otherwise an alert would report that the job framework gets no offers.
    let leader = cluster.leader().await;
    let metrics = wire::get(&cluster.masters[leader].address(), "/metrics").await?;
    let text = metrics.text();
    let mut lines = text.lines().filter(|it| it.contains(r#"framework="jobs""#));
    let suppressed = lines.find(|it| it.starts_with("caprock_master_framework_role_suppressed"));
    assert!(suppressed.is_some_and(|it| it.ends_with(" 1.0")), "{text}");
    cluster.kill_leader().await;
    running(&cluster, 1).await;
    let pid = read().trim().parse().expect("a pid");
    caprock_tests::process::signal_process(pid, caprock_tests::process::Signal::KILL)?;
    running(&cluster, 2).await;
    job(&cluster, &["cancel", "web"]);
    eventually("the end of the service", async || {
        let detail = job(&cluster, &["status", "web"]);
        (detail["state"] == "cancelled").then_some(()).ok_or(detail)
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn job_arrays_dependencies_retries_and_logs_work() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let file = cluster.dir.path().join("jobs.yaml");
    let text = "\
name: parts
command: echo part $CAPROCK_JOB_INDEX
count: 3
---
name: whole
command: echo whole
after: [parts]
---
name: flaky
command: echo try; exit 3
retries: 1
backoff: 100ms
---
name: clean-up
command: 'true'
after: ['flaky:any']
";
    std::fs::write(&file, text)?;
    let file = file.display().to_string();
    let ids = texts(&job(&cluster, &["submit", &file]));
    wait_for(
        &cluster,
        &[
            "parts".to_owned(),
            "whole".to_owned(),
            "clean-up".to_owned(),
        ],
    );
    let failed = try_job(&cluster, &["wait", &ids[2]]);
    assert_eq!(failed.status.code(), Some(1));
    let reason = "(flaky) failed: Command exited with status 3";
    assert!(stderr(&failed).contains(reason), "{}", stderr(&failed));
    let flaky = job(&cluster, &["status", "flaky"]);
    assert_eq!(flaky["runs"][0]["failures"], 2);

    let masters = format!("--masters={}", cluster.addresses());
    let logs = caprock(&["job", "logs", "parts", &masters]);
    let logs = String::from_utf8_lossy(&logs.stdout).into_owned();
    for index in 0..3 {
        let line = format!("parts.1.{index}.1: part {index}\n");
        assert!(logs.contains(&line), "{logs}");
    }
    Ok(())
}

#[tokio::test]
async fn job_errors_name_the_line_or_the_flag() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let file = cluster.dir.path().join("job.yaml");
    std::fs::write(&file, "name: a\ncommand: x\ncpu: 1\n")?;
    let file = file.display().to_string();
    let cases: [(&[&str], &str); 7] = [
        (
            &["submit", &file],
            "job.yaml:3: there is no field 'cpu': did you mean 'cpus'?",
        ),
        (
            &["submit", "--command=x", "--count=0"],
            "--count: 0 is not between 1 and",
        ),
        (
            &["submit", "--command=x", "--after=y"],
            "there is no job 'y' to wait for",
        ),
        (
            &["submit", "--command=x", "--schedule=never"],
            "write five fields",
        ),
        (
            &["submit", "--command=x", "--count=+1"],
            "write it without a sign",
        ),
        (&["status", "17"], "there is no job '17'"),
        (&["cancel", "a b"], "there is no job 'a b'"),
    ];
    for (arguments, expected) in cases {
        let output = try_job(&cluster, arguments);
        assert!(!output.status.success(), "{arguments:?}");
        assert!(
            stderr(&output).contains(expected),
            "{arguments:?}: {}",
            stderr(&output)
        );
    }
    let waits = job(&cluster, &["submit", "--command=x", "--cpus=1000"]);
    assert_eq!(waits, serde_json::json!([1]));
    let metrics = wire::get(&cluster.masters[0].address(), "/metrics").await?;
    assert!(metrics.text().contains("caprock_jobs_tasks_waiting 1"));
    assert_eq!(job(&cluster, &["list"])[0]["reason"], "there is no agent");
    Ok(())
}

#[tokio::test]
async fn a_service_is_updated_and_a_bad_update_is_rolled_back() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let submit = |cluster: &Cluster, command: &str| {
        let command = format!("--command={command}");
        let health = "--health-command=true";
        let web = [
            "submit",
            "--service",
            "--name=web",
            "--count=2",
            health,
            &command,
        ];
        job(cluster, &web)
    };
    let settled = async |cluster: &Cluster, command: &str, reason: &str| {
        eventually("the update to be over", async || {
            let detail = job(cluster, &["status", "web"]);
            let runs = detail["runs"].as_array().expect("its instances");
            let healthy = runs.iter().all(|run| run["healthy"] == true);
            let said = detail["reason"].as_str().unwrap_or_default();
            let is_so = healthy && said.contains(reason) && !said.contains("rolling update");
            (is_so && detail["spec"]["command"] == command)
                .then_some(())
                .ok_or(detail)
        })
        .await;
    };
    let id = submit(&cluster, "exec sleep 1000");
    settled(&cluster, "exec sleep 1000", "").await;
    assert_eq!(submit(&cluster, "exec sleep 2000"), id);
    // The next leader continues the rolling update.
    cluster.kill_leader().await;
    settled(&cluster, "exec sleep 2000", "").await;
    submit(&cluster, "exit 3");
    settled(&cluster, "exec sleep 2000", "rolled back").await;
    Ok(())
}

#[tokio::test]
async fn acls_apply_to_jobs() -> Result<()> {
    let acls = r#"--acls={
        "run_tasks": [{"principals": {"type": "ANY"}, "users": {"values": ["daemon"]}},
                      {"principals": {"type": "ANY"}, "users": {"type": "NONE"}}],
        "use_priorities": [{"principals": {"type": "ANY"}, "priorities": {"type": "NONE"}}],
        "view_tasks": [{"principals": {"type": "ANY"}, "users": {"type": "NONE"}}]}"#;
    let cluster = Cluster::start_with(1, 0, &[acls]).await?;
    let submit = |user: &str| try_job(&cluster, &["submit", "--command=x", "--user", user]);
    let refused = stderr(&submit("root"));
    assert!(
        refused.contains("Not authorized to run jobs as user 'root'"),
        "{refused}"
    );
    let urgent = ["submit", "--command=x", "--user=daemon", "--priority=1"];
    let refused = stderr(&try_job(&cluster, &urgent));
    assert!(refused.contains("'use_priorities'"), "{refused}");
    assert!(submit("daemon").status.success());
    assert_eq!(
        job(&cluster, &["list"]),
        serde_json::json!([]),
        "it is hidden"
    );
    assert!(!try_job(&cluster, &["status", "1"]).status.success());
    job(&cluster, &["cancel", "1"]);
    Ok(())
}
