//! The maintenance schedule and the frameworks' answers to inverse offers.

use std::collections::BTreeMap;

use caprock_master_state::published::Published;
use caprock_proto::mesos::v1::maintenance::cluster_status::DrainingMachine;
use caprock_proto::mesos::v1::maintenance::{ClusterStatus, Schedule};
use caprock_registry::Machine;

/// Returns the schedule as submitted, or an empty one if the reader may not see it.
pub fn maintenance_schedule(published: &Published, shown: bool) -> Schedule {
    match shown {
        true => Schedule::clone(&published.registry().maintenance().schedule),
        false => Schedule::default(),
    }
}

/// Returns the machines that are draining, with the answers to inverse offers, and those that are
/// down.
pub fn maintenance_status(published: &Published, shown: bool) -> ClusterStatus {
    let mut status = ClusterStatus::default();
    if !shown {
        return status;
    }
    let (registry, view) = (published.registry_to_keep(), published.view());
    let maintenance = registry.maintenance();
    let mut answers: BTreeMap<Machine, Vec<_>> = BTreeMap::new();
    for ((agent, _), answer) in &view.inverse_answers {
        let Some(agent) = registry.agent(agent) else {
            continue;
        };
        for machine in Machine::matching(&agent.info.hostname, &agent.address) {
            answers.entry(machine).or_default().push((**answer).clone());
        }
    }
    for (id, _) in maintenance.machines() {
        if maintenance.is_down(id) {
            status.down_machines.push(id.clone());
            continue;
        }
        status.draining_machines.push(DrainingMachine {
            id: id.clone(),
            statuses: answers.remove(&Machine::from(id)).unwrap_or_default(),
        });
    }
    status
}
