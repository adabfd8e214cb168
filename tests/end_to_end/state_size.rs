//! Tests the quota of the replicated state and the limits of its history on real clusters.

use anyhow::{Result, ensure};
use caprock_proto::mesos::v1::{TaskInfo, TaskState};
use caprock_tests::framework::command_task;
use caprock_tests::{Cluster, Framework, eventually, wire};
use serde_json::{Value, json};

use crate::cli::caprock;
use crate::jobs::job;

async fn metric(address: &str, name: &str) -> Result<f64> {
    let answer = wire::get(address, "/metrics/snapshot").await?;
    let values: Value = serde_json::from_slice(&answer.body)?;
    Ok(values[name].as_f64().unwrap_or(f64::NAN))
}

/// Returns the health in the `state` line of `caprock status`.
fn health(cluster: &Cluster) -> Result<Value> {
    let masters = format!("--masters={}", cluster.addresses());
    let output = caprock(&["status", &masters, "--timeout=60secs", "-o=json"]);
    let shown: Value = serde_json::from_slice(&output.stdout)?;
    let mut checks = shown["checks"].as_array().into_iter().flatten();
    let state = checks.find(|check| check["name"] == "state");
    Ok(state.map_or(Value::Null, |check| check["status"].clone()))
}

#[tokio::test]
async fn full_state_refuses_jobs_and_secrets_until_jobs_are_cancelled() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &["--max-state-size=1MB"]).await?;
    let address = cluster.addresses();
    let submit = async |size: usize| {
        let env = json!({"A": "x".repeat(size / 2), "B": "x".repeat(size / 2)});
        let spec = json!({"name": "filler", "user": "nobody", "command": "true", "env": env});
        let body = spec.to_string();
        let headers = [("Content-Type", "application/json")];
        eventually("an answer of the job runner", async || {
            let answer = wire::post(&address, "/jobs", &headers, body.as_bytes()).await?;
            ensure!(answer.status != 503, answer.text());
            Ok(answer)
        })
        .await
    };
    let put_secret = async |name: &str| {
        wire::send(&address, &format!("PUT /secrets/{name}"), &[], b"value").await
    };
    assert_eq!(health(&cluster)?, "ok");
    assert_eq!(put_secret("early").await?.status, 200);
    for (size, accepted, expected) in [(100_000, 3, "warning"), (60_000, 4, "critical")] {
        for _ in 0..accepted {
            let answer = submit(size).await;
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
        let refused = submit(size).await;
        assert_eq!(refused.status, 409);
        assert!(refused.text().contains("--max-state-size"));
        assert_eq!(health(&cluster)?, expected);
    }
    let refused = put_secret("late").await?;
    assert_eq!(refused.status, 409);
    assert!(refused.text().contains("--max-state-size"));
    assert_eq!(
        put_secret("early").await?.status,
        200,
        "a secret can be rotated"
    );
    let refusals = metric(&address, "caprock/state/refusals").await?;
    assert_eq!(refusals as u64, 3, "two jobs and a secret");

    let file = cluster.dir.path().join("backup").display().to_string();
    let saved = caprock(&["snapshot", "save", "--no-key", "--masters", &address, &file]);
    assert!(saved.status.success(), "{saved:?}");
    for id in 1..=7 {
        job(&cluster, &["cancel", &id.to_string()]);
    }
    assert_eq!(health(&cluster)?, "ok");
    assert_eq!(submit(100_000).await.status, 200);
    Ok(())
}

#[tokio::test]
async fn all_members_keep_the_history_that_the_leader_is_configured_for() -> Result<()> {
    let flags = ["--max-completed-tasks-per-framework=2"];
    let cluster = Cluster::start_with(3, 1, &flags).await?;
    let mut framework = Framework::subscribe(cluster.target(), "history").await?;
    for id in ["a", "b", "c"] {
        let with_input = |offer: &_| TaskInfo {
            data: Some(vec![1; 1 << 20].into()),
            ..command_task(id, "true", offer)
        };
        framework.launch_made(with_input).await?;
        framework.wait_for(id, TaskState::TaskFinished).await?;
    }
    cluster.assert_members_agree().await;
    let follower = cluster.masters[cluster.follower().await].address();
    eventually("a history of two small tasks", async || {
        let answer = wire::get(&follower, "/frameworks").await?;
        let shown: Value = serde_json::from_slice(&answer.body)?;
        let tasks = shown["frameworks"][0]["completed_tasks"].as_array();
        ensure!(tasks.is_some_and(|tasks| tasks.len() == 2), "{shown}");
        let bytes = metric(&follower, "caprock/state/history_bytes").await?;
        ensure!(bytes > 0.0 && bytes < 10_000.0, "{bytes}");
        Ok(())
    })
    .await;
    Ok(())
}
