//! A cluster that relied on the open defaults of 0.8.0 starts only once its operator has chosen.

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{OPEN, loopback};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::fixtures::{self, secure};
use caprock_tests::process::launcher;
use caprock_tests::{Cluster, Process, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

const PASSWORDS: &str = r#"--credentials={"credentials":[{"principal":"ann","secret":"zz1"}]}"#;
const PIPELINES: &str = r#"--oidc={"pipelines":[{"name":"deploy","issuer":"https://127.0.0.1:9",
    "audience":"caprock","claims":{"repository":"acme/shop"}}]}"#;

fn data_of_open_release(archive: &str) -> Result<TempDir> {
    let dir = test_dir()?;
    fixtures::unpack(&fixtures::release("af0a75d").join(archive), dir.path())?;
    Ok(dir)
}

/// Starts the first master with no other flags than these.
fn start(dir: &TempDir, port: u16, flags: &[&str]) -> Result<Process> {
    let master = launcher(dir.path()).closed().master(1, loopback(port));
    Process::launch(master.args(flags), port)
}

/// Returns the message of a master that refuses to start, and has changed no data.
async fn refusal(dir: &TempDir, flags: &[&str]) -> Result<String> {
    let data = dir.path().join("master-1");
    let before = fixtures::read_directory(&data)?;
    std::fs::write(dir.path().join("master-1.log"), "")?;
    let mut master = start(dir, free_ports(1)?[0], flags)?;
    // The packaged unit does not restart after this status.
    ensure!(master.ended().await.code() == Some(2), "{}", master.log());
    ensure!(fixtures::read_directory(&data)? == before);
    Ok(master.log())
}

/// Returns the rest of the indented line that starts with this text.
fn shown<'a>(message: &'a str, start: &str) -> Result<&'a str> {
    let mut lines = message.lines().filter_map(|it| it.strip_prefix("  "));
    let rest = lines.find_map(|it| it.strip_prefix(start));
    rest.with_context(|| format!("no {start} in: {message}"))
}

async fn restart(master: &mut Process) -> Result<()> {
    let starts = |master: &Process| master.log().matches("master started").count();
    master.stop().await;
    let before = starts(master);
    master.start_again()?;
    eventually("the start of the master", async || {
        ensure!(starts(master) > before, "{}", master.log());
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn open_cluster_exits_and_prints_the_opening_that_keeps_it_running() -> Result<()> {
    let dir = data_of_open_release("masters.tar.gz")?;
    // ACLs alone have left the ports open.
    ensure!(refusal(&dir, &["--acls={}"]).await?.contains("--open="));
    let message = refusal(&dir, &[]).await?;
    let sources = shown(&message, "--open=")?;
    ensure!(shown(&message, &format!("{OPEN}="))? == sources);

    let flag = format!("--open={sources}");
    let ports = free_ports(3)?;
    let addresses = Vec::from_iter(ports.iter().copied().map(loopback));
    let specs = launcher(dir.path())
        .closed()
        .masters(&addresses, &addresses);
    let masters = specs.into_iter().zip(ports);
    let masters = masters.map(|(spec, port)| Process::launch(spec.args([&flag]), port));
    let cluster = Cluster {
        agents: Vec::new(),
        masters: masters.collect::<Result<_>>()?,
        dir,
    };
    cluster.leader().await;
    cluster.state().await?;
    Ok(())
}

#[tokio::test]
async fn cluster_without_acls_is_shown_those_that_keep_its_logins() -> Result<()> {
    let dir = data_of_open_release("secure.tar.gz")?;
    // With TLS required, an opening has no effect and is no choice.
    let flags = ["--tls=require", "--open=10.0.0.0/8", PASSWORDS, PIPELINES];
    let message = refusal(&dir, &flags).await?;
    ensure!(!message.contains("zz1"), "{message}");
    let acls = format!("{{{}", shown(&message, "{")?);
    let binding = json!({"role": "admin", "principals": ["ann", "ci:deploy"]});
    ensure!(serde_json::from_str::<Value>(&acls)? == json!({"role_bindings": [binding]}));

    // The next command presents the master's certificate.
    let acls = format!("--acls={}", acls.replace("ann", "master-1"));
    let mut cluster = Cluster {
        agents: Vec::new(),
        masters: vec![start(&dir, free_ports(1)?[0], &["--tls=require", &acls])?],
        dir,
    };
    // A change succeeds only after the flags have been stored.
    secure::run(&cluster, &["settings", "set", "cluster", "upgraded"]).await;
    let master = &mut cluster.masters[0];
    master.spec.arguments.retain(|it| *it != acls);
    restart(master).await
}

#[tokio::test]
async fn new_cluster_needs_no_choice() -> Result<()> {
    let dir = test_dir()?;
    let mut cluster = Cluster {
        agents: Vec::new(),
        masters: vec![start(&dir, free_ports(1)?[0], &[])?],
        dir,
    };
    secure::run(&cluster, &["token", "create", "--role=agent"]).await;
    restart(&mut cluster.masters[0]).await
}
