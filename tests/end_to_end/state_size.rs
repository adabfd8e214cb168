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

/// Returns the `state` line of `caprock status`.
fn state_line(cluster: &Cluster) -> Result<Value> {
    let masters = format!("--masters={}", cluster.addresses());
    let output = caprock(&["status", &masters, "--timeout=60secs", "-o=json"]);
    let shown: Value = serde_json::from_slice(&output.stdout)?;
    let mut checks = shown["checks"].as_array().into_iter().flatten();
    let state = checks.find(|check| check["name"] == "state");
    Ok(state.cloned().unwrap_or_default())
}

#[tokio::test]
async fn owner_that_fills_the_state_is_refused_and_named_while_others_continue() -> Result<()> {
    let cluster = Cluster::start_with(1, 0, &["--max-state-size=1MB"]).await?;
    let address = cluster.addresses();
    let submit = async |user: &str, size: usize| {
        let env = json!({"A": "x".repeat(size / 2), "B": "x".repeat(size / 2)});
        let spec = json!({"name": "filler", "user": user, "command": "true", "env": env});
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
        wire::send(&address, &format!("PUT /secrets/{name}"), &[], &[1; 60_000]).await
    };
    assert_eq!(state_line(&cluster)?["status"], "ok");
    for (accepted, expected) in [(3, "warning"), (2, "critical")] {
        for _ in 0..accepted {
            let answer = submit("nobody", 100_000).await;
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
        assert_eq!(state_line(&cluster)?["status"], expected);
    }
    let refused = submit("nobody", 100_000).await;
    assert_eq!(refused.status, 409);
    assert!(refused.text().contains("the owner 'nobody' holds"));

    assert_eq!(submit("daemon", 100_000).await.status, 200);
    // The fifth secret exceeds the share of its owner, and the first can still be rotated.
    for name in ["a", "b", "c", "d", "e", "a"] {
        let status = if name == "e" { 409 } else { 200 };
        let answer = put_secret(name).await?;
        assert_eq!(answer.status, status, "{name}: {}", answer.text());
        assert!(!answer.text().contains("nobody"));
    }
    let refusals = metric(&address, "caprock/state/refusals").await?;
    assert_eq!(refusals as u64, 2, "a job and a secret");

    let line = state_line(&cluster)?.to_string();
    assert!(line.contains("largest owners: nobody 9"), "{line}");
    let metrics = wire::get(&address, "/metrics").await?.text();
    assert!(metrics.contains("caprock_state_owner_bytes{owner=\"nobody\"}"));
    let table = String::from_utf8(caprock(&["clients", "--masters", &address]).stdout)?;
    let row = table.lines().find(|line| line.contains("nobody"));
    let cells = Vec::from_iter(row.unwrap_or_default().split_whitespace().skip(2));
    assert_eq!(cells, ["5", "5", "0", "0", "0"], "{table}");

    let file = cluster.dir.path().join("backup").display().to_string();
    let saved = caprock(&["snapshot", "save", "--no-key", "--masters", &address, &file]);
    assert!(saved.status.success(), "{saved:?}");
    for id in 1..=6 {
        job(&cluster, &["cancel", &id.to_string()]);
    }
    assert_eq!(submit("nobody", 100_000).await.status, 200);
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
