//! `/console/agents`: the list, with `?map` the tasks on each agent, and with `?id` one agent.

use std::collections::{BTreeMap, BTreeSet};

use caprock_auth::acl::Action;
use caprock_master_access::reads::Snapshot;
use caprock_model::{AgentId, Millis, attribute};
use caprock_registry::Agent;
use serde_json::{Value, json};

use super::listing::{self, Key, Row};
use super::{Amounts, Built, Reader, not_found, tasks};

/// The map draws this many tasks of an agent, the largest first, and the rest as one block.
const MAPPED_TASKS_MAX: usize = 40;

pub(super) fn show(reader: &Reader) -> Built {
    let snapshot = &reader.snapshot();
    let is_mapped = reader.flag("map")?;
    let row = |agent| AgentRow {
        reader,
        snapshot,
        agent,
        is_mapped,
    };
    let Some(id) = reader.parameter("id") else {
        let rows = snapshot.registry.agents().map(|agent| row(agent));
        return listing::page(rows, &reader.parameters);
    };
    let agent = snapshot.registry.agent(&AgentId::from(id));
    let agent = agent.ok_or_else(|| not_found("agent", id))?;
    let mut detail = row(agent).to_json();
    let reserved = agent.total.reservations().into_iter();
    let reserved = reserved
        .filter(|(role, _)| reader.sees_role(role.as_str()))
        .map(|(role, resources)| (role.to_string(), Amounts::of(&resources)));
    detail["reserved"] = json!(reserved.collect::<BTreeMap<_, _>>());
    let versions = &reader.console.agent_versions;
    detail["software"] = json!(match agent.is_mesos() {
        true => Some(format!("Mesos {}", agent.version)),
        false => versions.at(&agent.address).map(|it| it.to_string()),
    });
    detail["limits_memory"] = versions.limits_memory(&agent.address).into();
    detail["ports"] = agent.total.ports().to_string().into();
    detail["conditions"] = json!(crate::cluster::agent_problems::conditions_of(
        agent,
        &snapshot.view
    ));
    detail["unreachable_ms"] = json!(agent.unreachable_since());
    detail["drain_started_ms"] = json!(agent.drain.map(|drain| drain.started_at));
    let window = snapshot.registry.maintenance().window_of(agent);
    let window = window.filter(|_| reader.allows_all(Action::GetMaintenanceSchedules));
    detail["maintenance_ms"] = json!(window.map(|window| Millis::from(&window.start)));
    Ok(detail)
}

struct AgentRow<'a> {
    reader: &'a Reader,
    snapshot: &'a Snapshot,
    agent: &'a Agent,
    is_mapped: bool,
}

impl AgentRow<'_> {
    fn attributes(&self) -> Vec<String> {
        let attributes = self.agent.info.attributes.iter();
        attributes.map(attribute::format).collect()
    }

    fn mapped_tasks(&self) -> Value {
        let tasks = tasks::live_on(self.snapshot, self.agent);
        let tasks = tasks.filter(|row| tasks::is_listed(self.reader, row.framework, row.task));
        let mut tasks = Vec::from_iter(tasks);
        let holders = (self.snapshot.registry).holders(tasks.iter().map(|row| row.task));
        let holders = BTreeSet::from_iter(holders.map(|task| (&task.framework_id, &task.id)));
        tasks.retain(|row| holders.contains(&(&row.task.framework_id, &row.task.id)));
        tasks.sort_by_key(|row| {
            let resources = &row.task.resources;
            std::cmp::Reverse((resources.gpus(), resources.cpus()))
        });
        let shown = tasks.iter().take(MAPPED_TASKS_MAX);
        shown.map(Row::to_json).collect()
    }
}

impl Row for AgentRow<'_> {
    const COLUMNS: &'static [&'static str] = &[
        "hostname",
        "state",
        "tasks",
        "cpus",
        "mem",
        "disk",
        "gpus",
        "registered",
    ];

    fn state(&self) -> &str {
        self.snapshot.agent_state(self.agent)
    }

    fn text(&self) -> String {
        let Agent {
            id,
            info,
            address,
            version,
            ..
        } = self.agent;
        let attributes = self.attributes().join(" ");
        format!("{} {id} {address} {version} {attributes}", info.hostname)
    }

    fn key(&self, column: &str) -> Key<'_> {
        let agent = self.agent;
        match column {
            "hostname" => Key::text(&agent.info.hostname),
            "state" => Key::text(self.state()),
            "tasks" => Key::Number(agent.tasks.size() as f64),
            "registered" => Key::Number(agent.registered_at.0 as f64),
            name => Key::Number(
                agent
                    .used
                    .non_revocable()
                    .scalar(name)
                    .share_of(agent.total.scalar(name)),
            ),
        }
    }

    fn to_json(&self) -> Value {
        let agent = self.agent;
        json!({
            "id": agent.id.as_str(),
            "hostname": agent.info.hostname,
            "address": agent.address,
            "version": agent.version,
            "state": self.state(),
            "deactivated": agent.deactivated,
            "attributes": self.attributes(),
            "total": Amounts::of(&agent.total),
            "allocated": Amounts::of(&agent.used.non_revocable()),
            "task_count": agent.tasks.size(),
            "registered_ms": agent.registered_at,
            "tasks": self.is_mapped.then(|| self.mapped_tasks()),
        })
    }
}
