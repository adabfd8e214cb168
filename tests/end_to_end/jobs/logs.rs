//! The output of jobs is complete, despite quick retries, absent agents and a short history.

use std::fs::File;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use caprock_local_cluster::Signal;
use caprock_tests::process::binary;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::job;

/// A command that runs in the background.
struct Running {
    child: Child,
    /// It has both the standard output and the standard error.
    file: PathBuf,
}

impl Running {
    fn start(cluster: &Cluster, line: &str) -> Result<Self> {
        let file = cluster.dir.path().join(line);
        let (mut command, output) = (Command::new(binary()), File::create(&file)?);
        command.args(line.split(' ')).kill_on_drop(true);
        command.args(["--masters", &cluster.addresses()]);
        let child = command.stdout(output.try_clone()?).stderr(output).spawn()?;
        Ok(Self { child, file })
    }

    async fn prints(&self, text: &str) {
        eventually(text, async || {
            let all = std::fs::read_to_string(&self.file)?;
            ensure!(all.contains(text), "{all}");
            Ok(())
        })
        .await;
    }

    fn signal(&self, name: &str) -> Result<()> {
        let script = format!("kill -{name} {}", self.child.id().expect("it runs"));
        let status = std::process::Command::new("sh")
            .args(["-c", &script])
            .status()?;
        ensure!(status.success(), "{script}");
        Ok(())
    }

    /// Returns whether the command has succeeded, and its output.
    async fn finish(mut self) -> Result<(bool, String)> {
        let status = tokio::time::timeout(WAIT_TIMEOUT, self.child.wait()).await??;
        Ok((status.success(), std::fs::read_to_string(&self.file)?))
    }
}

async fn output(cluster: &Cluster, line: &str) -> Result<String> {
    let (has_succeeded, text) = Running::start(cluster, line)?.finish().await?;
    ensure!(has_succeeded, "{line}: {text}");
    Ok(text)
}

fn submit(cluster: &Cluster, spec: &Value) -> Result<()> {
    let file = cluster.dir.path().join("job.json");
    std::fs::write(&file, spec.to_string())?;
    job(cluster, &["submit", &file.display().to_string()]);
    Ok(())
}

/// Returns a file, and a command that waits until it exists.
fn gate(cluster: &Cluster) -> (PathBuf, String) {
    let file = cluster.dir.path().join("go");
    let command = format!("until [ -e {} ]; do sleep 0.1; done", file.display());
    (file, command)
}

#[tokio::test]
async fn follower_prints_every_attempt_between_two_polls() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let (file, wait) = gate(&cluster);
    // With this many runs, each remembers fewer than ten attempts.
    let command = format!("[ $CAPROCK_JOB_INDEX = 0 ] || exit 0; echo try; {wait}; exit 1");
    let spec = json!({"name": "flaky", "command": command, "count": 17, "cpus": 0.1,
        "retries": 9, "backoff": "1ms"});
    submit(&cluster, &spec)?;
    let follower = Running::start(&cluster, "job logs -f flaky")?;
    follower.prints("try").await;
    follower.signal("STOP")?;
    File::create(file)?;
    Running::start(&cluster, "job wait flaky")?.finish().await?;
    follower.signal("CONT")?;
    let (has_succeeded, text) = follower.finish().await?;
    let printed = Vec::from_iter(text.lines().filter(|line| line.ends_with(": try")));
    let expected = Vec::from_iter((1..=10).map(|number| format!("flaky.1.0.{number}: try")));
    assert!(has_succeeded && printed == expected, "{text}");
    Ok(())
}

#[tokio::test]
async fn follower_waits_for_the_agent_of_a_finished_task() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let (file, wait) = gate(&cluster);
    let command = format!("echo first; {wait}; echo last");
    submit(&cluster, &json!({"name": "steady", "command": command}))?;
    let follower = Running::start(&cluster, "job logs -f steady")?;
    follower.prints("first").await;
    follower.signal("STOP")?;
    File::create(file)?;
    job(&cluster, &["wait", "steady"]);
    cluster.agents[0].kill();
    follower.signal("CONT")?;
    follower.prints("; retrying").await;
    cluster.agents[0].start_again()?;
    let (has_succeeded, text) = follower.finish().await?;
    assert!(has_succeeded && text.ends_with("last\n"), "{text}");
    Ok(())
}

#[tokio::test]
async fn silent_agent_hides_no_other_output_and_its_tasks_are_named() -> Result<()> {
    let cluster = Cluster::start(1, 2).await?;
    let (file, wait) = gate(&cluster);
    let spec = json!({"name": "sweep", "command": format!("echo result; {wait}"), "count": 8,
        "cpus": 2});
    submit(&cluster, &spec)?;
    let ids = Vec::from_iter((0..8).map(|index| format!("sweep.1.{index}.1")));
    let whole: String = ids.iter().map(|id| format!("{id}: result\n")).collect();
    eventually("the output of all tasks, in order", async || {
        let text = output(&cluster, "job logs sweep").await?;
        ensure!(text == whole, "{text}");
        Ok(())
    })
    .await;
    File::create(file)?;
    job(&cluster, &["wait", "sweep"]);
    cluster.agents[0].signal(Signal::STOP);
    let finished = Running::start(&cluster, "job logs sweep")?.finish().await;
    cluster.agents[0].signal(Signal::CONT);
    let (has_succeeded, text) = finished?;
    let (results, missing) = text.split_once("caprock: ").expect("a report");
    assert!(!has_succeeded && missing.lines().count() == 1, "{text}");
    assert_eq!(results.lines().count(), 4, "{text}");
    let is_in_one = |id: &String| results.contains(id) != missing.contains(id);
    assert!(ids.iter().all(is_in_one), "{text}");
    Ok(())
}

#[tokio::test]
async fn sandbox_is_found_after_the_masters_have_forgotten_its_task() -> Result<()> {
    let flags = ["--max-completed-tasks-per-framework=1"];
    let mut cluster = Cluster::start_with(1, 1, &flags).await?;
    let sidecar = json!({"name": "first", "command": "echo 44 > result", "init": true});
    let jobs = json!([
        {"name": "plain", "command": "echo 42 > result"},
        {"name": "group", "command": "echo 43 > result", "sidecars": [sidecar]},
        // Its run forgets the first attempt too.
        {"name": "flaky", "count": 17, "cpus": 0.1, "retries": 7, "backoff": "1ms",
            "command": "[ $CAPROCK_JOB_INDEX = 0 ] || exit 0; echo 45 > result; false"},
    ]);
    submit(&cluster, &jobs)?;
    job(&cluster, &["wait", "plain", "group"]);
    Running::start(&cluster, "job wait flaky")?.finish().await?;
    output(&cluster, "job submit --wait --name later --command true").await?;
    eventually("the history to be short", async || {
        let tasks = output(&cluster, "task list --all").await?;
        ensure!(
            !tasks.contains("flaky") && !tasks.contains("plain"),
            "{tasks}"
        );
        Ok(())
    })
    .await;
    for (task, expected) in [
        ("plain.1.0.1", "42\n"),
        ("plain.1", "42\n"),
        ("plain", "42\n"),
        ("group.2.0.1", "43\n"),
        ("group.2.0.1.first", "44\n"),
        ("flaky.3.0.1", "45\n"),
    ] {
        let text = output(&cluster, &format!("task cp {task} result -")).await?;
        assert_eq!(text, expected, "{task}");
    }
    let unknown = Running::start(&cluster, "task cp plain.1.0.2 result -")?;
    unknown.prints("there is no task 'plain.1.0.2'").await;
    cluster.agents[0].kill();
    let hidden = Running::start(&cluster, "task cp flaky.3.0.1 result -")?;
    hidden.prints("do not respond").await;
    Ok(())
}

#[tokio::test]
async fn batch_of_logs_has_the_sandboxes_of_one_owner() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let cluster = Cluster::start(1, 1).await?;
    let jobs = json!([
        {"name": "a", "command": "echo one", "user": "nobody"},
        {"name": "b", "command": "echo two", "user": "daemon"},
        {"name": "c", "command": "echo three", "user": "nobody"},
    ]);
    submit(&cluster, &jobs)?;
    job(&cluster, &["wait", "a", "b", "c"]);
    let status = job(&cluster, &["status", "a"]);
    let text = |pointer| status.pointer(pointer).and_then(Value::as_str);
    let [agent, framework] = ["/runs/0/agent/id", "/framework_id"].map(|it| text(it).expect(it));
    let mut path = format!("/agents/{agent}/files/logs?prefix=/frameworks/{framework}/executors/");
    for task in ["unknown", "a.1.0.1", "b.2.0.1", "c.3.0.1"] {
        path += &format!("&log=0:{task}/runs/latest/stdout");
    }
    let body = wire::get(&cluster.addresses(), &path).await?.text();
    assert_eq!(body, "skipped\n0 4 end\none\nskipped\n0 6 end\nthree\n");
    Ok(())
}
