//! `caprock reservation create` and `caprock reservation delete`: dynamic reservations.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use caprock_model::Resources;
use caprock_proto::mesos::v1::master::{Call, call};
use caprock_proto::mesos::v1::resource::{ReservationInfo, reservation_info};
use caprock_proto::mesos::v1::{Label, Labels, Resource};

use super::agents::summary;
use super::interaction::{confirm, report};
use super::lookup::{AgentState, Named};
use super::manage_agent::find;
use super::resource_names;
use crate::cli::operate::{ReserveFlags, UnreserveFlags};
use crate::teams::Selection;
use crate::{block_on, operator};

/// Returns the role that a resource is reserved for.
pub fn role_of(resource: &Resource) -> Option<&str> {
    resource.reservations.last()?.role.as_deref()
}

/// Returns the reserved resources of an agent, summarized for each role.
pub fn reserved_by_role(agent: &AgentState) -> BTreeMap<&str, String> {
    let mut by_role: BTreeMap<&str, Vec<Resource>> = BTreeMap::new();
    for resource in &agent.total_resources {
        if let Some(role) = role_of(resource) {
            by_role.entry(role).or_default().push(resource.clone());
        }
    }
    let by_role = by_role.into_iter();
    by_role.map(|(role, all)| (role, summary(&all))).collect()
}

/// Returns the resources of an agent in the form that calls take.
pub fn resources_of(agent: &AgentState) -> anyhow::Result<Vec<Resource>> {
    Ok(Resources::from_protos(&agent.total_resources)?.to_protos())
}

fn parse(text: &str) -> anyhow::Result<Resources> {
    let resources = Resources::parse(text, "*")?;
    ensure!(!resources.is_empty(), "--resources names no resources");
    let has_no_roles = resources.reserved().is_empty();
    ensure!(
        has_no_roles,
        "name the role with --role, not in --resources"
    );
    Ok(resources)
}

/// Fails if the agent has none of a resource, which the master would report as a mere shortage.
fn check_names(resources: &Resources, agent: &AgentState) -> anyhow::Result<()> {
    for resource in resources.to_protos() {
        let name = &resource.name;
        if !agent.total_resources.iter().any(|it| it.name == *name) {
            let advice = match resource_names::meant_by(name) {
                Some(meant) => format!("did you mean '{meant}'?"),
                None => format!("it has {}", summary(&agent.total_resources)),
            };
            bail!("{} has no resource '{name}': {advice}", agent.name());
        }
    }
    Ok(())
}

/// Returns whether a resource's reservation has all of these labels.
pub fn has_labels(resource: &Resource, labels: &[Label]) -> bool {
    let own = resource
        .reservations
        .last()
        .and_then(|it| it.labels.as_ref());
    let own = own.map_or(&[][..], |own| &own.labels);
    labels.iter().all(|label| own.contains(label))
}

/// Returns the resources in a text as they are once they have been reserved.
pub fn reserved(text: &str, role: &str, labels: &[Label]) -> anyhow::Result<Vec<Resource>> {
    let mut resources = parse(text)?.to_protos();
    for resource in &mut resources {
        resource.reservations = vec![ReservationInfo {
            r#type: Some(reservation_info::Type::Dynamic.into()),
            role: Some(role.to_owned()),
            principal: operator::principal().map(str::to_owned),
            labels: (!labels.is_empty()).then(|| Labels {
                labels: labels.to_vec(),
            }),
        }];
    }
    Ok(resources)
}

pub fn reserve_call(agent: &AgentState, resources: Vec<Resource>) -> Call {
    Call {
        r#type: Some(call::Type::ReserveResources.into()),
        reserve_resources: Some(call::ReserveResources {
            agent_id: agent.id().into(),
            source: Vec::new(),
            resources,
        }),
        ..Call::default()
    }
}

pub fn reserve(flags: &ReserveFlags) -> anyhow::Result<ExitCode> {
    let wanted = parse(&flags.resources)?;
    block_on(async {
        let (operator, agent) = find(&flags.agent).await?;
        let role = Selection::fetch(&operator)
            .await?
            .required_role(flags.role.as_deref())?;
        let resources = reserved(&flags.resources, &role, &flags.labels.labels)?;
        check_names(&wanted, &agent)?;
        operator.call(reserve_call(&agent, resources)).await?;
        report(
            flags.agent.query.output,
            agent.id(),
            agent.name(),
            "reserved",
        )
    })?
}

pub fn unreserve(flags: &UnreserveFlags) -> anyhow::Result<ExitCode> {
    let ReserveFlags {
        agent: named,
        role,
        resources: text,
        labels,
    } = &flags.reservation;
    let wanted = parse(text)?;
    block_on(async {
        let (operator, agent) = find(named).await?;
        let role = Selection::fetch(&operator)
            .await?
            .required_role(role.as_deref())?;
        check_names(&wanted, &agent)?;
        let mut total = resources_of(&agent)?;
        total.retain(|resource| has_labels(resource, &labels.labels));
        let resources = reserved_parts(&total, &role, wanted)?;
        let action = format!("release {text} of role {role} on {}", agent.name());
        confirm(flags.confirmation.yes, &action)?;
        let call = Call {
            r#type: Some(call::Type::UnreserveResources.into()),
            unreserve_resources: Some(call::UnreserveResources {
                agent_id: agent.id().into(),
                resources,
            }),
            ..Call::default()
        };
        operator.call(call).await?;
        report(named.query.output, agent.id(), agent.name(), "unreserved")
    })?
}

/// Takes `wanted` out of a role's dynamic reservations. A call must repeat the principal and the
/// labels of each reservation, and a role may have several.
fn reserved_parts(
    total: &[Resource],
    role: &str,
    mut wanted: Resources,
) -> anyhow::Result<Vec<Resource>> {
    let is_dynamic = |last: &ReservationInfo| last.r#type() == reservation_info::Type::Dynamic;
    let candidates = total.iter().filter(|resource| {
        let is_dynamic = resource.reservations.last().is_some_and(is_dynamic);
        is_dynamic && role_of(resource) == Some(role) && resource.disk.is_none()
    });
    let mut parts = Vec::new();
    for candidate in candidates {
        let bare = Resources::from_protos(&[Resource {
            reservations: Vec::new(),
            ..candidate.clone()
        }])?;
        let mut taken = wanted.clone();
        wanted -= &bare;
        taken -= &wanted;
        parts.extend(taken.to_protos().into_iter().map(|part| Resource {
            reservations: candidate.reservations.clone(),
            ..part
        }));
    }
    if !wanted.is_empty() {
        bail!(
            "{wanted} is not dynamically reserved for role {role} on this agent, or is part of a \
             volume: see `caprock agent status` and `caprock volume list`"
        );
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreserve_spans_the_reservations_of_several_principals() {
        let reserved = |text: &str, role: &str, principal: &str| Resource {
            reservations: vec![ReservationInfo {
                r#type: Some(reservation_info::Type::Dynamic.into()),
                role: Some(role.to_owned()),
                principal: Some(principal.to_owned()),
                ..ReservationInfo::default()
            }],
            ..parse(text).unwrap().to_protos().remove(0)
        };
        let total = [
            reserved("cpus:4", "web", "ann"),
            reserved("cpus:1", "db", "ann"),
            reserved("cpus:2", "db", "bob"),
        ];
        let parts = reserved_parts(&total, "db", parse("cpus:1.5").unwrap()).unwrap();
        let expected = [total[1].clone(), reserved("cpus:0.5", "db", "bob")];
        assert_eq!(parts, expected);
        assert!(reserved_parts(&total, "db", parse("cpus:3.5").unwrap()).is_err());
    }
}
