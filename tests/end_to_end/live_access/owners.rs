//! Agents and the proxy authorize by the stored owner of a task.

use anyhow::Result;
use caprock_tests::eventually;
use serde_json::{Value, json};

use super::{ANN, BEN, OPS, Task, World, session};

/// Checks that `ann` can use her task at the agent and through every master, and `ben` cannot.
async fn assert_only_ann_enters(world: &World, task: &Task, remedy: &str) -> Result<()> {
    for (number, door) in world.doors(task).iter().enumerate() {
        assert!(
            door.get(ANN, &task.stdout())
                .await?
                .text()
                .contains("private")
        );
        let mut refusals = vec![door.get(BEN, &task.stdout()).await?];
        for (place, parent) in [&task.container, &task.container["parent"]]
            .iter()
            .enumerate()
        {
            let call = session(parent, &format!("s{number}-{place}"), "true");
            refusals.push(door.call(BEN, &call).await?);
            let answer = door.call(ANN, &call).await?;
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
        let kill = |id| json!({"type": "KILL_CONTAINER", "kill_container": {"container_id": id}});
        refusals.push(door.call(BEN, &kill(task.container.clone())).await?);
        for refusal in refusals {
            assert_eq!(refusal.status, 403);
            assert!(refusal.text().contains(remedy), "{}", refusal.text());
        }
        let without_parent = json!({"value": task.container["value"]});
        assert_eq!(door.call(BEN, &kill(without_parent)).await?.status, 403);
        let direct = ["/state", "/metrics"].into_iter().filter(|_| number == 0);
        for path in direct.chain(["/containers", "/monitor/statistics"]) {
            for (who, sees) in [(ANN, true), (OPS, true), (BEN, false)] {
                let answer = door.get(who, path).await?;
                assert_eq!(answer.status, 200, "{path}: {}", answer.text());
                assert_eq!(answer.text().contains(&task.id), sees, "{path} for {who:?}");
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn job_with_sidecars_belongs_to_its_user_and_not_to_the_runners() -> Result<()> {
    let bindings = [
        json!({"role": "submitter", "principals": ["ann"]}),
        json!({"role": "submitter", "principals": ["ben"], "users": ["nobody"]}),
    ];
    let world = World::start(1, &bindings, &["--root-submissions=false"]).await?;
    let task = world.run_group(ANN, "ann").await?;
    assert_only_ann_enters(&world, &task, "--acls does not allow the action").await
}

#[tokio::test]
async fn teams_that_share_a_user_cannot_enter_each_others_tasks() -> Result<()> {
    let mut world = World::with_teams(1).await?;
    let task = world.run_group(ANN, "www").await?;
    assert_only_ann_enters(&world, &task, "caprock team add shop ben").await?;
    let agent = world.agent();
    for (who, sees) in [(ANN, false), (BEN, true)] {
        let state = agent.get(who, "/state").await?;
        let info = agent.call(who, &json!({"type": "GET_AGENT"})).await?;
        let state: Value = serde_json::from_slice(&state.body)?;
        assert_eq!(state["reserved_resources"].get("blog").is_some(), sees);
        assert_eq!(info.text().contains("\"blog\""), sees);
    }
    let mut as_root = session(&task.container, "as-root", "true");
    as_root["launch_nested_container_session"]["command"]["user"] = json!("root");
    let refusal = agent.call(ANN, &as_root).await?;
    assert!(refusal.text().contains("as the user 'root'"));

    world.cluster.masters[0].kill();
    assert_eq!(agent.get(ANN, &task.stdout()).await?.status, 503);
    assert_eq!(agent.get(OPS, &task.stdout()).await?.status, 200);
    world.cluster.masters[0].start_again()
}

#[tokio::test]
async fn sandbox_keeps_its_owner_after_masters_and_agent_have_forgotten_the_task() -> Result<()> {
    let flags = ["--max-completed-tasks-per-framework=0"];
    let ann = json!({"role": "submitter", "principals": ["ann", "ben"]});
    let mut world = World::start(1, &[ann], &flags).await?;
    let task = world.run_group(ANN, "ann").await?;
    world.ok(ANN, "DELETE /jobs/paired", &Value::Null).await?;
    eventually("the task to be forgotten", async || {
        let tasks = world.ok(OPS, "GET /tasks", &Value::Null).await?;
        anyhow::ensure!(!tasks.to_string().contains(&task.id), "{tasks}");
        Ok(())
    })
    .await;
    world.cluster.agents[0].stop().await;
    world.cluster.agents[0].start_again()?;
    for door in world.doors(&task) {
        eventually("the owner's access", async || {
            let answer = door.get(ANN, &task.stdout()).await?;
            anyhow::ensure!(answer.text().contains("private"), "{}", answer.text());
            Ok(())
        })
        .await;
        assert_eq!(door.get(BEN, &task.stdout()).await?.status, 403);
        let missing = format!("{}-missing", task.stdout());
        assert_eq!(door.get(ANN, &missing).await?.status, 404);
    }
    Ok(())
}
