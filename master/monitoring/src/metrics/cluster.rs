//! Gauges of the cluster, computed from the registry and the leader's view.

use caprock_master_access::reads::{Snapshot, live_tasks};
use caprock_model::Resources;
use caprock_model::resources::usage;
use caprock_process::metrics::Values;
use caprock_proto::mesos::v1::TaskState;

/// The resources that have allocator metrics.
const ALLOCATED: [&str; 3] = ["cpus", "mem", "disk"];

/// States of tasks that have a gauge.
const STATES: [(TaskState, &str); 4] = [
    (TaskState::TaskStaging, "master/tasks_staging"),
    (TaskState::TaskStarting, "master/tasks_starting"),
    (TaskState::TaskRunning, "master/tasks_running"),
    (TaskState::TaskKilling, "master/tasks_killing"),
];

/// Adds all cluster gauges, which are zero without a snapshot.
pub fn gauges(snapshot: Option<&Snapshot>, values: &mut Values) {
    agents(snapshot, values);
    frameworks(snapshot, values);
    tasks(snapshot, values);
    resources(snapshot, values);
}

fn agents(snapshot: Option<&Snapshot>, values: &mut Values) {
    let count = |wanted: fn(&Snapshot, &caprock_registry::Agent) -> bool| {
        let counted = |s: &Snapshot| s.registry.agents().filter(|agent| wanted(s, agent)).count();
        snapshot.map_or(0, counted) as f64
    };
    let active = count(|s, agent| s.is_active(agent));
    let inactive = count(|s, agent| agent.is_reachable() && !s.is_active(agent));
    let connected = count(|s, agent| s.is_attached(agent));
    let disconnected = count(|s, agent| agent.is_reachable() && !s.is_attached(agent));
    values.set("master/slaves_active", active);
    values.set("master/slaves_connected", connected);
    values.set("master/slaves_inactive", inactive);
    values.set("master/slaves_disconnected", disconnected);
    let draining = count(|_, agent| agent.drain.is_some_and(|drain| !drain.finished));
    values.set("caprock/agents_draining", draining);
    values.set(
        "caprock/agents_deactivated",
        count(|_, agent| agent.deactivated),
    );
    let unhealthy = count(|s, agent| !s.view.conditions(&agent.id).is_empty());
    values.set("caprock/agents_unhealthy", unhealthy);
    // A value above 0 means that marking agents unreachable is paused, and needs an operator's
    // attention.
    let missing = snapshot.and_then(|snapshot| snapshot.view.mass_loss);
    values.set("caprock/alarm_agents_missing", missing.unwrap_or(0) as f64);
    let unconfirmed = snapshot.map_or(0, |snapshot| snapshot.view.unconfirmed_agents);
    values.set("caprock/agents_unconfirmed", unconfirmed as f64);
    values.set(
        "master/slaves_unreachable",
        count(|_, agent| !agent.is_reachable()),
    );
}

fn frameworks(snapshot: Option<&Snapshot>, values: &mut Values) {
    let connected = snapshot.map_or(0, |s| s.view.connected_frameworks.size());
    let all = snapshot.map_or(0, |s| s.registry.frameworks().len());
    let away = all.saturating_sub(connected) as f64;
    values.set("master/frameworks_active", connected as f64);
    values.set("master/frameworks_connected", connected as f64);
    values.set("master/frameworks_inactive", away);
    values.set("master/frameworks_disconnected", away);
    let offers = snapshot.map_or(0, |s| s.view.offers.size());
    values.set("master/outstanding_offers", offers as f64);
}

fn tasks(snapshot: Option<&Snapshot>, values: &mut Values) {
    for (state, name) in STATES {
        let in_state = |s: &Snapshot| live_tasks(s).filter(|t| t.latest_state == state).count();
        values.set(name, snapshot.map_or(0, in_state) as f64);
    }
    let unreachable = snapshot.map_or(0, |s| {
        s.frameworks()
            .map(|it| it.unreachable_tasks.size())
            .sum::<usize>()
    });
    values.set("master/tasks_unreachable", unreachable as f64);
}

fn resources(snapshot: Option<&Snapshot>, values: &mut Values) {
    let mut total = Resources::default();
    let mut used = Resources::default();
    if let Some(snapshot) = snapshot {
        for agent in snapshot.reachable_agents() {
            total += snapshot.view.total_of(agent);
            used += &agent.used;
        }
    }
    for (name, value) in usage(&total, &used) {
        values.set(format!("master/{name}"), value);
    }
    let (total, used) = (total.non_revocable(), used.non_revocable());
    for name in ALLOCATED {
        let prefix = format!("allocator/mesos/resources/{name}");
        values.set(format!("{prefix}/total"), total.scalar(name).to_f64());
        let offered = snapshot.map_or(0.0, |s| offered(s, name));
        let busy = used.scalar(name).to_f64() + offered;
        values.set(format!("{prefix}/offered_or_allocated"), busy);
    }
}

fn offered(snapshot: &Snapshot, name: &str) -> f64 {
    snapshot
        .all_offered()
        .map(|(_, offered)| offered.scalar(name).to_f64())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_gauges_are_zero_on_a_follower() {
        let mut values = Values::default();
        gauges(None, &mut values);
        assert!(values.named.values().all(|value| *value == 0.0));
        for name in [
            "master/cpus_total",
            "master/mem_percent",
            "master/tasks_running",
        ] {
            assert!(values.named.contains_key(name), "{name}");
        }
    }
}
