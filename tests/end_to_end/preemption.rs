//! Tests preemption and revocable resources on a full cluster, across a failover.

use anyhow::Result;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::json;

use crate::jobs::{job, wait_until_running};

/// Starts three masters, and an agent with room for one task of one CPU.
async fn small_cluster() -> Result<Cluster> {
    let mut cluster = Cluster::start(3, 0).await?;
    cluster.start_agent(&["--resources=cpus:1;mem:1024"])?;
    Ok(cluster)
}

/// Submits a task of one CPU that appends its name to the file `starts`.
fn submit(cluster: &Cluster, name: &str, command: &str, flags: &[&str]) {
    let dir = cluster.dir.path().display();
    let command = format!("--command=cd {dir}; echo {name} >> starts; {command}");
    job(
        cluster,
        &[&["submit", "--cpus=1", "--name", name, &command], flags].concat(),
    );
}

async fn wait_for_lines(cluster: &Cluster, lines: &str) {
    eventually(lines, async || {
        let text = std::fs::read_to_string(cluster.dir.path().join("starts")).unwrap_or_default();
        text.starts_with(lines).then_some(()).ok_or(text)
    })
    .await;
}

#[tokio::test]
async fn urgent_job_evicts_a_task_that_uses_its_grace_period_during_a_failover() -> Result<()> {
    let mut cluster = small_cluster().await?;
    let file = cluster.dir.path().join("spot.json");
    let command = format!(
        "cd {}; test -e saved && echo resumed >> starts && exit
         trap 'echo stopping >> starts; until test -e saved; do sleep 0.1; done; exit 0' TERM
         echo spot >> starts; while true; do sleep 0.1; done",
        cluster.dir.path().display()
    );
    let spot = json!({
        "name": "spot", "command": command, "cpus": 1, "preemptible": true, "stop_grace": "5m",
    });
    std::fs::write(&file, spot.to_string())?;
    job(&cluster, &["submit", &file.display().to_string()]);
    wait_for_lines(&cluster, "spot\n").await;
    wait_until_running(&cluster, "spot").await;
    submit(&cluster, "urgent", "true", &["--priority=1"]);
    wait_for_lines(&cluster, "spot\nstopping\n").await;
    cluster.kill_leader().await;
    eventually("the reason under the next leader", async || {
        let reason = job(&cluster, &["status", "urgent"])["reason"].clone();
        let is_known = reason == "waiting for evicted tasks to exit: 1 of job 1";
        is_known.then_some(()).ok_or(reason)
    })
    .await;
    std::fs::write(cluster.dir.path().join("saved"), "")?;
    wait_for_lines(&cluster, "spot\nstopping\nurgent\nresumed\n").await;
    job(&cluster, &["wait", "spot", "urgent"]);
    assert_eq!(job(&cluster, &["status", "spot"])["runs"][0]["failures"], 0);
    Ok(())
}

/// Waits until the leader reports this many revocable CPUs in use.
async fn wait_for_borrowed(cluster: &Cluster, cpus: f64) {
    eventually(
        "the revocable CPUs in the metrics and the state",
        async || {
            let leader = cluster.masters[cluster.leader().await].address();
            let read = async |path| {
                anyhow::Ok(serde_json::from_str::<serde_json::Value>(
                    &wire::get(&leader, path).await?.text(),
                )?)
            };
            let (metrics, state) = (read("/metrics/snapshot").await?, read("/state").await?);
            let agent = &state["slaves"][0];
            let used = [
                &metrics["master/cpus_revocable_used"],
                &agent["used_resources"]["cpus_revocable"],
            ];
            let total = [
                &metrics["master/cpus_revocable_total"],
                &agent["resources"]["cpus_revocable"],
            ];
            anyhow::ensure!(used.iter().all(|it| it.as_f64() == Some(cpus)), "{used:?}");
            anyhow::ensure!(
                total.iter().all(|it| it.as_f64() >= Some(cpus)),
                "{total:?}"
            );
            Ok(())
        },
    )
    .await;
}

#[tokio::test]
async fn owner_of_a_reservation_takes_it_back_after_a_failover() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    cluster.start_agent(&[
        "--resources=cpus(db):1;mem(db):1024",
        "--lend-idle-resources",
    ])?;
    let spot = "grep -q owner starts && exit
        trap 'echo stopping >> starts; exit 1' TERM; echo ready >> starts; sleep 600 & wait";
    submit(&cluster, "spot", spot, &["--preemptible"]);
    wait_for_lines(&cluster, "spot\nready\n").await;
    wait_until_running(&cluster, "spot").await;
    cluster.kill_leader().await;
    wait_for_borrowed(&cluster, 1.0).await;
    submit(&cluster, "owner", "true", &["--role=db"]);
    wait_for_lines(&cluster, "spot\nready\nstopping\nowner\nspot\n").await;
    job(&cluster, &["wait", "spot", "owner"]);
    let run = job(&cluster, &["status", "spot"])["runs"][0].to_string();
    assert!(run.contains("role 'db' needs its cpus back"), "{run}");
    Ok(())
}

#[tokio::test]
async fn agent_without_masters_takes_back_the_slack_of_a_task_that_grows() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    cluster.start_agent(&[
        "--resources=cpus:1.5;mem:200",
        "--lend-slack=cpus,mem",
        "--oversubscribed-resources-interval=300ms",
    ])?;
    // dd holds its buffer while nothing reads the pipe.
    let owner =
        "until test -e grow; do sleep 0.5; done; dd if=/dev/zero bs=140M count=1 | sleep 600";
    submit(&cluster, "owner", owner, &["--mem=200"]);
    wait_for_lines(&cluster, "owner\n").await;
    let spot = format!(
        "--command=cd {}; trap 'echo stopping >> starts; exit' TERM; echo spot >> starts
         sleep 600 & wait",
        cluster.dir.path().display()
    );
    job(
        &cluster,
        &[
            "submit",
            "--name=spot",
            "--preemptible",
            "--cpus=0.1",
            "--mem=100",
            &spot,
        ],
    );
    wait_for_lines(&cluster, "owner\nspot\n").await;
    wait_until_running(&cluster, "spot").await;
    cluster.masters[0].kill();
    assert_eq!(
        std::fs::read_to_string(cluster.dir.path().join("starts"))?,
        "owner\nspot\n"
    );
    std::fs::write(cluster.dir.path().join("grow"), "")?;
    wait_for_lines(&cluster, "owner\nspot\nstopping\n").await;
    Ok(())
}
