//! A team learns why its tasks have ended, and another team learns nothing.

use anyhow::Result;
use serde_json::{Value, json};

use super::{Program, start};

#[tokio::test]
async fn team_sees_who_killed_its_task_and_why_its_service_is_down() -> Result<()> {
    let cluster = start(1, 1).await?;
    let [ops, ann, ben] = ["ops", "ann", "ben"].map(|it| Program(it, cluster.masters[0].address()));
    let jobs = json!([
        {"name": "work", "command": "exec sleep 600"},
        {"name": "down", "command": "exit 3", "service": {}, "backoff": "5m"},
    ]);
    ann.insist("POST /jobs", &[], &jobs).await;
    let work = ann.until("/jobs/work", "/runs/0/state", "running").await;
    let kill = json!({"framework_id": work["framework_id"], "task_id": work["runs"][0]["id"]});
    let accepted = ops.send("POST /kill-task", &[], &kill).await?;
    assert_eq!(accepted.status, 202, "{}", accepted.text());
    let work = ann.until("/jobs/work", "/timeline/0/reason", "kill").await;
    assert_eq!(work["timeline"][0]["requested_by"], "ops");
    assert_eq!(work["timeline"][0]["message"], "killed by ops");
    let stopped = "/events?kind=job&search=killed";
    ann.until(stopped, "/events/0/attributes/requested_by", "ops")
        .await;
    assert_eq!(ben.get(stopped).await["events"], json!([]));

    let failure = "Command exited with status 3";
    let listed = ann
        .until("/services", "/services/0/last_failure", failure)
        .await;
    let counts = ["healthy", "desired"].map(|name| listed["services"][0][name].clone());
    assert_eq!(counts, [Value::from(0), Value::from(1)]);
    assert_eq!(ben.get("/services").await["services"], json!([]));
    Ok(())
}
