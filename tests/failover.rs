//! Tests that nothing accepted is lost when the leader dies.
//!
//! They are not part of `end_to_end`, so that `script/test --quick` need not compile all of that.

use anyhow::Result;
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_tests::{Cluster, Framework, eventually, wire};
use rustix::process::Signal;

#[tokio::test]
async fn tasks_survive_and_new_ones_start_after_the_leader_is_killed() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "survivor").await?;
    let id = framework.id();
    framework.launch("before", "sleep 1000").await?;
    framework.wait_for("before", TaskState::TaskRunning).await?;
    for round in 0..3 {
        let killed = cluster.kill_leader().await;
        let task = format!("after-{round}");
        framework.launch(&task, "exit 0").await?;
        framework.wait_for(&task, TaskState::TaskFinished).await?;
        let status = framework.reconcile("before").await?;
        assert_eq!(
            status.state(),
            TaskState::TaskRunning,
            "{}",
            status.message()
        );
        cluster.masters[killed].start_again()?;
        cluster.assert_members_agree().await;
    }
    assert_eq!(framework.id(), id, "it is still the same framework");
    assert_eq!(
        framework.states("before"),
        [TaskState::TaskStarting, TaskState::TaskRunning]
    );
    let kill = call::Kill {
        task_id: "before".into(),
        ..call::Kill::default()
    };
    let kill = Call {
        r#type: Some(call::Type::Kill as i32),
        kill: Some(kill),
        ..Call::default()
    };
    framework.call(&kill).await?;
    framework.wait_for("before", TaskState::TaskKilled).await?;
    Ok(())
}

#[tokio::test]
async fn the_new_leader_answers_reconciliation_before_any_agent_is_back() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "truth").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    // The agent cannot reach the new leader, which must know the task from the log.
    cluster.agents[0].signal(Signal::STOP);
    cluster.kill_leader().await;
    framework.disconnect();
    framework.connect().await?;
    let status = framework.reconcile("t").await?;
    assert_eq!(
        status.state(),
        TaskState::TaskRunning,
        "{}",
        status.message()
    );
    cluster.agents[0].signal(Signal::CONT);
    Ok(())
}

#[tokio::test]
async fn new_leader_knows_which_agents_are_in_sync_before_they_reregister() -> Result<()> {
    let mut cluster = Cluster::start_with(3, 0, &["--reattach-rate=1"]).await?;
    for place in 0..3 {
        cluster.wait_until_caught_up(place).await;
    }
    for _ in 0..8 {
        cluster.start_agent(&[])?;
    }
    cluster.wait_for_agents(8).await;
    cluster.kill_leader().await;
    eventually("an active agent that has not reregistered", async || {
        let metrics = wire::metrics(&cluster.masters[cluster.leader().await].address()).await?;
        let seen = ["master/slaves_active", "caprock/agents_unconfirmed"].map(|it| metrics[it]);
        anyhow::ensure!(seen[0] + seen[1] > 8.0, "{seen:?}");
        Ok(())
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn every_master_closes_the_session_of_a_silent_agent() -> Result<()> {
    let cluster = Cluster::start(3, 2).await?;
    let wait_for_sessions = async |count: f64| {
        eventually("the sessions of every master", async || {
            for master in &cluster.masters {
                let sessions = wire::metrics(&master.address()).await?["caprock/agent_streams"];
                anyhow::ensure!(sessions == count, "{sessions} instead of {count}");
            }
            Ok(())
        })
        .await;
    };
    wait_for_sessions(2.0).await;
    // Its kernel still answers TCP keepalive probes, so only pings can detect this.
    cluster.agents[0].signal(Signal::STOP);
    wait_for_sessions(1.0).await;
    cluster.agents[0].signal(Signal::CONT);
    wait_for_sessions(2.0).await;
    Ok(())
}

#[tokio::test]
async fn stopped_leader_transfers_leadership_first() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let leader = cluster.stop_leader().await;
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    cluster.wait_for_agents(1).await;
    Ok(())
}

/// Regression test from a chaos run: for a few milliseconds, a resumed leader mistook old follower
/// responses for new ones and served stale state.
#[tokio::test]
async fn resumed_leader_does_not_serve_stale_state() -> Result<()> {
    let cluster = Cluster::start(3, 0).await?;
    let json = [wire::JSON];
    let weigh = async |address: &str, weight: usize| {
        let weights = format!(r#"{{"weight_infos":[{{"role":"r","weight":{weight}}}]}}"#);
        let call = format!(r#"{{"type":"UPDATE_WEIGHTS","update_weights":{weights}}}"#);
        // The change fails if an election happens in the meantime.
        eventually("a leader that takes a weight", async || {
            let answer = wire::post(address, "/api/v1", &json, call.as_bytes()).await?;
            anyhow::ensure!(answer.status == 200, answer.text());
            Ok(())
        })
        .await;
    };
    for round in 1..=3 {
        let leader = cluster.leader().await;
        let asleep = cluster.masters[leader].address();
        weigh(&asleep, round).await;
        cluster.pause(leader);
        // The others hold the call until one of them is the leader.
        let awake = cluster.masters[(leader + 1) % 3].address();
        weigh(&awake, round + 1).await;
        let mut asked = Vec::new();
        for _ in 0..50 {
            let call = br#"{"type":"GET_WEIGHTS"}"#;
            asked.push(wire::ask(&asleep, "/api/v1", &json, call).await?);
        }
        cluster.resume(leader);
        for asked in asked {
            let answer = asked.answer().await?;
            let is_new = answer
                .text()
                .contains(&format!(r#""weight":{}"#, round + 1));
            let (status, text) = (answer.status, answer.text());
            assert!(is_new || status != 200, "round {round}: {status} {text}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn paused_leader_causes_no_inconsistency_when_it_resumes() -> Result<()> {
    let cluster = Cluster::start(3, 1).await?;
    let leader = cluster.leader().await;
    cluster.pause(leader);
    let others: Vec<String> = (0..3)
        .filter(|i| *i != leader)
        .map(|i| cluster.masters[i].address())
        .collect();
    let mut framework = Framework::subscribe(others.join(",").parse()?, "paused").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    cluster.resume(leader);
    cluster.assert_members_agree().await;
    assert_eq!(
        framework.reconcile("t").await?.state(),
        TaskState::TaskRunning
    );
    Ok(())
}
