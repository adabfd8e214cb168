//! Tests Java frameworks that use `libcaprock_mesos.so` instead of libmesos.

mod executors;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::process::binary;
use caprock_tests::wire::get;
use caprock_tests::{Cluster, Framework, eventually, framework};
use serde_json::Value;

use crate::missed_events::mark_gone;
use crate::openings::Closed;
use crate::program::{Program, clients, given, zookeeper};

fn library() -> Result<PathBuf> {
    let library = binary().with_file_name("libcaprock_mesos.so");
    anyhow::ensure!(
        library.exists(),
        "no {}: run `cargo build -p caprock-java`",
        library.display()
    );
    Ok(library)
}

fn start(command: &mut Command, log: PathBuf) -> Result<Program> {
    Program::start(command.env("MESOS_NATIVE_JAVA_LIBRARY", library()?), log)
}

/// Compiles classes of `clients/java` into a directory, and returns the class path.
fn compile(jar: &Path, dir: &Path, classes: &[&str]) -> Result<String> {
    let sources = classes.iter().map(|name| format!("java/{name}.java"));
    let compiled = Command::new("javac")
        .args(["-d".as_ref(), dir, "-cp".as_ref(), jar])
        .args(sources.map(|file| clients().join(file)))
        .output()
        .context("javac cannot be started")?;
    anyhow::ensure!(compiled.status.success(), "{compiled:?}");
    Ok(format!("{}:{}", jar.display(), dir.display()))
}

/// Waits for a line that a test program prints after `> `, and returns the rest of it.
async fn callback(program: &Program, start: &str) -> String {
    eventually(start, async || {
        let output = program.output();
        let mut callbacks = output.lines().filter_map(|line| line.strip_prefix("> "));
        let found = callbacks.find_map(|line| Some(line.strip_prefix(start)?.trim().to_owned()));
        found.ok_or(output.clone())
    })
    .await
}

#[tokio::test]
async fn driver_catches_up_after_a_reconnect_and_never_evicts_its_successor() -> Result<()> {
    let Some(jar) = given("CAPROCK_TEST_MESOS_JAR") else {
        return Ok(());
    };
    let cluster = Cluster::start(1, 2).await?;
    let dir = cluster.dir.path();
    let path = compile(&jar, dir, &["Interrupted"])?;
    // Killing the gateway breaks the connection of a driver.
    let mut gateway = cluster.start_gateway(&[]).await?;
    let mut command = Command::new("java");
    command.args(["-cp", &path, "Interrupted", &gateway.address()]);
    let first = start(&mut command, dir.join("first.log"))?;
    let id = callback(&first, "registered").await;
    let agent = callback(&first, "TASK_RUNNING").await;

    gateway.kill();
    mark_gone(&cluster, &agent.as_str().into()).await;
    gateway.start_again()?;
    assert_eq!(callback(&first, "TASK_LOST").await, agent);
    assert_eq!(callback(&first, "agent lost").await, agent);

    // A replaced scheduler stays locked out even while its successor is disconnected.
    gateway.kill();
    let info = FrameworkInfo {
        id: Some(id.into()),
        ..framework::info("interrupted")
    };
    let mut successor = Framework::subscribe_as(cluster.target(), info).await?;
    successor.disconnect();
    gateway.start_again()?;
    assert_eq!(callback(&first, "error").await, "Framework failed over");

    let mut second = start(&mut command, dir.join("second.log"))?;
    callback(&second, "registered").await;
    gateway.kill();
    let input = second.child.stdin.as_mut().context("a pipe")?;
    input.write_all(b"\n")?;
    callback(&second, "stopped").await;
    let tasks = fs::read_dir(format!("/proc/{}/task", second.child.id()))?;
    let threads: Vec<PathBuf> = tasks.flatten().map(|it| it.path().join("comm")).collect();
    eventually("the stopped driver gives up its connection", async || {
        let mut names = threads.iter().flat_map(fs::read_to_string);
        anyhow::ensure!(names.all(|name| name.trim() != "caprock-driver"));
        Ok(())
    })
    .await;
    Ok(())
}

/// Waits until a driver has its stream at a master other than `left`, and returns that master.
async fn subscribed_at(program: &Program, cluster: &Cluster, left: Option<usize>) -> usize {
    eventually("a subscription at another master", async || {
        let output = program.output();
        let mut lines = output.lines().filter(|line| line.contains(" subscribed "));
        let last = lines.next_back().unwrap_or_default();
        let mut masters = cluster.masters.iter();
        let place = masters.position(|it| last.ends_with(&it.address()));
        place.filter(|it| Some(*it) != left).ok_or(output.clone())
    })
    .await
}

#[tokio::test]
async fn driver_fails_over_to_learned_masters_with_and_without_zookeeper() -> Result<()> {
    let Some(jar) = given("CAPROCK_TEST_MESOS_JAR") else {
        return Ok(());
    };
    let (dir, port) = (test_dir()?, free_ports(1)?[0]);
    let path = compile(&jar, dir.path(), &["Interrupted"])?;
    let server = zookeeper(dir.path(), port)?;
    let url = format!("zk://127.0.0.1:{port}/mesos");
    let mut cluster = Cluster::start_with(3, 0, &[&format!("--zk-announce={url}")]).await?;
    let mut command = Command::new("java");
    command.args(["-cp", &path, "Interrupted", &url]);
    let program = start(&mut command, dir.path().join("java.log"))?;
    let first = subscribed_at(&program, &cluster, None).await;

    cluster.masters[first].kill();
    let second = subscribed_at(&program, &cluster, Some(first)).await;
    cluster.masters[first].start_again()?;
    cluster.wait_until_caught_up(first).await;

    drop(server);
    cluster.pause(second);
    subscribed_at(&program, &cluster, Some(second)).await;
    cluster.resume(second);
    Ok(())
}

#[tokio::test]
async fn a_java_framework_can_use_every_method() -> Result<()> {
    let Some(jar) = given("CAPROCK_TEST_MESOS_JAR") else {
        return Ok(());
    };
    let dir = test_dir()?;
    let path = compile(&jar, dir.path(), &["EveryMethod", "EveryExecutor"])?;

    let credentials = dir.path().join("credentials");
    fs::write(&credentials, "java secret\n")?;
    let credentials = format!("--credentials={}", credentials.display());
    let flags = [credentials.as_str(), "--authenticate-http-frameworks"];
    let cluster = Cluster::start_with(3, 1, &flags).await?;
    let mut command = Command::new("java");
    command
        .args(["-cp", &path, "EveryMethod", &cluster.addresses()])
        .args(["java", "secret"]);
    let mut program = start(&mut command, dir.path().join("java.log"))?;

    // By now the program has made every call except those that stop it.
    let leader = &cluster.masters[cluster.leader().await];
    let calls = [
        "accept",
        "acknowledge",
        "decline",
        "kill",
        "message",
        "reconcile",
        "request",
        "revive",
        "subscribe",
        "suppress",
    ];
    eventually("each kind of call", async || {
        if let Some(status) = program.child.try_wait().map_err(|e| e.to_string())? {
            panic!("{status}: {}", program.output());
        }
        let answer = get(&leader.address(), "/metrics/snapshot").await;
        let text = answer.map_err(|e| e.to_string())?.text();
        let metrics: Value = serde_json::from_str(&text).map_err(|e| e.to_string())?;
        let metrics = metrics.as_object().ok_or_else(|| text.clone())?;
        let count = |call: &str| {
            let end = format!("/calls/{call}");
            let mut found = metrics.iter().filter(|(name, _)| name.ends_with(&end));
            found.any(|(_, count)| count.as_f64() > Some(0.0))
        };
        let missing: Vec<_> = calls.into_iter().filter(|call| !count(call)).collect();
        missing
            .is_empty()
            .then_some(())
            .ok_or_else(|| missing.join(" "))
    })
    .await;
    let input = program.child.stdin.as_mut().context("a pipe")?;
    input.write_all(b"\n")?;
    let output = program.finished().await?;
    assert!(output.contains("thrown on purpose"), "{output}");
    Ok(())
}

fn continue_program(program: &mut Program) -> Result<()> {
    let input = program.child.stdin.as_mut().context("a pipe")?;
    Ok(input.write_all(b"\n")?)
}

#[tokio::test]
async fn zookeeper_state_reads_libmesos_data_and_survives_a_server_restart() -> Result<()> {
    let Some(jar) = given("CAPROCK_TEST_MESOS_JAR") else {
        return Ok(());
    };
    let (dir, port) = (test_dir()?, free_ports(1)?[0]);
    let jars = format!("{}:/usr/share/java/zookeeper.jar", jar.display());
    let path = compile(jars.as_ref(), dir.path(), &["StoredState"])?;
    let server = zookeeper(dir.path(), port)?;
    let mut command = Command::new("java");
    command.args([
        "-ea",
        "-cp",
        &path,
        "StoredState",
        &format!("127.0.0.1:{port}"),
    ]);
    let mut program = start(&mut command, dir.path().join("java.log"))?;
    callback(&program, "stop the server").await;
    drop(server);
    continue_program(&mut program)?;
    callback(&program, "start the server").await;
    let _server = zookeeper(dir.path(), port)?;
    program.finished().await?;
    Ok(())
}

#[tokio::test]
async fn v1_classes_subscribe_again_after_the_leader_dies() -> Result<()> {
    let Some(jar) = given("CAPROCK_TEST_MESOS_JAR") else {
        return Ok(());
    };
    let mut cluster = Cluster::start(3, 1).await?;
    let dir = cluster.dir.path().to_owned();
    let path = compile(&jar, &dir, &["VersionOne"])?;
    for class in ["V0Mesos", "V1Mesos"] {
        let leader = cluster.leader().await;
        let addresses = format!(
            "{},{}",
            cluster.masters[leader].address(),
            cluster.addresses()
        );
        let mut command = Command::new("java");
        command.args(["-cp", &path, "VersionOne", class, &addresses]);
        let mut program = start(&mut command, dir.join(format!("{class}.log")))?;
        let id = callback(&program, "subscribed 1").await;
        callback(&program, "TASK_RUNNING").await;
        cluster.masters[leader].kill();
        assert_eq!(callback(&program, "subscribed 2").await, id);
        cluster.masters[leader].start_again()?;
        cluster.wait_until_caught_up(leader).await;
        continue_program(&mut program)?;
        let output = program.finished().await?;
        assert!(output.contains("> disconnected"), "{output}");
    }
    Ok(())
}

#[tokio::test]
async fn framework_updates_and_suppressed_roles_survive_a_reconnect() -> Result<()> {
    let Some(jar) = given("CAPROCK_TEST_MESOS_JAR") else {
        return Ok(());
    };
    let cluster = Cluster::start(1, 1).await?;
    let dir = cluster.dir.path();
    let classes = ["newer/MesosSchedulerDriver", "newer/Protos", "Updating"];
    compile(&jar, dir, &classes)?;
    // The newer driver must hide the one in the jar.
    let path = format!("{}:{}", dir.display(), jar.display());
    let mut gateway = cluster.start_gateway(&[]).await?;
    let mut command = Command::new("java");
    command.args(["-cp", &path, "Updating", &gateway.address()]);
    let mut program = start(&mut command, dir.join("java.log"))?;
    // The offers stay outstanding, so the first one shows which role was not suppressed.
    assert_eq!(callback(&program, "offer 1").await, "second");
    assert_eq!(callback(&program, "offer 2").await, "third");
    gateway.kill();
    gateway.start_again()?;
    assert_eq!(callback(&program, "offer 3").await, "third");
    continue_program(&mut program)?;
    let error = callback(&program, "error").await;
    assert!(error.contains("updateFramework was refused"), "{error}");
    Ok(())
}

/// This test is run by `script/suites/spark`.
#[tokio::test]
#[ignore = "script/suites/spark installs Spark and runs it"]
async fn a_spark_job_outlives_the_leader() -> Result<()> {
    let Some(python) = given("CAPROCK_TEST_SPARK") else {
        return Ok(());
    };
    let mut closed = Closed::start(3).await?;
    closed.grant_any_role("legacy").await?;
    closed.open_loopback("frameworks", "legacy").await?;
    let cluster = &closed.cluster;
    let begun = cluster.dir.path().join("partitions");
    fs::create_dir(&begun)?;
    let mut command = Command::new(&python);
    command
        .arg(clients().join("spark_job.py"))
        .arg(cluster.addresses())
        .arg(&begun)
        .env("SPARK_LOCAL_IP", "127.0.0.1");
    let mut job = start(&mut command, cluster.dir.path().join("spark.log"))?;
    eventually("some partitions", async || {
        if let Some(status) = job.child.try_wait().map_err(|e| e.to_string())? {
            panic!("{status}: {}", job.output());
        }
        let count = fs::read_dir(&begun).map_or(0, Iterator::count);
        let output = job.output();
        let last: Vec<&str> = output.lines().rev().take(3).collect();
        if count >= 4 {
            Ok(())
        } else {
            Err(last.join(" | "))
        }
    })
    .await;
    let leader = closed.leader().await;
    closed.cluster.masters[leader].kill();
    let output = job.finished().await?;
    let sum: u64 = (0..240_000u64).map(|number| number * number).sum();
    assert!(output.contains(&format!("the sum is {sum}")), "{output}");
    Ok(())
}
