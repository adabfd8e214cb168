//! The example in `examples/guestbook`, with the steps of its README.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result};
use caprock_tests::cluster::{LASTING_LEADER, free_ports};
use caprock_tests::{Cluster, eventually};
use serde_json::Value;

use crate::command::output;
use crate::jobs::job;

const CODE_URL: &str = "http://127.0.0.1:8000/guestbook.py";

/// Waits until the client has printed ten more lines with this greeting and no other.
async fn greeted(log: &Path, greeting: &str) -> Result<()> {
    let before = std::fs::read_to_string(log)?.lines().count();
    eventually(greeting, async || {
        let text = std::fs::read_to_string(log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().skip(before).collect();
        let matching = lines.iter().rev().take_while(|it| it.starts_with(greeting));
        let last = lines.last().map(ToString::to_string);
        (matching.count() >= 10).then_some(()).ok_or(last)
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn client_sees_no_failure_during_an_update_a_rollback_a_drain_and_a_failover() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    for _ in 0..2 {
        // The agents share one host with each other and with other tests.
        let ports = free_ports(8)?.into_iter().map(|it| format!("{it}-{it}"));
        let ports = format!("ports:[{}]", ports.collect::<Vec<_>>().join(","));
        cluster.start_agent(&[&format!("--resources=cpus:4;mem:4096;disk:1024;{ports}")])?;
    }
    cluster.wait_for_agents(2).await;
    let (dir, addresses) = (cluster.dir.path().to_owned(), cluster.addresses());
    let masters = format!("--masters={addresses}");
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/guestbook");
    let code = example.join("guestbook.py").canonicalize()?;
    let submit = |cluster: &Cluster, name: &str, greeting: &str| {
        let text = std::fs::read_to_string(example.join(name))?;
        let text = text.replace(CODE_URL, &code.display().to_string());
        std::fs::write(dir.join(name), text.replace("Hello", greeting))?;
        job(
            cluster,
            &["submit", "--wait", &dir.join(name).display().to_string()],
        );
        anyhow::Ok(())
    };
    let password = dir.join("password").display().to_string();
    std::fs::write(&password, "open sesame")?;
    output(&[
        "secret",
        "set",
        "db-password",
        "--file",
        &password,
        &masters,
    ])
    .await?;
    submit(&cluster, "db.yaml", "")?;
    submit(&cluster, "web.yaml", "Hello")?;

    let log = dir.join("client.log");
    let urls = addresses
        .split(',')
        .map(|it| format!("http://{it}/services "));
    let mut client = tokio::process::Command::new("python3")
        .arg(&code)
        .arg("client")
        .env("CAPROCK_DISCOVERY", urls.collect::<String>())
        .stdin(Stdio::null())
        .stdout(std::fs::File::create(&log)?)
        .kill_on_drop(true)
        .spawn()?;
    greeted(&log, "Hello").await?;
    submit(&cluster, "web.yaml", "Welcome")?;
    greeted(&log, "Welcome").await?;
    job(&cluster, &["rollback", "web", "--wait"]);
    greeted(&log, "Hello").await?;

    let agents = |name| -> Vec<Value> {
        let runs = job(&cluster, &["status", name])["runs"].take();
        let runs = runs.as_array().into_iter().flatten();
        runs.map(|run| run["agent"]["id"].clone()).collect()
    };
    let of_database = agents("db");
    let other = agents("web")
        .into_iter()
        .find(|it| !of_database.contains(it));
    let other = other.context("the instances are spread over both agents")?;
    let other = other.as_str().unwrap_or_default();
    output(&["agent", "drain", other, "--yes", "--wait", &masters]).await?;
    assert_eq!(agents("web"), [&of_database[..]; 3].concat());
    cluster.kill_leader().await;
    greeted(&log, "Hello").await?;
    let text = std::fs::read_to_string(&log)?;
    let failures: Vec<&str> = text.lines().filter(|it| it.contains("FAILED")).collect();
    assert_eq!(failures, [""; 0], "of {} requests", text.lines().count());

    // The new database task finds the entries in the volume, so no guest number is used twice.
    job(&cluster, &["restart", "db", "--wait"]);
    greeted(&log, "Hello").await?;
    client.kill().await?;
    let text = std::fs::read_to_string(&log)?;
    let numbers = text.lines().filter_map(|line| line.split_once(", guest "));
    let numbers: Vec<u64> = numbers.filter_map(|(_, it)| it.parse().ok()).collect();
    assert!(numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
    Ok(())
}
