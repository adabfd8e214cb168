//! Finds what will and will not work when Caprock masters take over a Mesos cluster.

use std::collections::BTreeMap;

use caprock_proto::mesos::v1::master::response::get_agents;
use serde::Serialize;

use super::{Source, flags, import, openings};

/// The maximum number of names in one finding.
const NAMED: usize = 5;

/// The warning for a [`Source`] without the unreachable and gone agents.
pub const NO_REGISTRY: &str = "the Mesos master does not serve /registrar(1)/registry, so \
    unreachable and gone agents are not imported, and a gone agent can return";

/// How a finding affects the migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The finding must be resolved before the switch.
    Blocker,
    /// Something will behave differently, or needs an action.
    Warning,
    Ok,
}

/// One result of the check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub level: Level,
    pub subject: &'static str,
    pub message: String,
}

/// The result of the check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Assessment {
    /// The findings, most severe first.
    pub findings: Vec<Finding>,
    /// The flags of `caprock master` that are equivalent to those of the Mesos master.
    pub config: BTreeMap<String, String>,
    /// The commands that admit the agents and frameworks.
    pub openings: Vec<String>,
}

impl Assessment {
    /// Returns whether nothing blocks the switch.
    pub fn is_ready(&self) -> bool {
        self.findings.iter().all(|it| it.level != Level::Blocker)
    }

    /// Adds a finding.
    pub fn note(&mut self, level: Level, subject: &'static str, message: impl Into<String>) {
        let at = self.findings.partition_point(|it| it.level <= level);
        let finding = Finding {
            level,
            subject,
            message: message.into(),
        };
        self.findings.insert(at, finding);
    }

    pub(super) fn set(&mut self, flag: &str, value: &str) {
        self.config.insert(flag.replace('_', "-"), value.to_owned());
    }

    /// Adds a warning about some objects, if there are any.
    fn warn_of<'a>(
        &mut self,
        subject: &'static str,
        text: &str,
        names: impl Iterator<Item = &'a str>,
    ) {
        let names: Vec<&str> = names.collect();
        if !names.is_empty() {
            self.note(Level::Warning, subject, format!("{text}: {}", list(&names)));
        }
    }
}

fn list(names: &[&str]) -> String {
    let shown = names[..names.len().min(NAMED)].join(", ");
    match names.len().saturating_sub(NAMED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Assesses a cluster. `actions` are the names of the ACL lists that Caprock enforces.
pub fn check(source: &Source, actions: &[&str]) -> Assessment {
    let mut out = Assessment::default();
    let master = format!("Mesos {} at {}", source.master.version(), source.address());
    out.note(Level::Ok, "master", master);
    out.set("listen", &format!("0.0.0.0:{}", source.master.port));
    out.set("await_import", "true");
    for (name, value) in &source.flags {
        flags::translate(name, value, actions, &mut out);
    }
    if !source.flags.is_empty() && !source.flags.contains_key("zk") {
        let text = format!(
            "there is no ZooKeeper, so a Caprock master must take over the address {}; Mesos \
             agents are disconnected whenever that master is down",
            source.address()
        );
        out.note(Level::Warning, "master", text);
    }
    check_agents(source, &mut out);
    check_frameworks(source, &mut out);
    openings::derive(source, &mut out);
    let machines = source.down_machines.iter();
    out.warn_of(
        "maintenance",
        "machines that are down are imported as scheduled only; take them down again after the \
         switch",
        machines.map(|it| it.hostname.as_deref().unwrap_or(it.ip())),
    );
    out
}

fn check_agents(source: &Source, out: &mut Assessment) {
    let agents = &source.agents.agents;
    let mut groups: BTreeMap<(Level, String), Vec<&str>> = BTreeMap::new();
    for agent in agents {
        let key = match import::report(agent, Vec::new(), Vec::new()) {
            Ok(_) => (Level::Ok, format!("Mesos {} is supported", agent.version)),
            Err(error) => (Level::Blocker, error.to_string()),
        };
        groups
            .entry(key)
            .or_default()
            .push(&agent.agent_info.hostname);
    }
    for ((level, text), hosts) in groups {
        out.note(level, "agents", format!("{text}: {}", list(&hosts)));
    }
    let hosts = |has: fn(&get_agents::Agent) -> bool| {
        let found = agents.iter().filter(move |agent| has(agent));
        found.map(|agent| agent.agent_info.hostname.as_str())
    };
    out.warn_of(
        "resource providers",
        "their resources stay in use by running tasks, but are no longer offered",
        hosts(|agent| !agent.resource_providers.is_empty()),
    );
    out.warn_of(
        "agents",
        "oversubscribed resources are no longer offered",
        hosts(|agent| {
            agent
                .total_resources
                .iter()
                .any(|it| it.revocable.is_some())
        }),
    );
    out.warn_of(
        "agents",
        "draining agents are imported as deactivated; drain them again after the switch",
        hosts(|agent| agent.drain_info.is_some()),
    );
    out.warn_of(
        "agents",
        "these have not reregistered with the Mesos master, so they are imported without tasks",
        source
            .agents
            .recovered_agents
            .iter()
            .map(|it| &*it.hostname),
    );
    let Some(lost) = &source.lost else {
        return out.note(Level::Warning, "agents", NO_REGISTRY);
    };
    out.warn_of(
        "agents",
        "these are unreachable, and stay so until they return or you mark them gone",
        lost.unreachable.iter().map(|it| &*it.agent_id),
    );
}

fn check_frameworks(source: &Source, out: &mut Assessment) {
    let frameworks = &source.frameworks.frameworks;
    let (count, tasks) = (frameworks.len(), source.tasks.tasks.len());
    let text = format!("{count} frameworks and {tasks} tasks keep their IDs");
    out.note(Level::Ok, "frameworks", text);
    let infos = || frameworks.iter().map(|it| &it.framework_info);
    out.warn_of(
        "frameworks",
        "without a failover timeout, a Mesos master kills their tasks as soon as the scheduler \
         disconnects; stop the masters before you restart these schedulers",
        infos()
            .filter(|info| info.failover_timeout() <= 0.0)
            .map(|info| &*info.name),
    );
    out.warn_of(
        "frameworks",
        "without checkpointing, their tasks do not survive a restart of the agent; do not restart \
         agents to point them at new masters",
        infos()
            .filter(|info| !info.checkpoint())
            .map(|info| &*info.name),
    );
    let names = ["marathon", "chronos", "singularity", "aurora", "metronome"];
    out.warn_of(
        "frameworks",
        "these schedulers keep their own state in ZooKeeper, so it must keep running; do not \
         replace it with --zk-listen",
        infos()
            .map(|info| &*info.name)
            .filter(|name| names.iter().any(|it| name.to_lowercase().contains(it))),
    );
    let disconnected = frameworks.iter().filter(|it| !it.connected);
    out.warn_of(
        "frameworks",
        "their schedulers are disconnected; their tasks are kept until `caprock migrate finish`",
        disconnected.map(|it| &*it.framework_info.name),
    );
    let unreachable = source.tasks.unreachable_tasks.iter();
    out.warn_of(
        "tasks",
        "these stay unreachable, and are adopted if their agents return",
        unreachable.map(|task| &*task.task_id.value),
    );
}
