//! `caprock agent status|drain|deactivate|reactivate|gone`.

mod drain;

use std::process::ExitCode;

use anyhow::bail;
use caprock_client::{ClientError, Operator};
use caprock_proto::mesos::v1::Task;
use caprock_proto::mesos::v1::master::{Call, call};
use serde::Serialize;

use super::agents::{Attributes, StateName, software, summary, unreachable_among};
use super::interaction::{confirm_effects, report};
use super::lookup::{self, AgentState, Intent, Named, NoMatch, State};
use super::reservation::reserved_by_role;
use crate::block_on;
use crate::cli::operate::{AgentCommand, OneAgent};
use crate::output::{self, Fact, Format, Row};

pub fn run(command: &AgentCommand) -> anyhow::Result<ExitCode> {
    match command {
        AgentCommand::Status(flags) => block_on(status(flags))?,
        AgentCommand::Drain(flags) => match block_on(Box::pin(drain::run(flags)))? {
            Err(error) if flags.wait => Err(super::outage::classify(error)),
            result => result,
        },
        AgentCommand::Deactivate(flags) => block_on(set_active(flags, false))?,
        AgentCommand::Reactivate(flags) => block_on(set_active(flags, true))?,
        AgentCommand::Gone {
            agent,
            confirmation,
        } => block_on(gone(agent, confirmation.yes))?,
    }
}

/// Returns the agent that the flags identify, and a client for its cluster.
pub async fn find(flags: &OneAgent) -> anyhow::Result<(Operator, AgentState)> {
    let operator = lookup::operator(&flags.query.target);
    let agents = lookup::agents(&operator).await?;
    let agent = reachable(Intent::Change, &operator, &flags.agent, &agents)
        .await?
        .clone();
    Ok((operator, agent))
}

/// Finds a reachable agent, and tells an unreachable one from one that does not exist.
pub async fn reachable<'a>(
    intent: Intent,
    operator: &Operator,
    word: &str,
    agents: &'a [AgentState],
) -> anyhow::Result<&'a AgentState> {
    let found = lookup::find(intent, "agent", word, agents);
    if matches!(
        found,
        Err(NoMatch::Unknown { .. } | NoMatch::Similar { .. })
    ) && let Ok(all) = unreachable(operator).await
        && let Ok(agent) = lookup::find(intent, "agent", word, &all)
    {
        let name = agent.name();
        bail!(
            "agent {name} is unreachable: wait until it returns, or remove it with 'caprock agent \
             gone {}'",
            agent.id()
        );
    }
    Ok(found?)
}

async fn unreachable(operator: &Operator) -> anyhow::Result<Vec<AgentState>> {
    Ok(unreachable_among(&software(operator).await?))
}

async fn set_active(flags: &OneAgent, is_active: bool) -> anyhow::Result<ExitCode> {
    let (operator, agent) = find(flags).await?;
    let agent_id = agent.id().into();
    let mut call = Call::default();
    let result = if is_active {
        call.set_type(call::Type::ReactivateAgent);
        call.reactivate_agent = Some(call::ReactivateAgent { agent_id });
        "reactivated"
    } else {
        call.set_type(call::Type::DeactivateAgent);
        call.deactivate_agent = Some(call::DeactivateAgent { agent_id });
        "deactivated"
    };
    operator.call(call).await?;
    report(flags.query.output, agent.id(), agent.name(), result)
}

async fn gone(flags: &OneAgent, yes: bool) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&flags.query.target);
    let mut agents = lookup::agents(&operator).await?;
    // A machine that was set up again has an unreachable agent and a healthy one with one name. The
    // name is then ambiguous, which protects the healthy one.
    agents.extend(unreachable(&operator).await?);
    let (id, name) = match lookup::find(Intent::Change, "agent", &flags.agent, &agents) {
        Ok(agent) => (agent.id(), agent.name()),
        // An agent that is already gone is not listed, but the leader still knows its ID.
        Err(NoMatch::Unknown { .. }) => (flags.agent.as_str(), flags.agent.as_str()),
        Err(ambiguous) => return Err(ambiguous.into()),
    };
    let action =
        format!("remove agent {name} permanently, and replace its tasks even if they still run");
    confirm_effects(yes, &action, &operator, &[("remove", id)]).await?;
    let call = Call {
        r#type: Some(call::Type::MarkAgentGone.into()),
        mark_agent_gone: Some(call::MarkAgentGone {
            agent_id: id.into(),
        }),
        ..Call::default()
    };
    match operator.call(call).await {
        Err(ClientError::Status { status: 404, .. }) => {
            bail!("there is no agent '{name}': see 'caprock agent list'")
        }
        answer => answer?,
    };
    report(flags.query.output, id, name, "gone")
}

fn tasks_on<'a>(cluster: &'a State, agent: &'a AgentState) -> impl Iterator<Item = &'a Task> {
    let tasks = cluster.live_tasks();
    tasks.filter(move |task| task.agent_id.value == agent.id())
}

#[derive(Serialize)]
struct TaskRow<'a> {
    id: &'a str,
    framework: &'a str,
    state: &'static str,
    resources: String,
}

impl Row for TaskRow<'_> {
    const TITLES: &'static [&'static str] = &["TASK", "FRAMEWORK", "STATE", "RESOURCES"];

    fn cells(&self) -> Vec<String> {
        let cells = [self.id, self.framework, self.state, &self.resources];
        cells.map(str::to_owned).to_vec()
    }
}

async fn status(flags: &OneAgent) -> anyhow::Result<ExitCode> {
    let operator = lookup::operator(&flags.query.target);
    let cluster = State::fetch(&operator).await?;
    let agent = reachable(Intent::Read, &operator, &flags.agent, &cluster.agents).await?;
    let software = software(&operator).await?.remove(agent.id());
    let kind = software.as_ref().map_or("caprock", |it| &it.kind);
    let version = software.as_ref().and_then(|it| it.version.as_deref());
    let limits_memory = software.as_ref().and_then(|it| it.limits_memory);
    let missing = software
        .as_ref()
        .and_then(|it| it.missing_protections.as_deref());
    let problems = super::agents::Problems::fetch(&operator).await?;
    let conditions = problems.conditions(agent.id());
    let drain = match agent.drain_info {
        Some(_) => drain::progress(&operator, agent).await,
        None => None,
    };
    let tasks: Vec<TaskRow<'_>> = tasks_on(&cluster, agent)
        .map(|task| TaskRow {
            id: task.id(),
            framework: cluster.framework_name(&task.framework_id.value),
            state: task.state().as_str_name(),
            resources: summary(&task.resources),
        })
        .collect();
    let (reserved, attributes) = (reserved_by_role(agent), Attributes::of(agent));
    let state = StateName::of(agent, &problems, software.as_ref());
    let facts = [
        ("id", agent.id()),
        ("hostname", agent.name()),
        ("address", lookup::address_of(agent).unwrap_or("-")),
        ("state", &state.shown),
        ("kind", kind),
        ("version", version.unwrap_or("-")),
        ("total", &summary(&agent.total_resources)),
        ("allocated", &summary(&agent.allocated_resources)),
    ];
    if flags.query.output == Format::Json {
        let mut document = serde_json::json!({"reserved": reserved, "tasks": tasks});
        document["attributes"] = serde_json::json!(attributes);
        document["conditions"] = serde_json::json!(conditions);
        for (name, value) in facts {
            document[name] = value.into();
        }
        // As in `caprock agent list`, `version` is that of the Mesos API.
        document["version"] = agent.version.as_str().into();
        document["state"] = serde_json::json!(state);
        document["software_version"] = version.into();
        document["limits_memory"] = limits_memory.into();
        document["missing_protections"] = serde_json::json!(missing);
        document["drain"] = serde_json::json!(drain);
        output::print_one(&document)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut facts = Vec::from(facts.map(|(name, value)| Fact::new(name, value)));
    let attributes = Some(attributes.text()).filter(|it| !it.is_empty());
    facts.push(Fact::new(
        "attributes",
        attributes.as_deref().unwrap_or("-"),
    ));
    facts.extend(limits_memory.map(|is_enforced| match is_enforced {
        true => Fact::new("memory limits", "enforced"),
        false => Fact::new("memory limits", "not enforced for tasks without an image"),
    }));
    facts.extend(missing.map(|missing| match missing {
        [] => Fact::new("confinement", "available"),
        names => Fact::new("confinement", &format!("without {}", names.join(", "))),
    }));
    facts.extend(drain.iter().flat_map(drain::facts));
    facts.extend(conditions.iter().map(|it| Fact::new(&it.kind, &it.message)));
    for (role, resources) in &reserved {
        facts.push(Fact::new(&format!("reserved for {role}"), resources));
    }
    output::print(Format::Table, &facts, "facts")?;
    output::write_out(b"\n")?;
    output::print(Format::Table, &tasks, "tasks")?;
    Ok(ExitCode::SUCCESS)
}
