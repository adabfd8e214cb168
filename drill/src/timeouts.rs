//! Reads the timeouts that the loss of a master's machine can trigger.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use caprock_client::{ClientError, Operator};
use caprock_findings::drill::Life;
use caprock_findings::drill::outlook::Timeout;
use caprock_findings::drill::schedule::Fault;
use caprock_jobs::view::Detail;
use caprock_model::{parse_duration, team};
use caprock_proto::mesos::v1::master::call;
use serde::Deserialize;

use crate::agents::runs_on;
use crate::audit::listings;
use crate::context::{get, host_of};
use crate::quorum::Quorum;

/// The flags of a master. A caller without `view_flags` has to assume their defaults.
#[derive(Default, Deserialize)]
struct Flags {
    flags: BTreeMap<String, serde_json::Value>,
}

impl Flags {
    async fn read(operator: &Operator) -> Result<Self> {
        match Box::pin(operator.get_path("/flags")).await {
            Err(ClientError::Status { status: 403, .. }) => Ok(Self::default()),
            result => Ok(serde_json::from_slice(&result?)?),
        }
    }

    fn text<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        let value = self.flags.get(name).and_then(|it| it.as_str());
        value.unwrap_or(default)
    }

    fn ms(&self, name: &str, default: &str) -> Result<u64> {
        Ok(parse_duration(self.text(name, default))?.0.unsigned_abs())
    }

    /// Returns when an agent that stops with this fault is marked unreachable. Only a leader that
    /// has had a session with the agent pings it.
    fn unreachable_ms(&self, fault: Fault) -> Result<u64> {
        if fault.hits_the_leader() {
            return self.ms("agent_reregister_timeout", "10mins");
        }
        let pings: u64 = self.text("max_agent_ping_timeouts", "5").parse()?;
        Ok(pings * self.ms("agent_ping_timeout", "15secs")?)
    }
}

/// Returns the timeouts of the spares, of the agents on the masters' machines, and of their jobs.
pub async fn read(operator: &Operator, quorum: &Quorum, fault: Fault) -> Result<Vec<Timeout>> {
    let flags = Flags::read(operator).await?;
    let mut timeouts = Vec::new();
    for (id, address) in &quorum.spares {
        timeouts.push(Timeout {
            after_ms: flags.ms("spare_delay", "3mins")?,
            effect: "--spare-delay gives the master's vote to a spare:",
            subject: format!("member {id} ({address})"),
        });
    }
    let agents = agents_beside_masters(operator, quorum).await?;
    for hostname in agents.values() {
        timeouts.push(Timeout {
            after_ms: flags.unreachable_ms(fault)?,
            effect: "an agent that the fault stops becomes unreachable:",
            subject: hostname.clone(),
        });
    }
    let tasks = Box::pin(listings::tasks(operator)).await?.tasks.into_iter();
    let exposed = tasks.filter(|it| it.life == Life::Live && agents.contains_key(&it.agent));
    for id in BTreeSet::from_iter(exposed.filter_map(|it| Some(it.job?.id))) {
        let Detail { summary, spec, .. } = get(operator, &format!("/jobs/{id}")).await?;
        // No timeout replaces these tasks.
        if (summary.is_service() && spec.is_stateful()) || spec.waits_for_agents() {
            continue;
        }
        let kind = if summary.is_service() {
            "service"
        } else {
            "job"
        };
        let name = team::qualify(&summary.name, summary.team.as_deref());
        timeouts.push(Timeout {
            after_ms: spec.agent_timeout().0.unsigned_abs(),
            effect: "lost_after replaces the tasks on an agent that the fault stops:",
            subject: format!("{kind} {name}"),
        });
    }
    Ok(timeouts)
}

/// Returns the host names of the agents that share a machine with a voter, by their IDs.
async fn agents_beside_masters(
    operator: &Operator,
    quorum: &Quorum,
) -> Result<BTreeMap<String, String>> {
    let mut hosts = Vec::new();
    for address in quorum.voters.values() {
        let resolved = tokio::net::lookup_host(address).await;
        let resolved = resolved.with_context(|| format!("cannot resolve {address}"))?;
        hosts.extend(resolved.map(|it| it.ip().to_string()));
        hosts.push(host_of(address).to_owned());
    }
    let listed = Box::pin(operator.get(call::Type::GetAgents)).await?;
    let agents = listed.get_agents.unwrap_or_default().agents.into_iter();
    let beside = agents.filter(|agent| hosts.iter().any(|host| runs_on(agent, host)));
    Ok(beside
        .filter_map(|it| Some((it.agent_info.id?.value, it.agent_info.hostname)))
        .collect())
}
