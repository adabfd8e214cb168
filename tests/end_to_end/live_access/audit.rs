//! Each session leaves one record in the audit trail.

use anyhow::{Result, ensure};
use caprock_tests::eventually;
use serde_json::{Value, json};

use super::{ANN, BEN, OPS, World, session};

/// Waits for this many records of sessions, and checks that there are no more.
async fn records(world: &World, count: usize) -> Vec<Value> {
    let found = eventually("the records of sessions", async || {
        let found = world
            .ok(OPS, "GET /audit?what=session", &Value::Null)
            .await?;
        let found: Vec<Value> = serde_json::from_value(found)?;
        ensure!(found.len() >= count, "{found:?}");
        Ok(found)
    })
    .await;
    assert_eq!(found.len(), count, "{found:?}");
    found
}

#[tokio::test]
async fn session_is_recorded_once_and_does_not_wait_for_a_leader() -> Result<()> {
    let mut world = World::with_teams(3).await?;
    let task = world.run_group(ANN, "www").await?;
    let run = |name: &str| session(&task.container, name, "true hidden-argument");
    for (number, door) in world.doors(&task).iter().enumerate() {
        assert_eq!(door.call(BEN, &run("refused")).await?.status, 403);
        let answer = door.call(ANN, &run(&format!("s{number}"))).await?;
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    let attach = json!({"type": "ATTACH_CONTAINER_OUTPUT",
        "attach_container_output": {"container_id": task.container}});
    assert_eq!(world.agent().ask(ANN, &attach).await?.status().await?, 200);
    let found = records(&world, 5).await;
    let through: Vec<&Value> = found.iter().map(|record| &record["through"]).collect();
    assert_eq!(
        through,
        ["agent", "member-1", "member-2", "member-3", "agent"]
    );
    for record in &found {
        let text = record.to_string();
        assert_eq!(record["who"], "ann");
        assert!(text.contains("127.0.0.1:") && text.contains(&format!("task {} of", task.id)));
        assert!(!text.contains("hidden-argument"), "{text}");
    }

    let follower = world.cluster.follower().await;
    let leader = world.cluster.kill_leader_but(Some(follower)).await;
    world.cluster.masters[follower].kill();
    for (number, door) in world.doors(&task).iter().enumerate() {
        let answer = door.call(ANN, &run(&format!("alone{number}"))).await?;
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    world.cluster.masters[leader].start_again()?;
    records(&world, 7).await;
    Ok(())
}
