//! `GET /agent-problems`: the conditions of agents, and the volumes that frameworks cannot use.

use std::sync::Arc;

use caprock_leader::LeaderView;
use caprock_master_access::Caller;
use caprock_master_api::responses::agent_problems::{
    AgentProblems, Condition, UnusableVolume, Volume,
};
use caprock_master_state::published::Published;
use caprock_registry::Agent;

use crate::api::{Answer, Json, State};

pub(crate) async fn list(
    State(published): State<Arc<Published>>,
    caller: Caller,
) -> Answer<Json<Vec<AgentProblems>>> {
    let (registry, view) = (published.registry(), published.view());
    let is_visible = |it: &Volume| caller.sees_role(&it.role);
    let rows = registry.agents().filter_map(|agent| {
        let mut row = problems_of(agent, &view)?;
        row.unclaimed_volumes.retain(is_visible);
        row.unreachable_volumes.retain(is_visible);
        row.unusable_volumes.retain(|it| caller.sees_role(&it.role));
        let volumes = row.unclaimed_volumes.len()
            + row.unreachable_volumes.len()
            + row.unusable_volumes.len();
        (volumes > 0 || !row.conditions.is_empty()).then_some(row)
    });
    Ok(Json::of(&rows.collect::<Vec<_>>()))
}

/// Returns the conditions of an agent.
pub(crate) fn conditions_of(agent: &Agent, view: &LeaderView) -> Vec<Condition> {
    let conditions = view.conditions(&agent.id).iter();
    let conditions = conditions.map(|condition| Condition {
        kind: condition.kind.clone(),
        message: condition.message.clone(),
    });
    conditions.collect()
}

fn problems_of(agent: &Agent, view: &LeaderView) -> Option<AgentProblems> {
    let health = view.agent_health.get(&agent.id);
    let health = health.filter(|it| {
        it.conditions.len() + it.unclaimed_volumes.len() + it.volume_problems.len() > 0
    });
    if health.is_none() && agent.is_reachable() {
        return None;
    }
    let unclaimed = health.into_iter().flat_map(|it| &it.unclaimed_volumes);
    let unclaimed = unclaimed.map(|volume| Volume {
        role: volume.role.clone(),
        id: volume.id.clone(),
        size_mb: None,
    });
    let unusable = health.into_iter().flat_map(|it| &it.volume_problems);
    let unusable = unusable.map(|problem| UnusableVolume {
        role: problem.role.clone(),
        id: problem.id.clone(),
        is_destroyed: problem.is_destroyed,
        message: problem.message.clone(),
    });
    let unreachable = agent.total.iter().filter(|_| !agent.is_reachable());
    let unreachable = unreachable.filter_map(|resource| {
        Some(Volume {
            role: resource.reservation_role()?.to_string(),
            id: resource.persistence_id()?.to_owned(),
            size_mb: resource.scalar().map(caprock_model::Scalar::to_f64),
        })
    });
    Some(AgentProblems {
        agent_id: agent.id.to_string(),
        hostname: agent.info.hostname.clone(),
        conditions: conditions_of(agent, view),
        unclaimed_volumes: unclaimed.collect(),
        unreachable_volumes: unreachable.collect(),
        unusable_volumes: unusable.collect(),
    })
}
