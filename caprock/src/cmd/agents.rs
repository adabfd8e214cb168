//! `caprock agent list`: lists the agents.

use std::collections::BTreeMap;
use std::process::ExitCode;

use caprock_client::Operator;
use caprock_health::AgentState;
use caprock_master_api::responses::agent_problems::{AgentProblems, Condition, UnusableVolume};
use caprock_model::attribute;
use caprock_proto::mesos::v1::master::response;
use caprock_proto::mesos::v1::{DrainState, Resource, value};
use serde::{Deserialize, Serialize};

use super::lookup::{self, Named};
use crate::block_on;
use crate::cli::QueryFlags;
use crate::output::{self, Row, ago, now_ms, number};

/// One agent in the output.
#[derive(Debug, Serialize)]
struct AgentRow {
    id: String,
    hostname: String,
    address: String,
    state: StateName,
    /// Why the agent cannot start tasks.
    conditions: Vec<Condition>,
    version: String,
    /// The kind of agent, `caprock` or `mesos`.
    kind: String,
    /// The version of that software. `version` is that of the Mesos API.
    software_version: Option<String>,
    total: String,
    allocated: String,
    registered_ns: Option<i64>,
    attributes: Attributes,
}

/// The attributes of an agent. Of several with one name, constraints use the first.
#[derive(Debug, Serialize)]
pub struct Attributes(BTreeMap<String, String>);

impl Attributes {
    pub fn of(agent: &response::get_agents::Agent) -> Self {
        let all = agent.agent_info.attributes.iter().rev();
        let pairs = all.map(|it| (it.name.clone(), attribute::format_value(it)));
        Self(pairs.collect())
    }

    /// Formats them like `rack:r1, zone:a`.
    pub fn text(&self) -> String {
        let pairs = self.0.iter().map(|(name, value)| format!("{name}:{value}"));
        Vec::from_iter(pairs).join(", ")
    }
}

impl Row for AgentRow {
    const TITLES: &'static [&'static str] = &[
        "AGENT",
        "HOSTNAME",
        "ADDRESS",
        "STATE",
        "KIND",
        "VERSION",
        "ALLOCATED",
        "TOTAL",
        "AGE",
        "ATTRIBUTES",
    ];
    const OPTIONAL_COLUMNS: usize = 1;

    fn cells(&self) -> Vec<String> {
        let age = self
            .registered_ns
            .map_or_else(|| "-".to_owned(), |ns| ago(ns, now_ms()));
        let kinds: Vec<&str> = self.conditions.iter().map(|it| it.kind.as_str()).collect();
        let state = match kinds.is_empty() {
            true => self.state.shown.clone(),
            false => format!("{} ({})", self.state.shown, kinds.join(", ")),
        };
        vec![
            self.id.clone(),
            self.hostname.clone(),
            self.address.clone(),
            state,
            self.kind.clone(),
            self.software_version.as_deref().unwrap_or("-").to_owned(),
            self.allocated.clone(),
            self.total.clone(),
            age,
            self.attributes.text(),
        ]
    }
}

pub fn run(flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let operator = Operator::new(flags.target.masters.clone(), flags.target.timeout);
    let (agents, problems, software) = block_on(async {
        let agents = lookup::agents(&operator).await?;
        let problems = Problems::fetch(&operator).await?;
        anyhow::Ok((agents, problems, software(&operator).await?))
    })??;
    let mut unreachable = unreachable_among(&software);
    // An agent may have become unreachable between the requests.
    unreachable.retain(|it| agents.iter().all(|listed| listed.id() != it.id()));
    let rows = agents
        .iter()
        .chain(&unreachable)
        .map(|agent| row(agent, &problems, &software));
    let rows: Vec<AgentRow> = rows.collect();
    output::print(flags.output, &rows, "agents")?;
    Ok(ExitCode::SUCCESS)
}

/// The agents that have conditions or unusable volumes, by ID.
#[derive(Debug, Default)]
pub struct Problems(pub BTreeMap<String, AgentProblems>);

impl Problems {
    pub async fn fetch(operator: &Operator) -> anyhow::Result<Self> {
        let body = operator.get_path("/agent-problems").await?;
        let rows: Vec<AgentProblems> = serde_json::from_slice(&body)?;
        let by_id = rows.into_iter().map(|row| (row.agent_id.clone(), row));
        Ok(Self(by_id.collect()))
    }

    /// Returns the unusable volumes, each with its agent.
    pub fn unusable_volumes(&self) -> impl Iterator<Item = (&AgentProblems, &UnusableVolume)> {
        let agents = self.0.values();
        agents.flat_map(|agent| agent.unusable_volumes.iter().map(move |it| (agent, it)))
    }

    pub fn conditions(&self, agent: &str) -> &[Condition] {
        self.0.get(agent).map_or(&[], |it| &it.conditions)
    }
}

/// An entry of `/agent-versions`.
#[derive(Deserialize)]
pub struct Software {
    pub kind: String,
    pub version: Option<String>,
    pub hostname: String,
    pub address: Option<String>,
    pub state: Option<String>,
    pub reachable: Option<bool>,
    /// Whether tasks without an image are killed when they exceed their memory.
    pub limits_memory: Option<bool>,
    /// The parts of the confinement of teams that the agent cannot provide.
    pub missing_protections: Option<Vec<String>>,
}

/// Returns what each agent runs, by ID. Unreachable agents are included.
pub async fn software(operator: &Operator) -> anyhow::Result<BTreeMap<String, Software>> {
    let body = operator.get_path("/agent-versions").await?;
    Ok(serde_json::from_slice(&body)?)
}

/// Returns the unreachable agents, which the Mesos API omits, with only their IDs and host names.
pub fn unreachable_among(all: &BTreeMap<String, Software>) -> Vec<response::get_agents::Agent> {
    let agents = all.iter().filter(|(_, it)| it.reachable == Some(false));
    let agents = agents.map(|(id, it)| {
        let mut agent = response::get_agents::Agent::default();
        agent.agent_info.id = Some(id.as_str().into());
        agent.agent_info.hostname.clone_from(&it.hostname);
        agent
    });
    agents.collect()
}

fn row(
    agent: &response::get_agents::Agent,
    problems: &Problems,
    software: &BTreeMap<String, Software>,
) -> AgentRow {
    let software = software.get(agent.id());
    let info = &agent.agent_info;
    let address = lookup::address_of(agent).or_else(|| software?.address.as_deref());
    AgentRow {
        id: info
            .id
            .as_ref()
            .map(|id| id.value.clone())
            .unwrap_or_default(),
        hostname: info.hostname.clone(),
        address: address.unwrap_or("-").to_owned(),
        state: StateName::of(agent, problems, software),
        conditions: problems.conditions(agent.id()).to_vec(),
        version: agent.version.clone(),
        kind: software.map_or("caprock", |it| &it.kind).to_owned(),
        software_version: software.and_then(|it| it.version.clone()),
        total: summary(&agent.total_resources),
        allocated: summary(&agent.allocated_resources),
        registered_ns: agent.registered_time.as_ref().map(|t| t.nanoseconds),
        attributes: Attributes::of(agent),
    }
}

/// The state of an agent in one word.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct StateName {
    /// The leader's word, which `caprock status` and the console also use.
    #[serde(skip)]
    pub shown: String,
    /// The released value. A disconnected agent is `inactive`, unless it has another state too.
    json: &'static str,
}

impl StateName {
    pub fn of(
        agent: &response::get_agents::Agent,
        problems: &Problems,
        software: Option<&Software>,
    ) -> Self {
        let derived = match software.and_then(|it| it.reachable) {
            Some(false) => AgentState::Unreachable,
            _ => state_of(agent, problems),
        };
        let shown = software
            .and_then(|it| it.state.as_deref())
            .unwrap_or(derived.name());
        let json = match derived {
            AgentState::Disconnected => "inactive",
            AgentState::Active if shown == AgentState::Disconnected.name() => "inactive",
            other => other.name(),
        };
        Self {
            shown: shown.to_owned(),
            json,
        }
    }
}

/// Derives the state of an agent from what the Mesos API shows.
fn state_of(agent: &response::get_agents::Agent, problems: &Problems) -> AgentState {
    match &agent.drain_info {
        Some(drain) if drain.state() == DrainState::Drained => AgentState::Drained,
        Some(_) => AgentState::Draining,
        None if agent.deactivated() => AgentState::Deactivated,
        None if !problems.conditions(agent.id()).is_empty() => AgentState::Unhealthy,
        None if agent.active => AgentState::Active,
        None => AgentState::Disconnected,
    }
}

/// Sums the scalar resources across roles, and formats them like `cpus 4, mem 1024`.
pub fn summary(resources: &[Resource]) -> String {
    let mut sums: Vec<(String, f64)> = Vec::new();
    for resource in resources
        .iter()
        .filter(|r| r.r#type() == value::Type::Scalar)
    {
        let amount = resource.scalar.as_ref().map_or(0.0, |s| s.value);
        let name = match resource.revocable {
            Some(_) => format!("revocable {}", resource.name),
            None => resource.name.clone(),
        };
        match sums.iter_mut().find(|(other, _)| *other == name) {
            Some((_, sum)) => *sum += amount,
            None => sums.push((name, amount)),
        }
    }
    let parts: Vec<String> = sums
        .iter()
        .map(|(name, sum)| format!("{name} {}", number(*sum)))
        .collect();
    if parts.is_empty() {
        "-".to_owned()
    } else {
        parts.join(", ")
    }
}
