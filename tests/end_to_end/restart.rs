//! Tests that everything that was accepted survives a restart.

use anyhow::{Context, Result};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState, TaskStatus};
use caprock_tests::{Cluster, Framework, framework};

async fn survives_the_death_of_all(masters: usize) -> Result<()> {
    let mut cluster = Cluster::start(masters, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "durable").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    // This task is accepted just before the kill. The 202 response means that it is in the log.
    framework.launch("late", "sleep 1000").await?;
    cluster.kill_masters(0..cluster.masters.len());
    framework.disconnect();
    for master in &mut cluster.masters {
        master.start_again()?;
    }
    framework.connect().await?;
    assert_eq!(
        framework.reconcile("t").await?.state(),
        TaskState::TaskRunning
    );
    framework.wait_for("late", TaskState::TaskRunning).await?;
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn three_masters_are_killed_at_once_and_come_back() -> Result<()> {
    survives_the_death_of_all(3).await
}

#[tokio::test]
async fn a_single_master_is_killed_and_comes_back() -> Result<()> {
    survives_the_death_of_all(1).await
}

/// The stream closes with the master, which must not treat that as a disconnection of the
/// framework.
#[tokio::test]
async fn framework_without_failover_timeout_survives_a_restart_of_the_only_master() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let info = FrameworkInfo {
        failover_timeout: None,
        ..framework::info("impatient")
    };
    let mut framework = Framework::subscribe_as(cluster.target(), info).await?;
    framework.launch("long", "sleep 1000").await?;
    framework.wait_for("long", TaskState::TaskRunning).await?;
    assert!(cluster.masters[0].stop().await.success());
    cluster.masters[0].start_again()?;
    framework.launch("next", "true").await?;
    framework.wait_for("next", TaskState::TaskFinished).await?;
    let reported = framework.statuses["long"].last().map(TaskStatus::state);
    assert_eq!(reported, Some(TaskState::TaskRunning));
    Ok(())
}

#[tokio::test]
async fn disconnected_framework_is_removed_despite_failovers() -> Result<()> {
    use caprock_proto::mesos::v1::scheduler::{Call, call};
    let flags = ["--framework-reconnect-grace=2secs"];
    let mut cluster = Cluster::start_with(3, 1, &flags).await?;
    let mut framework = Framework::subscribe(cluster.target(), "gone").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    let state = cluster.state().await?.get_state.unwrap_or_default();
    let id = framework.id();
    let known = state.get_frameworks.unwrap_or_default().frameworks;
    let mut infos = known.into_iter().map(|known| known.framework_info);
    let mut info = infos
        .find(|info| info.id.as_ref() == Some(&id))
        .context("the framework is not known")?;
    info.failover_timeout = Some(3.0);
    let update = call::UpdateFramework {
        framework_info: info,
        ..Default::default()
    };
    let kind = Some(call::Type::UpdateFramework as i32);
    let call = Call {
        r#type: kind,
        update_framework: Some(update),
        ..Default::default()
    };
    framework.call(&call).await?;
    framework.disconnect();
    // From here on the deadline is in the log.
    caprock_tests::eventually("the disconnection", async || {
        let state = cluster.state().await.map_err(|e| e.to_string())?.get_state;
        let live = state
            .unwrap_or_default()
            .get_frameworks
            .unwrap_or_default()
            .frameworks;
        if live.iter().any(|f| f.connected) {
            Err("it is connected".to_owned())
        } else {
            Ok(())
        }
    })
    .await;
    cluster.kill_leader().await;
    caprock_tests::eventually("the end of the framework and of its task", async || {
        let state = cluster.state().await.map_err(|e| e.to_string())?;
        let state = state.get_state.unwrap_or_default();
        let live = state.get_frameworks.unwrap_or_default().frameworks;
        if live
            .iter()
            .any(|f| f.framework_info.id.as_ref() == Some(&id))
        {
            return Err("the framework is still registered".to_owned());
        }
        let tasks = state.get_tasks.unwrap_or_default().tasks;
        if tasks.is_empty() {
            Ok(())
        } else {
            Err(format!("{} tasks", tasks.len()))
        }
    })
    .await;
    Ok(())
}
