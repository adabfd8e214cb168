//! What users see while masters or agents are missing.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Net, Signal, free_addresses};
use caprock_tests::cluster::{LASTING_LEADER, test_dir};
use caprock_tests::process::binary;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Cluster, Process, eventually, wire};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::jobs::job;

fn submit(cluster: &Cluster, spec: &Value) -> Result<()> {
    let file = cluster.dir.path().join("job.json");
    std::fs::write(&file, spec.to_string())?;
    job(cluster, &["submit", &file.display().to_string()]);
    Ok(())
}

fn deploy(cluster: &Cluster, name: &str, command: &str) -> Result<()> {
    let service = json!({"min_healthy_time": "3s"});
    let spec = json!({"name": name, "command": command, "cpus": 0.1, "lost_after": "1h",
        "service": service});
    submit(cluster, &spec)?;
    job(cluster, &["wait", name]);
    Ok(())
}

fn command(masters: &str, line: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(line.split(' ')).args(["--masters", masters]);
    command.kill_on_drop(true);
    command
}

/// Waits until a command prints all of these texts, and returns its exit status.
async fn prints(masters: &str, line: &str, texts: &[&str]) -> Option<i32> {
    eventually(line, async || {
        let output = command(masters, line).output().await?;
        let all = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(texts.iter().all(|text| all.contains(text)), "{all}");
        Ok(output.status.code())
    })
    .await
}

fn spawn(masters: &str, line: &str, output: &Path) -> Result<Child> {
    let (mut command, file) = (command(masters, line), File::create(output)?);
    Ok(command.stdout(file.try_clone()?).stderr(file).spawn()?)
}

async fn contains(file: &Path, text: &str) {
    eventually(text, async || {
        let all = std::fs::read_to_string(file)?;
        ensure!(all.contains(text), "{all}");
        Ok(())
    })
    .await;
}

async fn answers(master: &str, path: &str, status: u16) -> wire::Answer {
    eventually(path, async || {
        let answer = wire::get(master, path).await?;
        ensure!(
            answer.status == status,
            "{}: {}",
            answer.status,
            answer.text()
        );
        Ok(answer)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_that_is_behind_leaves_lookups_to_the_others() -> Result<()> {
    let (net, listen, proxies) = (Net::default(), free_addresses(3)?, free_addresses(3)?);
    let mut cluster = Cluster::start_masters(test_dir()?, &[], &[])?;
    let masters = cluster.launcher().masters(&listen, &proxies);
    for (place, master) in masters.into_iter().enumerate() {
        net.serve(&master.name, proxies[place], listen[place])
            .await?;
        let master = Process::launch(master.args(LASTING_LEADER), listen[place].port())?;
        net.know(master.pid().context("it runs")?, &master.name);
        cluster.masters.push(master);
    }
    cluster.start_agent(&[])?;
    cluster.wait_for_agents(1).await;
    let behind = cluster.follower().await;
    let behind = cluster.masters.remove(behind);
    let address = behind.address();
    answers(&address, "/services?current", 200).await;

    behind.signal(Signal::STOP);
    deploy(&cluster, "first", "exec sleep 900")?;
    let mut waiting = TcpStream::connect(&address).await?;
    waiting
        .write_all(b"GET /services/first HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .await?;
    behind.signal(Signal::CONT);
    let mut status = [0; 12];
    tokio::time::timeout(WAIT_TIMEOUT, waiting.read_exact(&mut status)).await??;
    let status = str::from_utf8(&status)?;
    assert!(
        ["HTTP/1.1 200", "HTTP/1.1 503"].contains(&status),
        "{status}"
    );
    answers(&address, "/services/first?current", 200).await;

    for other in &cluster.masters {
        net.change(&behind.name, &other.name, |rules| rules.cut = true);
        net.change(&other.name, &behind.name, |rules| rules.cut = true);
    }
    deploy(&cluster, "second", "exec sleep 900")?;
    for format in ["json", "text", "prometheus", "traefik"] {
        answers(&address, &format!("/services/first?format={format}"), 503).await;
    }
    answers(&address, "/services/second?local", 404).await;
    let all = format!("{address},{}", cluster.addresses());
    prints(&all, "service list", &["second"]).await;

    cluster.masters.iter_mut().for_each(Process::kill);
    answers(&address, "/services/first", 200).await;
    answers(&address, "/services/first?current", 503).await;
    // Without any agent, this master must assume that its own network has failed.
    cluster.agents[0].signal(Signal::STOP);
    answers(&address, "/services/first", 503).await;
    let texts = ["first.1.0.1", "last known state"];
    prints(&all, "service show first --timeout=1secs", &texts).await;
    cluster.agents[0].signal(Signal::CONT);
    Ok(())
}

#[tokio::test]
async fn logs_and_the_list_of_the_console_outlast_the_quorum() -> Result<()> {
    // The longer hold of other tests would outlast the time that a client waits for a response.
    let mut cluster = Cluster::start_with(3, 1, &["--hold=5secs"]).await?;
    let (dir, masters) = (cluster.dir.path().to_owned(), cluster.addresses());
    let wait = format!("until [ -e {}/go ]; do sleep 0.2; done", dir.display());
    deploy(
        &cluster,
        "web",
        &format!("echo early; {wait}; echo later; exec sleep 900"),
    )?;
    let mut followers = Vec::new();
    for line in ["job logs -f web", "task logs -f web.1.0.1"] {
        let file = dir.join(line);
        let child = spawn(&masters, line, &file)?;
        contains(&file, "early").await;
        followers.push((child, file));
    }
    let survivor = cluster.leader().await;
    let master = cluster.masters[survivor].address();
    cluster.kill_masters((0..3).filter(|other| *other != survivor));
    for line in ["job logs web", "task logs web.1.0.1"] {
        let status = prints(&masters, line, &["early", "last known state"]).await;
        assert_eq!(status, Some(0));
    }
    for (path, text) in [
        ("/console/jobs", r#""running":1"#),
        ("/console/jobs?id=web", r#""ready":1"#),
        ("/console/tasks", "web.1.0.1"),
        ("/jobs/web/logs", "early"),
    ] {
        let body = answers(&master, path, 200).await.text();
        assert!(
            body.contains(text) && body.contains("state_age_ms"),
            "{body}"
        );
    }
    let list = answers(&master, "/jobs?local", 200).await;
    assert!(list.header("caprock-age-ms").is_some());
    answers(&master, "/services/web", 200).await;
    assert_eq!(prints(&masters, "job list", &["no leader"]).await, Some(1));
    File::create(dir.join("go"))?;
    for (_child, file) in followers {
        contains(&file, "later").await;
    }
    Ok(())
}

#[tokio::test]
async fn wait_tells_absent_masters_from_a_failed_job() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    let (file, masters) = (cluster.dir.path().join("wait"), cluster.addresses());
    submit(&cluster, &json!({"name": "once", "command": "true"}))?;
    let mut waiting = spawn(&masters, "job wait once --timeout=1secs", &file)?;
    contains(&file, "job 1 (once)").await;
    cluster.masters[0].kill();
    contains(&file, "waiting for the masters").await;
    for (line, status) in [
        ("job wait once --timeout=1secs --deadline=3secs", 124),
        ("job retry once --timeout=1secs --wait", 69),
    ] {
        let texts = ["the result is unknown"];
        assert_eq!(prints(&masters, line, &texts).await, Some(status));
    }
    cluster.masters[0].start_again()?;
    cluster.start_agent(&[])?;
    let status = tokio::time::timeout(WAIT_TIMEOUT, waiting.wait()).await??;
    assert!(status.success(), "{}", std::fs::read_to_string(file)?);
    Ok(())
}

#[tokio::test]
async fn work_on_a_silent_agent_is_reported_and_survives_without_any_history() -> Result<()> {
    let flags = [
        "--max-unreachable-tasks-per-framework=0",
        "--max-completed-tasks-per-framework=0",
        "--max-completed-frameworks=0",
        "--agent-ping-timeout=1secs",
        "--max-agent-ping-timeouts=20",
    ];
    let mut cluster = Cluster::start_with(1, 1, &flags).await?;
    let masters = cluster.addresses();
    deploy(&cluster, "db", "exec sleep 900")?;
    cluster.agents[0].signal(Signal::STOP);
    prints(&masters, "service list", &["0/1 (1 unreachable)"]).await;
    prints(&masters, "service show db", &["unreachable"]).await;
    for (word, released) in [("disconnected", "inactive"), ("unreachable", "unreachable")] {
        prints(&masters, "agent list", &[word]).await;
        prints(&masters, "agent list -o=json", &[released]).await;
        let count = format!("0 active, 1 {word}");
        prints(&masters, "status", &[&count, "missing instances: db"]).await;
        prints(&masters, "job list", &["(degraded)", "1 unreachable"]).await;
        prints(&masters, "job status db", &["(degraded)"]).await;
    }
    // A new leader knows only the tasks in the registry.
    cluster.masters[0].kill();
    cluster.masters[0].start_again()?;
    prints(&masters, "task list", &["db.1.0.1"]).await;
    prints(&masters, "job list", &["1 unreachable"]).await;
    cluster.agents[0].signal(Signal::CONT);
    prints(&masters, "job list", &["1 running"]).await;
    assert_eq!(
        job(&cluster, &["status", "db"])["runs"][0]["id"],
        "db.1.0.1"
    );
    Ok(())
}

#[tokio::test]
async fn read_that_was_forwarded_to_a_silent_leader_gets_the_last_known_state() -> Result<()> {
    let cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    let survivor = cluster.follower().await;
    let master = cluster.masters[survivor].address();
    answers(&master, "/services?current", 200).await;
    answers(&master, "/console/jobs", 200).await;
    let others = [(survivor + 1) % 3, (survivor + 2) % 3];
    others.iter().for_each(|other| cluster.pause(*other));
    let answer = wire::get(&master, "/console/jobs").await;
    others.iter().for_each(|other| cluster.resume(*other));
    assert_eq!(answer?.status, 200);
    Ok(())
}
