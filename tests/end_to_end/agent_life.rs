//! Tests that drains, gone agents and maintenance survive a leader failure in the middle of them.

use std::path::Path;

use anyhow::{Context, Result};
use caprock_proto::google::protobuf::Duration;
use caprock_proto::mesos::v1::maintenance::{Schedule, Window};
use caprock_proto::mesos::v1::master::response::get_agents::Agent;
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    AgentId, DrainState, DurationInfo, InverseOffer, KillPolicy, MachineId, TaskState, TimeInfo,
    Unavailability,
};
use caprock_tests::framework::command_task;
use caprock_tests::{Cluster, Framework, eventually};

async fn agents(cluster: &Cluster) -> Result<Vec<Agent>> {
    let response = cluster.operator().get(call::Type::GetAgents).await?;
    Ok(response.get_agents.unwrap_or_default().agents)
}

async fn operate(cluster: &Cluster, kind: call::Type, call: Call) -> Result<()> {
    let call = Call {
        r#type: Some(kind as i32),
        ..call
    };
    cluster.operator().call(call).await?;
    Ok(())
}

async fn the_agent(cluster: &Cluster) -> Result<AgentId> {
    let agent = agents(cluster).await?.pop().context("an agent")?;
    agent.agent_info.id.context("admitted")
}

async fn wait_for_drain(cluster: &Cluster, state: DrainState) -> Agent {
    eventually(&format!("an agent that is {state:?}"), async || {
        let agent = agents(cluster).await.map_err(|e| e.to_string())?.pop();
        let agent = agent.ok_or("no agent")?;
        match &agent.drain_info {
            Some(drain) if drain.state() == state => Ok(agent),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

/// Waits until a task has made this file.
async fn wait_for_file(file: &Path) {
    eventually(&file.display().to_string(), async || {
        file.exists().then_some(()).ok_or("it is not there")
    })
    .await;
}

#[tokio::test]
async fn drain_continues_under_the_next_leader() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let id = the_agent(&cluster).await?;
    let mut framework = Framework::subscribe(cluster.target(), "drained").await?;
    let [ready, reported, gate] =
        ["ready", "told", "gate"].map(|name| cluster.dir.path().join(name));
    // The task ignores SIGTERM but records that it arrived.
    let script = format!(
        "trap 'touch {}' TERM; touch {}; while [ ! -e {} ]; do sleep 0.05; done",
        reported.display(),
        ready.display(),
        gate.display()
    );
    let launched = framework.launch_made(|offer| {
        let grace_period = Some(DurationInfo {
            nanoseconds: 600_000_000_000,
        });
        let mut task = command_task("t", &script, offer);
        task.kill_policy = Some(KillPolicy { grace_period });
        task
    });
    launched.await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    wait_for_file(&ready).await;

    let drain = call::DrainAgent {
        agent_id: id.clone(),
        max_grace_period: Some(Duration {
            seconds: 300,
            nanos: 0,
        }),
        mark_gone: None,
        force_after: None,
    };
    let drain = Call {
        drain_agent: Some(drain),
        ..Call::default()
    };
    operate(&cluster, call::Type::DrainAgent, drain).await?;
    cluster.kill_leader().await;
    let agent = wait_for_drain(&cluster, DrainState::Draining).await;
    assert!(agent.deactivated() && !agent.active);
    assert!(agent.estimated_drain_start_time.is_some());
    // If the order was lost with the leader, the next leader resends it.
    wait_for_file(&reported).await;
    std::fs::write(&gate, "")?;
    let status = framework.wait_for("t", TaskState::TaskKilled).await?;
    assert_eq!(status.reason(), Reason::AgentDraining);
    wait_for_drain(&cluster, DrainState::Drained).await;

    framework.offers.clear();
    let reactivate = Call {
        reactivate_agent: Some(call::ReactivateAgent { agent_id: id }),
        ..Call::default()
    };
    operate(&cluster, call::Type::ReactivateAgent, reactivate).await?;
    framework.launch("u", "exit 0").await?;
    framework.wait_for("u", TaskState::TaskFinished).await?;
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn gone_agent_exits_and_returns_with_a_new_id() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let id = the_agent(&cluster).await?;
    let mut framework = Framework::subscribe(cluster.target(), "gone").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    let gone = || Call {
        mark_agent_gone: Some(call::MarkAgentGone {
            agent_id: id.clone(),
        }),
        ..Call::default()
    };
    operate(&cluster, call::Type::MarkAgentGone, gone()).await?;
    let status = framework
        .wait_for("t", TaskState::TaskGoneByOperator)
        .await?;
    assert_eq!(status.reason(), Reason::AgentRemovedByOperator);
    cluster.agents[0].ended().await;
    cluster.kill_leader().await;
    operate(&cluster, call::Type::MarkAgentGone, gone()).await?;
    cluster.agents[0].start_again()?;
    cluster.wait_for_agents(1).await;
    assert_ne!(the_agent(&cluster).await?, id);
    Ok(())
}

fn machine() -> MachineId {
    MachineId {
        hostname: Some("localhost".to_owned()),
        ip: Some("127.0.0.1".to_owned()),
    }
}

const UNAVAILABILITY: Unavailability = Unavailability {
    start: TimeInfo { nanoseconds: 1 },
    duration: None,
};

async fn schedule_maintenance(cluster: &Cluster) -> Result<()> {
    let window = Window {
        machine_ids: vec![machine()],
        unavailability: UNAVAILABILITY,
    };
    let schedule = Schedule {
        windows: vec![window],
    };
    let update = Call {
        update_maintenance_schedule: Some(call::UpdateMaintenanceSchedule {
            schedule,
            replaces: None,
        }),
        ..Call::default()
    };
    operate(cluster, call::Type::UpdateMaintenanceSchedule, update).await
}

async fn next_inverse_offer(framework: &mut Framework) -> Result<InverseOffer> {
    loop {
        if let Some(mut asked) = framework.next().await?.inverse_offers {
            return asked.inverse_offers.pop().context("an inverse offer");
        }
    }
}

#[tokio::test]
async fn gateway_rescinds_an_inverse_offer_before_the_next_leader_repeats_it() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let mut framework = Framework::subscribe(gateway.address().parse()?, "asked").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    schedule_maintenance(&cluster).await?;
    let first = next_inverse_offer(&mut framework).await?;

    cluster.kill_leader().await;
    let rescinded = loop {
        let event = framework.next().await?;
        assert_eq!(event.inverse_offers, None, "the first is still outstanding");
        if let Some(rescind) = event.rescind_inverse_offer {
            break rescind.inverse_offer_id;
        }
    };
    assert_eq!(rescinded, first.id);
    let second = next_inverse_offer(&mut framework).await?;
    assert_ne!(second.id, first.id);
    assert_eq!(second.agent_id, first.agent_id);
    Ok(())
}

#[tokio::test]
async fn a_machine_stays_down_under_the_next_leader() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "maintained").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;
    schedule_maintenance(&cluster).await?;
    let asked = next_inverse_offer(&mut framework).await?;
    assert_eq!(asked.unavailability, UNAVAILABILITY);
    let start = Call {
        start_maintenance: Some(call::StartMaintenance {
            machines: vec![machine()],
        }),
        ..Call::default()
    };
    operate(&cluster, call::Type::StartMaintenance, start).await?;
    cluster.kill_leader().await;
    cluster.agents[0].ended().await;
    cluster.wait_for_agents(0).await;
    // The framework learns of the lost task now, whether or not it was connected at the time.
    framework.disconnect();
    framework.connect().await?;
    let state = framework.reconcile("t").await?.state();
    let lost = [TaskState::TaskLost, TaskState::TaskUnknown];
    assert!(lost.contains(&state), "{state:?}");
    let answer = cluster
        .operator()
        .get(call::Type::GetMaintenanceStatus)
        .await?;
    let status = answer.get_maintenance_status.context("a status")?.status;
    assert_eq!(status.down_machines, [machine()]);

    cluster.agents[0].start_again()?;
    cluster.agents[0].ended().await;
    let stop = Call {
        stop_maintenance: Some(call::StopMaintenance {
            machines: vec![machine()],
        }),
        ..Call::default()
    };
    operate(&cluster, call::Type::StopMaintenance, stop).await?;
    cluster.agents[0].start_again()?;
    cluster.wait_for_agents(1).await;
    cluster.assert_members_agree().await;
    Ok(())
}

/// An agent restarts with more resources while the leader dies. It keeps its ID and its task, and
/// the new resources are offered. With fewer resources it refuses to start.
#[tokio::test]
async fn agent_restarts_with_more_resources_during_a_failover() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let id = the_agent(&cluster).await?;
    let mut framework = Framework::subscribe(cluster.target(), "reconfigured").await?;
    framework.launch("t", "sleep 1000").await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;

    cluster.agents[0].kill();
    cluster.agents[0].set_flag("--resources=cpus:16;mem:8192;disk:8192;ports:[31000-32000]");
    cluster.agents[0].set_flag("--attributes=rack:r1");
    cluster.agents[0].start_again()?;
    let refused = cluster.agents[0].ended().await;
    assert!(!refused.success(), "the policy is `equal`");
    let log = cluster.agents[0].log();
    assert!(log.contains("the resources changed from"), "{log}");

    cluster.agents[0].set_flag("--reconfiguration-policy=additive");
    let killed = cluster.kill_leader().await;
    cluster.agents[0].start_again()?;
    let offer = framework.offer(15.0).await?;
    assert_eq!(offer.agent_id, id, "it is the same agent");
    assert_eq!(offer.attributes[0].name, "rack");
    cluster.masters[killed].start_again()?;
    cluster.wait_until_caught_up(killed).await;

    // The new resources are in the log, so a leader that never saw the old ones knows them.
    cluster.kill_leader().await;
    let offer = framework.offer(15.0).await?;
    assert_eq!(offer.attributes[0].name, "rack");
    let state = framework.reconcile("t").await?.state();
    assert_eq!(state, TaskState::TaskRunning);

    cluster.agents[0].kill();
    cluster.agents[0].set_flag("--resources=cpus:4;mem:8192;disk:8192;ports:[31000-32000]");
    cluster.agents[0].start_again()?;
    let refused = cluster.agents[0].ended().await;
    assert!(!refused.success(), "less is never taken");
    cluster.agents[0].set_flag("--resources=cpus:16;mem:8192;disk:8192;ports:[31000-32000]");
    cluster.agents[0].start_again()?;
    cluster.wait_for_agents(1).await;
    Ok(())
}

#[tokio::test]
async fn parallel_maintenance_commands_keep_each_others_changes() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let masters = cluster.addresses();
    let run = |words: String| {
        let line = format!("maintenance {words} --masters {masters}");
        async move { crate::command::output(&Vec::from_iter(line.split(' '))).await }
    };
    run("schedule old-0 old-1 old-2 old-3 --start-in 1hrs".to_owned()).await?;
    let added = (0..8).map(|it| format!("schedule new-{it} --start-in 1hrs"));
    let cancelled = (0..4).map(|it| format!("cancel old-{it}"));
    let commands = tokio::task::JoinSet::from_iter(added.chain(cancelled).map(run));
    for result in commands.join_all().await {
        result?;
    }
    let list = run("list".to_owned()).await?;
    let counts = ["new-", "old-"].map(|it| list.matches(it).count());
    assert_eq!(counts, [8, 0], "{list}");
    Ok(())
}
