//! `caprock agent status|drain|deactivate|reactivate|gone`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::bail;
use caprock_client::{ClientError, Operator};
use caprock_proto::google::protobuf;
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::{DrainState, Task};
use serde::Serialize;

use super::agents::{software, state, summary};
use super::interaction::{confirm_effects, report};
use super::lookup::{self, AgentState, Intent, Named, NoMatch, State};
use super::reservation::reserved_by_role;
use crate::block_on;
use crate::cli::operate::{AgentCommand, DrainFlags, OneAgent};
use crate::output::{self, Fact, Format, Row};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The exit status when `--deadline` passes, the same as that of timeout(1).
const TIMED_OUT: u8 = 124;

pub fn run(command: &AgentCommand) -> anyhow::Result<ExitCode> {
    match command {
        AgentCommand::Status(flags) => block_on(status(flags))?,
        AgentCommand::Drain(flags) => block_on(Box::pin(drain(flags)))?,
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
async fn reachable<'a>(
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

/// Returns the unreachable agents, with only their IDs and host names.
async fn unreachable(operator: &Operator) -> anyhow::Result<Vec<AgentState>> {
    let all = software(operator).await?.into_iter();
    let agents = all.filter(|(_, it)| it.reachable == Some(false));
    let agents = agents.map(|(id, it)| {
        let mut agent = AgentState::default();
        agent.agent_info.id = Some(id.as_str().into());
        agent.agent_info.hostname = it.hostname;
        agent
    });
    Ok(agents.collect())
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
        // Older masters do not list unreachable agents but still know their IDs, so treat the
        // argument as an ID.
        Err(NoMatch::Unknown { .. }) => (flags.agent.as_str(), flags.agent.as_str()),
        Err(ambiguous) => return Err(ambiguous.into()),
    };
    let action = format!("remove agent {name} and its tasks permanently");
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

async fn drain(flags: &DrainFlags) -> anyhow::Result<ExitCode> {
    let query = &flags.agent.query;
    let operator = lookup::operator(&query.target);
    let cluster = State::fetch(&operator).await?;
    let agent = reachable(
        Intent::Change,
        &operator,
        &flags.agent.agent,
        &cluster.agents,
    )
    .await?;
    let (name, count) = (agent.name(), tasks_on(&cluster, agent).count());
    let action = format!("drain {name} and stop its {count} task(s)");
    let (kind, action) = match flags.mark_gone {
        true => ("drain_and_remove", action + ", then remove it permanently"),
        false => ("drain", action),
    };
    let yes = flags.confirmation.yes;
    confirm_effects(yes, &action, &operator, &[(kind, agent.id())]).await?;
    let max_grace_period = flags.max_grace_period.map(|period| protobuf::Duration {
        seconds: i64::try_from(period.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(period.subsec_nanos()).unwrap_or_default(),
    });
    let call = Call {
        r#type: Some(call::Type::DrainAgent.into()),
        drain_agent: Some(call::DrainAgent {
            agent_id: agent.id().into(),
            max_grace_period,
            mark_gone: Some(flags.mark_gone),
        }),
        ..Call::default()
    };
    operator.call(call).await?;
    let result = match flags.wait {
        true => wait_until_drained(&operator, agent, flags).await?,
        false => Some("draining"),
    };
    let shown = result.unwrap_or("draining");
    let success = report(query.output, agent.id(), name, shown)?;
    Ok(result.map_or(ExitCode::from(TIMED_OUT), |_| success))
}

/// Waits for the drain, and returns the agent's final state, or `None` if the deadline passes.
async fn wait_until_drained(
    operator: &Operator,
    agent: &AgentState,
    flags: &DrainFlags,
) -> anyhow::Result<Option<&'static str>> {
    let started = Instant::now();
    let name = output::visible(agent.name());
    let mut reported = None;
    loop {
        let cluster = State::fetch(operator).await?;
        let remaining = tasks_on(&cluster, agent).count();
        let now = cluster.agents.iter().find(|now| now.id() == agent.id());
        match now.map(|now| now.drain_info.as_ref()) {
            None if flags.mark_gone && remaining == 0 => return Ok(Some("gone")),
            None => bail!("agent {name} became unreachable or was removed during the drain"),
            Some(None) => bail!("the drain of agent {name} was cancelled"),
            Some(Some(drain)) if drain.state() == DrainState::Drained && !flags.mark_gone => {
                return Ok(Some("drained"));
            }
            Some(Some(_)) => {}
        }
        if reported.replace(remaining) != Some(remaining) {
            eprintln!("draining {name}: {remaining} task(s) remaining");
        }
        let deadline = flags.deadline;
        if deadline.is_some_and(|limit| started.elapsed() >= limit) {
            return Ok(None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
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
    let tasks: Vec<TaskRow<'_>> = tasks_on(&cluster, agent)
        .map(|task| TaskRow {
            id: task.id(),
            framework: cluster.framework_name(&task.framework_id.value),
            state: task.state().as_str_name(),
            resources: summary(&task.resources),
        })
        .collect();
    let reserved = reserved_by_role(agent);
    let facts = [
        ("id", agent.id()),
        ("hostname", agent.name()),
        ("address", lookup::address_of(agent).unwrap_or("-")),
        ("state", state(agent, &problems)),
        ("kind", kind),
        ("version", version.unwrap_or("-")),
        ("total", &summary(&agent.total_resources)),
        ("allocated", &summary(&agent.allocated_resources)),
    ];
    if flags.query.output == Format::Json {
        let mut document = serde_json::json!({"reserved": reserved, "tasks": tasks});
        document["conditions"] = serde_json::json!(conditions);
        for (name, value) in facts {
            document[name] = value.into();
        }
        // As in `caprock agent list`, `version` is that of the Mesos API.
        document["version"] = agent.version.as_str().into();
        document["software_version"] = version.into();
        document["limits_memory"] = limits_memory.into();
        document["missing_protections"] = serde_json::json!(missing);
        output::print_one(&document)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut facts = Vec::from(facts.map(|(name, value)| Fact::new(name, value)));
    facts.extend(limits_memory.map(|is_enforced| match is_enforced {
        true => Fact::new("memory limits", "enforced"),
        false => Fact::new("memory limits", "not enforced for tasks without an image"),
    }));
    facts.extend(missing.map(|missing| match missing {
        [] => Fact::new("confinement", "available"),
        names => Fact::new("confinement", &format!("without {}", names.join(", "))),
    }));
    facts.extend(conditions.iter().map(|it| Fact::new(&it.kind, &it.message)));
    for (role, resources) in &reserved {
        facts.push(Fact::new(&format!("reserved for {role}"), resources));
    }
    output::print(Format::Table, &facts, "facts")?;
    output::write_out(b"\n")?;
    output::print(Format::Table, &tasks, "tasks")?;
    Ok(ExitCode::SUCCESS)
}
