//! `/state-summary`: agents and frameworks with counts of their tasks.

use std::collections::{BTreeMap, BTreeSet};

use caprock_master_access::reads::{
    Snapshot, completed_tasks, live_tasks, shown_state, unreachable_tasks,
};
use caprock_master_state::config::MasterConfig;
use caprock_master_state::member::MemberInfo;
use caprock_proto::mesos::v1::TaskState;

use super::{frameworks, slaves};
use crate::reads::json::{self, Object};

/// States that are counted; Mesos has no counters for the others.
const COUNTED: [TaskState; 10] = [
    TaskState::TaskStaging,
    TaskState::TaskStarting,
    TaskState::TaskRunning,
    TaskState::TaskKilling,
    TaskState::TaskFinished,
    TaskState::TaskKilled,
    TaskState::TaskFailed,
    TaskState::TaskLost,
    TaskState::TaskError,
    TaskState::TaskUnreachable,
];

#[derive(Default)]
struct Count<'a> {
    states: BTreeMap<TaskState, u64>,
    /// Ids of the frameworks of an agent, or of the agents of a framework.
    others: BTreeSet<&'a str>,
}

impl Count<'_> {
    fn write(&self, o: &mut Object<'_>, others: &str) {
        for state in COUNTED {
            let count = self.states.get(&state).copied().unwrap_or(0);
            o.field(state.as_str_name(), count);
        }
        o.field(others, &self.others);
    }
}

/// Writes the `/state-summary` document.
pub fn state_summary(
    config: &MasterConfig,
    member: &MemberInfo,
    snapshot: &Snapshot,
    out: &mut Vec<u8>,
) {
    let mut by_agent: BTreeMap<&str, Count<'_>> = BTreeMap::new();
    let mut by_framework: BTreeMap<&str, Count<'_>> = BTreeMap::new();
    let tasks = live_tasks(snapshot).chain(unreachable_tasks(snapshot));
    for task in tasks.chain(completed_tasks(snapshot)) {
        let (agent, framework) = (task.agent_id.as_str(), task.framework_id.as_str());
        for (count, other) in [
            (by_agent.entry(agent).or_default(), framework),
            (by_framework.entry(framework).or_default(), agent),
        ] {
            *count.states.entry(shown_state(task)).or_default() += 1;
            count.others.insert(other);
        }
    }
    let none = Count::default();
    json::append(out, |o| {
        o.field("hostname", &member.hostname);
        o.optional("cluster", config.cluster.as_ref());
        o.list("slaves", snapshot.reachable_agents(), |o, agent| {
            slaves::fields(o, snapshot, agent);
            let count = by_agent.get(agent.id.as_str()).unwrap_or(&none);
            count.write(o, "framework_ids");
        });
        o.list("frameworks", snapshot.frameworks(), |o, framework| {
            frameworks::fields(o, snapshot, framework);
            let count = by_framework.get(framework.id.as_str()).unwrap_or(&none);
            count.write(o, "slave_ids");
        });
    });
}
