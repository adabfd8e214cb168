//! Collects the facts from masters that have no `/status`, and judges them as a master would.

use anyhow::Context;
use caprock_client::{Admin, ClientError, Operator};
use caprock_health::{
    Backup, Capacity, Certificates, Check, Facts, Migration, Quorum, StateSize, Verdict, Work,
};
use caprock_jobs::view::Summary;
use caprock_proto::caprock::identity::ListCertificatesRequest;
use caprock_proto::mesos::v1::Resource;
use caprock_proto::mesos::v1::master::{Call, call};

use super::{unknown, without_answer};
use crate::cli::Target;
use crate::cmd::agents::{Problems, state_of};
use crate::cmd::lookup::{self, AgentState};
use crate::cmd::retry::with_retries;
use crate::teams::Listing;
use crate::{block_on, operator, output};

pub(super) fn verdict(target: &Target) -> anyhow::Result<Verdict> {
    let quorum = match block_on(quorum(target))? {
        Ok(quorum) => quorum,
        Err(error) => return Ok(without_answer(error)),
    };
    let mut facts = Facts {
        now_ms: output::now_ms(),
        quorum,
        ..Facts::default()
    };
    let mut failed = block_on(Box::pin(collect(&lookup::operator(target), &mut facts)))?;
    let request = ListCertificatesRequest {};
    match operator::ask(target, &request, |mut client, request| async move {
        client.list_certificates(request).await
    }) {
        Ok(all) => facts.certificates = Some(Certificates::of(&all.certificates, facts.now_ms)),
        Err(error) => failed.push(unknown("certificates", error)),
    }
    let mut verdict = caprock_health::evaluate(&facts);
    verdict.checks.extend(failed);
    Ok(verdict)
}

async fn quorum(target: &Target) -> Result<Quorum, ClientError> {
    let admin = Admin::new(target.masters.clone());
    let of_leader = with_retries(target, async || {
        let (address, status) = admin.leader_status().await?;
        let not_serving = ClientError::Unreachable {
            tried: address,
            last: "the leader has lost its quorum".to_owned(),
        };
        status.serving.then_some(status).ok_or(not_serving)
    });
    let own = of_leader.await?;
    let differing = own.members.iter().filter(|it| it.state_differs);
    let describe = |id| (id, format!("the state of member {id} differs"));
    Ok(Quorum {
        differing: differing.map(|it| describe(it.member_id)).collect(),
        own,
        ..Quorum::default()
    })
}

/// Adds the facts of the operator API. Returns the checks whose facts are unavailable.
async fn collect(operator: &Operator, facts: &mut Facts) -> Vec<Check> {
    let mut failed = Vec::new();
    if let Err(error) = agents(operator, facts).await {
        failed.push(unknown("agents", error));
    }
    if let Err(error) = jobs(operator, facts).await {
        failed.push(unknown("jobs", error));
    }
    if let Err(error) = from_metrics(operator, facts).await {
        failed.push(unknown("state", error));
    }
    failed
}

async fn agents(operator: &Operator, facts: &mut Facts) -> anyhow::Result<()> {
    let all = lookup::agents(operator).await?;
    facts.capacity = Some(capacity(&all));
    let problems = Problems::fetch(operator).await?;
    let listing = Listing::fetch(operator).await?;
    let agents = facts.agents.get_or_insert_default();
    agents.hides_volumes = listing.is_some_and(|it| !it.sees_all_roles);
    for agent in &all {
        let state = state_of(agent, &problems);
        *agents.states.entry(state).or_default() += 1;
    }
    for agent in problems.0.values() {
        let on_host = |text: &String| (agent.hostname.clone(), text.clone());
        let (condition, unusable) = (agent.conditions.first(), agent.unusable_volumes.iter());
        (agents.conditions).extend(condition.map(|it| on_host(&it.message)));
        (agents.unusable_volumes).extend(unusable.map(|it| on_host(&it.id)));
        agents.unclaimed_volumes += agent.unclaimed_volumes.len();
    }
    Ok(())
}

fn capacity(agents: &[AgentState]) -> Capacity {
    let mut capacity = Capacity::default();
    for (name, amount) in Capacity::NAMES.iter().zip(&mut capacity.0) {
        let sum = |resources: &[Resource], is_revocable| -> f64 {
            let named = resources.iter().filter(|it| it.name == *name);
            let named = named.filter(|it| it.revocable.is_some() == is_revocable);
            named.filter_map(|it| Some(it.scalar.as_ref()?.value)).sum()
        };
        for agent in agents {
            amount.total += sum(&agent.total_resources, false);
            amount.allocated += sum(&agent.allocated_resources, false);
            amount.borrowed += sum(&agent.allocated_resources, true);
        }
    }
    capacity
}

async fn jobs(operator: &Operator, facts: &mut Facts) -> anyhow::Result<()> {
    let listing = Listing::fetch(operator).await?;
    let jobs: Vec<Summary> = serde_json::from_slice(&operator.get_path("/jobs?all").await?)?;
    facts.work = Some(Work {
        jobs: Some(jobs.into()),
        is_filtered: listing.is_some_and(|it| !it.sees_all_tasks),
        ..Work::default()
    });
    Ok(())
}

async fn from_metrics(operator: &Operator, facts: &mut Facts) -> anyhow::Result<()> {
    let call = Call {
        r#type: Some(call::Type::GetMetrics.into()),
        get_metrics: Some(call::GetMetrics::default()),
        ..Call::default()
    };
    let metrics = operator.call(call).await?.get_metrics.unwrap_or_default();
    let find = |name: &str| {
        let metric = metrics.metrics.iter().find(|metric| metric.name == name);
        metric.map(|metric| metric.value() as usize)
    };
    let metric =
        |name: &str| find(name).with_context(|| format!("the leader has no metric {name}"));
    if let Some(agents) = &mut facts.agents {
        (agents.states).insert(
            caprock_health::AgentState::Unreachable,
            metric("master/slaves_unreachable")?,
        );
        agents.mass_loss = Some(metric("caprock/alarm_agents_missing")?).filter(|it| *it > 0);
    }
    // The first metric of each feature shows whether the leader's release has that feature.
    let leader = facts.quorum.own.member.as_ref();
    let backup = facts.backup.insert(Backup::default());
    backup.member = leader.map_or(0, |it| it.member_id);
    if let Some(interval) = find("caprock/snapshots/interval_secs") {
        backup.interval_ms = interval as i64 * 1000;
        backup.last_ms = metric("caprock/snapshots/last_success_secs")? as i64 * 1000;
    }
    if let Some(old_masters) = find("caprock/migration/old_masters") {
        facts.migration = Migration {
            awaits_import: metric("caprock/migration/awaits_import")? > 0,
            // The metrics do not have the addresses.
            old_masters: vec!["(address unknown)".to_owned(); old_masters.min(1)],
            old_master_leads: metric("caprock/migration/old_master_leads")? > 0,
        };
    }
    let mut state = StateSize::default();
    if let Some(quota) = find("caprock/state/quota_bytes") {
        // The verdict does not depend on the owners, which the caller may not be allowed to see.
        let rows = crate::cmd::clients::fetch(operator).await;
        let owners = rows.into_iter().flatten().filter_map(|row| row.owner);
        state = StateSize {
            used: metric("caprock/state/size_bytes")?,
            quota,
            owners: owners.map(|it| (it.name, it.state_bytes)).collect(),
        };
    }
    facts.state = Some(state);
    Ok(())
}
