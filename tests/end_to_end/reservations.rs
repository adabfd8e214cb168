//! Tests that reservations and volume data survive any failure, and are gone once destroyed.

use std::path::PathBuf;

use anyhow::{Context, Result};
use caprock_client::http::Http;
use caprock_model::{Resources, Scalar};
use caprock_proto::mesos::v1::master;
use caprock_proto::mesos::v1::{AgentId, OperationState, Resource, TaskState};
use caprock_tests::operations::{
    ROLE, accept, create, finished, launch, offer_with, reserve, reserved, volume,
};
use caprock_tests::{Cluster, Framework, eventually};

pub async fn agent_of(cluster: &Cluster) -> Result<master::response::get_agents::Agent> {
    let response = cluster
        .operator()
        .get(master::call::Type::GetAgents)
        .await?;
    let agents = response.get_agents.unwrap_or_default().agents;
    agents.into_iter().next().context("no agent")
}

pub async fn total_of(cluster: &Cluster) -> Result<Resources> {
    Ok(Resources::from_protos(
        &agent_of(cluster).await?.total_resources,
    )?)
}

pub async fn pending(cluster: &Cluster) -> Result<usize> {
    let kind = master::call::Type::GetOperations;
    let response = cluster.operator().get(kind).await?;
    Ok(response.get_operations.unwrap_or_default().operations.len())
}

fn by_operator(agent_id: &AgentId, kind: master::call::Type, of: Vec<Resource>) -> master::Call {
    let agent_id = agent_id.clone();
    let mut call = master::Call {
        r#type: Some(kind as i32),
        ..master::Call::default()
    };
    match kind {
        master::call::Type::ReserveResources => {
            call.reserve_resources = Some(master::call::ReserveResources {
                agent_id,
                source: Vec::new(),
                resources: of,
            });
        }
        master::call::Type::DestroyVolumes => {
            call.destroy_volumes = Some(master::call::DestroyVolumes {
                agent_id,
                volumes: of,
            });
        }
        _ => {
            call.unreserve_resources = Some(master::call::UnreserveResources {
                agent_id,
                resources: of,
            });
        }
    }
    call
}

#[tokio::test]
async fn volume_data_survives_all_failures_and_is_deleted_on_destroy() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    // The gateway ensures that each call is applied once across failovers.
    let gateway = cluster.start_gateway(&[]).await?;
    let mut framework = Framework::subscribe(gateway.address().parse()?, "stateful").await?;
    let offer = framework.offer(0.1).await?;
    let of = volume(64, "v1");
    let write = "echo kept > data/file && exit 0";
    let operations = vec![
        reserve("disk:128", "op-reserve"),
        create(of.clone(), "op-create"),
        launch("writer", write, &offer, of.clone()),
    ];
    accept(&framework, &offer, operations).await?;
    for id in ["op-reserve", "op-create"] {
        let status = finished(&mut framework, id).await?;
        let state = status.state();
        assert_eq!(state, OperationState::OperationFinished, "{status:?}");
    }
    framework
        .wait_for("writer", TaskState::TaskFinished)
        .await?;
    eventually("acknowledged operations", async || {
        match pending(&cluster).await {
            Ok(0) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    // Kill every process that could lose the volume's record.
    let killed = cluster.kill_leader().await;
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    framework.disconnect();
    framework.connect().await?;
    let offer = offer_with(&mut framework, "v1").await?;
    let read = "test \"$(cat data/file)\" = kept";
    let operations = vec![launch("reader", read, &offer, of.clone())];
    accept(&framework, &offer, operations).await?;
    framework
        .wait_for("reader", TaskState::TaskFinished)
        .await?;
    cluster.masters[killed].start_again()?;

    everything_is_undone(&cluster, of).await?;
    cluster.assert_members_agree().await;
    Ok(())
}

/// Destroys the volume and releases the reservation through operator calls.
async fn everything_is_undone(cluster: &Cluster, of: Resource) -> Result<()> {
    let directory: PathBuf = cluster
        .dir
        .path()
        .join("agent-1/volumes/roles/test/v1/file");
    assert!(directory.exists(), "{}", directory.display());
    let agent = agent_of(cluster).await?;
    let agent_id = agent.agent_info.id.context("no id")?;
    let operator = cluster.operator();
    // The volume is part of an offer to the framework, so that offer is rescinded.
    let call = by_operator(&agent_id, master::call::Type::DestroyVolumes, vec![of]);
    operator.call(call).await?;
    let unreserved = reserved("disk:128");
    let call = by_operator(
        &agent_id,
        master::call::Type::UnreserveResources,
        unreserved,
    );
    operator.call(call).await?;
    let total = total_of(cluster).await?;
    assert!(total.reserved().is_empty(), "{total}");
    eventually("the end of the volume", async || {
        match directory.parent().is_some_and(|parent| parent.exists()) {
            true => Err("it is there"),
            false => Ok(()),
        }
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn master_and_agent_agree_after_a_failover_during_reservations() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let agent_id = agent_of(&cluster)
        .await?
        .agent_info
        .id
        .context("no agent id")?;
    let mut accepted = 0;
    for round in 0..3 {
        let leader = cluster.leader().await;
        let target = cluster.masters[leader].address().parse()?;
        let operator = caprock_client::Operator::new(target, std::time::Duration::from_secs(1));
        let kind = master::call::Type::ReserveResources;
        let calls: Vec<_> = (0..8)
            .map(|_| {
                let call = by_operator(&agent_id, kind, reserved("cpus:0.1"));
                let operator = operator.clone();
                tokio::spawn(async move { operator.call(call).await.is_ok() })
            })
            .collect();
        if round > 0 {
            // This sleep varies the point in the calls at which the leader dies.
            tokio::time::sleep(std::time::Duration::from_millis(3 * round)).await;
        }
        cluster.masters[leader].kill();
        for call in calls {
            accepted += i64::from(call.await?);
        }
        cluster.leader().await;
        cluster.masters[leader].start_again()?;
    }
    cluster.wait_for_agents(1).await;
    // The agent's own view follows the log.
    eventually("the same resources at master and agent", async || {
        let total = total_of(&cluster)
            .await
            .map_err(|error| error.to_string())?;
        let waiting = pending(&cluster).await.map_err(|error| error.to_string())?;
        let at_agent = resources_at(&cluster.agents[0].address())
            .await
            .map_err(|error| error.to_string())?;
        if waiting == 0 && at_agent == total {
            return Ok(());
        }
        Err(format!("{waiting} are pending; {total} and {at_agent}"))
    })
    .await;
    let total = total_of(&cluster).await?;
    let reserved = total.reserved_to(ROLE).cpus();
    let promised = Scalar::from_f64(0.1 * accepted as f64);
    assert!(reserved >= promised, "{reserved} of {promised}");
    cluster.assert_members_agree().await;
    Ok(())
}

/// Returns the resources that the agent itself reports.
pub async fn resources_at(address: &str) -> Result<Resources> {
    let (address, response) = Http::default().get(address, "/state").await?;
    let body = caprock_client::http::body_of(&address, response).await?;
    let state: serde_json::Value = serde_json::from_slice(&body)?;
    let mut lists = vec![state["unreserved_resources_full"].clone()];
    let reserved = state["reserved_resources_full"].as_object();
    lists.extend(
        reserved
            .into_iter()
            .flat_map(|roles| roles.values().cloned()),
    );
    let mut all = Resources::new();
    for list in lists {
        for one in list.as_array().into_iter().flatten() {
            let proto: Resource =
                caprock_proto::decode(caprock_proto::MediaType::Json, one.to_string())?;
            all += &Resources::from_protos(&[proto])?;
        }
    }
    Ok(all)
}
