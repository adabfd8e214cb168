//! Agents as GET_AGENTS shows them.

use caprock_master_access::reads::Snapshot;
use caprock_proto::mesos::v1::master::response::get_agents;
use caprock_registry::Agent;

use super::fields::Fields;

/// Writes all reachable agents. Those that have not reregistered since the election are also listed
/// as recovered. Unlike Mesos, Caprock has their full state in the log.
pub(super) fn write(out: &mut Fields<'_, '_>, snapshot: &Snapshot) {
    let (all, awaited) = (snapshot.reachable_agents(), snapshot.awaited_agents());
    out.list(("agents", 1), all.map(|it| agent(snapshot, it)));
    out.list(
        ("recovered_agents", 2),
        awaited.map(|it| snapshot.shown_agent_info(it)),
    );
}

/// Converts one agent to its GET_AGENTS form.
pub fn agent(snapshot: &Snapshot, agent: &Agent) -> get_agents::Agent {
    get_agents::Agent {
        agent_info: snapshot.shown_agent_info(agent),
        active: snapshot.is_active(agent),
        deactivated: Some(agent.deactivated),
        version: agent.version.to_string(),
        pid: Some(pid(agent)),
        registered_time: Some(agent.registered_at.to_proto()),
        reregistered_time: snapshot.reregistered_at(agent).map(|at| at.to_proto()),
        total_resources: snapshot.shown_resources(&snapshot.view.total_of(agent)),
        allocated_resources: snapshot.shown_resources(&agent.used),
        offered_resources: snapshot.shown_resources(&snapshot.offered_on(&agent.id)),
        capabilities: agent.capabilities.to_protos(),
        resource_providers: Vec::new(),
        drain_info: agent.drain.map(|drain| drain.to_info()),
        estimated_drain_start_time: agent.drain.map(|drain| drain.started_at.to_proto()),
    }
}

/// Returns an agent's libprocess name, from which tools take its address.
pub fn pid(agent: &Agent) -> String {
    format!("slave(1)@{}", agent.address)
}
