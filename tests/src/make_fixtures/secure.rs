//! Makes the fixture that `caprock_tests::fixtures::secure` describes.

use std::path::Path;

use anyhow::Result;
use caprock_tests::cluster::test_dir;
use caprock_tests::fixtures::secure::{AGENT_PORT, LIFETIME, query, run, running_tasks};
use caprock_tests::fixtures::{self, secure};
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

const MASTER_PORT: u16 = 9_055;

pub async fn make(directory: &Path) -> Result<()> {
    let mut cluster = secure::start_master(test_dir()?, MASTER_PORT)?;
    let create = ["token", "create", "--role=agent"];
    let token = format!("--join-token={}", run(&cluster, &create).await);
    cluster.start_agent_at(AGENT_PORT, &["--tls=require", &token])?;
    submit_jobs(&cluster).await?;

    let file = directory.join("secure.snapshot");
    if file.exists() {
        std::fs::remove_file(&file)?;
    }
    run(&cluster, &["snapshot", "save", &file.to_string_lossy()]).await;
    // This change is in the log but not in a snapshot.
    run(&cluster, &["job", "policy", "sjf", "--backfill=on"]).await;

    cluster.masters[0].kill();
    cluster.agents[0].kill();
    let names = ["master-1".to_owned(), "agent-1".to_owned()];
    fixtures::pack(&directory.join("secure.tar.gz"), cluster.dir.path(), &names)?;
    let member = fixtures::read_directory(&cluster.dir.path().join("master-1"))?;
    cluster.masters[0].start_again()?;
    let expected = json!({
        "member": member,
        "snapshot": fixtures::read_snapshot(&file)?,
        "report": secure::report(&cluster).await?,
    });
    std::fs::write(directory.join("secure.json"), expected.to_string() + "\n")?;

    // A running agent kills its tasks when the cluster is dropped.
    cluster.agents[0].start_again()?;
    let address = cluster.agents[0].address();
    eventually("the agent", async || {
        tokio::net::TcpStream::connect(&address).await
    })
    .await;
    Ok(())
}

async fn submit(cluster: &Cluster, jobs: Value) -> Result<()> {
    let file = cluster.dir.path().join("jobs.json");
    std::fs::write(&file, jobs.to_string())?;
    run(cluster, &["job", "submit", &file.to_string_lossy()]).await;
    Ok(())
}

/// Brings a job into each stored state.
async fn submit_jobs(cluster: &Cluster) -> Result<()> {
    let service = |name: &str, version: &str, health: &str| {
        let health = json!({"command": health, "interval": "1s", "grace": LIFETIME});
        json!({"name": name, "command": "sleep 100000", "count": 2, "ports": 1,
            "lost_after": LIFETIME, "env": {"VERSION": version}, "service": {"health": health}})
    };
    let jobs = json!([
        {"name": "succeeded", "command": "true", "count": 2, "labels": {"team": "café"}},
        {"name": "failed", "command": "exit 3", "retries": 1, "backoff": "100ms"},
        {"name": "skipped", "command": "true", "after": ["failed"]},
        {"name": "cancelled", "command": "true", "cpus": 64},
        {"name": "queued", "command": "true", "cpus": 64, "priority": -5, "time_limit": "1h"},
        {"name": "blocked", "command": "true", "after": ["succeeded", "queued:any"]},
        {"name": "scheduled", "command": "true", "schedule": "0 30 3 1 1 * 2099",
            "time_zone": "Europe/Berlin"},
        service("web", "1", "true"),
        service("updating", "1", "true"),
    ]);
    submit(cluster, jobs).await?;
    run(cluster, &["job", "cancel", "cancelled"]).await;
    for name in ["succeeded", "skipped"] {
        wait_for(cluster, name, |status| !status["ended_at"].is_null()).await;
    }
    let is_healthy = |status: &Value| (0..2).all(|index| status["runs"][index]["healthy"] == true);
    let first = running_tasks(cluster, "web", 2, &[]).await;
    for name in ["web", "updating"] {
        wait_for(cluster, name, is_healthy).await;
    }
    submit(cluster, service("web", "2", "true")).await?;
    running_tasks(cluster, "web", 2, &first).await;
    wait_for(cluster, "web", is_healthy).await;
    // The new version never becomes healthy, so this rolling update stays incomplete.
    let first = running_tasks(cluster, "updating", 2, &[]).await;
    submit(cluster, service("updating", "2", "false")).await?;
    running_tasks(cluster, "updating", 1, &first).await;
    Ok(())
}

async fn wait_for(cluster: &Cluster, job: &str, condition: impl Fn(&Value) -> bool) {
    eventually(job, async || {
        let status = query(cluster, &["job", "status", job]).await?;
        anyhow::ensure!(condition(&status), "{status}");
        Ok(())
    })
    .await;
}
