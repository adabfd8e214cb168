//! Checks whether an agent may restart with a changed configuration (Mesos:
//! src/slave/compatibility.cpp).

use caprock_model::{Resource, ResourceError, Resources, attribute};
use caprock_proto::mesos::v1::{AgentInfo, Attribute, value};

use crate::config::ReconfigurationPolicy;

/// A change that the reconfiguration policy does not allow.
#[derive(Debug, thiserror::Error)]
#[error(
    "Incompatible agent info detected: {0}. --reconfiguration-policy=additive allows additions, \
     and =any all changes but those of the hostname and the port. --recover=cleanup kills all \
     tasks and allows any change at the next start. All keep reservations and volumes"
)]
pub(super) struct Incompatible(#[source] Difference);

#[derive(Debug, thiserror::Error)]
enum Difference {
    #[error("the {0} changed")]
    Changed(&'static str),
    #[error("the hostname changed from '{0}' to '{1}'")]
    Hostname(String, String),
    #[error("the port changed from {0} to {1}")]
    Port(i32, i32),
    #[error("the resources changed from '{0}' to '{1}'")]
    Resources(Resources, Resources),
    #[error("the resources '{1}' do not contain '{0}'")]
    ResourcesRemoved(Resources, Resources),
    #[error("the attribute '{0}' changed")]
    Attribute(String),
    #[error(transparent)]
    InvalidResources(#[from] ResourceError),
}

/// Removes the resources that differ from a detected one only in their amount. Invalid ones remain
/// for [`check`] to report.
pub(super) fn without_detected(mut info: AgentInfo, detected: &Resources) -> AgentInfo {
    let is_detected = |found: Resource| {
        let mut units = detected.iter();
        units.any(|unit| unit.with_amount(found.amount().clone()) == found)
    };
    info.resources
        .retain(|it| !Resource::from_proto(it).is_ok_and(is_detected));
    info
}

/// Compares the checkpointed info with the current configuration.
pub(super) fn check(
    policy: ReconfigurationPolicy,
    before: &AgentInfo,
    after: &AgentInfo,
) -> Result<(), Incompatible> {
    let compare = match policy {
        ReconfigurationPolicy::Equal => equal,
        ReconfigurationPolicy::Additive => additive,
        ReconfigurationPolicy::Any => same_place,
    };
    // Checkpoints up to 0.8.0 have the list of a configuration file as one attribute.
    let separated = AgentInfo {
        attributes: before
            .attributes
            .iter()
            .flat_map(attribute::separated)
            .collect(),
        ..before.clone()
    };
    compare(&separated, after)
        .or_else(|_| compare(before, after))
        .map_err(Incompatible)
}

fn equal(before: &AgentInfo, after: &AgentInfo) -> Result<(), Difference> {
    same_place(before, after)?;
    if before.domain != after.domain {
        return Err(Difference::Changed("domain"));
    }
    let (old, new) = resources_of(before, after)?;
    if old != new {
        return Err(Difference::Resources(old, new));
    }
    let missing = |from: &[Attribute], to: &[Attribute]| from.iter().any(|a| !to.contains(a));
    if missing(&before.attributes, &after.attributes)
        || missing(&after.attributes, &before.attributes)
    {
        return Err(Difference::Changed("attributes"));
    }
    Ok(())
}

fn additive(before: &AgentInfo, after: &AgentInfo) -> Result<(), Difference> {
    same_place(before, after)?;
    if before.domain.is_some() && before.domain != after.domain {
        return Err(Difference::Changed("domain"));
    }
    let (old, new) = resources_of(before, after)?;
    if !new.contains(&old) {
        return Err(Difference::ResourcesRemoved(old, new));
    }
    for attribute in &before.attributes {
        let kept = after
            .attributes
            .iter()
            .any(|candidate| covers(candidate, attribute));
        if !kept {
            return Err(Difference::Attribute(attribute.name.clone()));
        }
    }
    Ok(())
}

fn same_place(before: &AgentInfo, after: &AgentInfo) -> Result<(), Difference> {
    if before.hostname != after.hostname {
        let (old, new) = (&before.hostname, &after.hostname);
        return Err(Difference::Hostname(old.clone(), new.clone()));
    }
    if before.port() != after.port() {
        return Err(Difference::Port(before.port(), after.port()));
    }
    Ok(())
}

fn resources_of(
    before: &AgentInfo,
    after: &AgentInfo,
) -> Result<(Resources, Resources), Difference> {
    let old = Resources::from_protos(&before.resources)?;
    let new = Resources::from_protos(&after.resources)?;
    Ok((old, new))
}

/// Returns whether `new` is compatible with `old`: text and scalar values must be equal, while
/// ranges and sets may grow.
fn covers(new: &Attribute, old: &Attribute) -> bool {
    if new.name != old.name || new.r#type != old.r#type {
        return false;
    }
    match old.r#type() {
        value::Type::Scalar | value::Type::Text => new == old,
        value::Type::Ranges => {
            let ranges = |attribute: &Attribute| {
                attribute
                    .ranges
                    .as_ref()
                    .map(caprock_model::Ranges::from)
                    .unwrap_or_default()
            };
            ranges(new).contains(&ranges(old))
        }
        value::Type::Set => {
            let items = |attribute: &Attribute| {
                attribute
                    .set
                    .as_ref()
                    .map(|set| set.item.clone())
                    .unwrap_or_default()
            };
            let larger = items(new);
            items(old).iter().all(|item| larger.contains(item))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(resources: &str, port: i32) -> AgentInfo {
        AgentInfo {
            hostname: "h".to_string(),
            port: Some(port),
            resources: Resources::parse(resources, "*").unwrap().to_protos(),
            attributes: vec![Attribute {
                name: "rack".to_string(),
                r#type: value::Type::Text as i32,
                text: Some(value::Text {
                    value: "a".to_string(),
                }),
                ..Attribute::default()
            }],
            ..AgentInfo::default()
        }
    }

    #[test]
    fn equal_policy_rejects_any_change() {
        let policy = ReconfigurationPolicy::Equal;
        let before = info("cpus:4;mem:1024", 1);
        assert!(check(policy, &before, &info("mem:1024;cpus:4", 1)).is_ok());
        assert!(check(policy, &before, &info("cpus:8;mem:1024", 1)).is_err());
        let mut fewer = before.clone();
        fewer.attributes.clear();
        assert!(check(policy, &before, &fewer).is_err());
        assert!(check(policy, &fewer, &before).is_err());
    }

    #[test]
    fn additive_policy_allows_additions() {
        let policy = ReconfigurationPolicy::Additive;
        let before = info("cpus:4;mem:1024", 1);
        assert!(check(policy, &before, &info("cpus:8;mem:1024", 1)).is_ok());
        assert!(check(policy, &before, &info("cpus:2;mem:1024", 1)).is_err());
        assert!(check(policy, &before, &info("cpus:4;mem:1024", 2)).is_err());
        let mut fewer = before.clone();
        fewer.attributes.clear();
        assert!(check(policy, &before, &fewer).is_err());
        assert!(check(policy, &fewer, &before).is_ok());
    }
}
