//! Hypothetical changes to a cluster view, in the syntax of `--set KEY=VALUE`.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_allocator::{AgentCondition, AgentSupply, Placement, Quota, Sorter};
use caprock_model::units::parse_amount;
use caprock_model::{AgentId, FrameworkId, Invalid, Name, Quantities, Resources, Role, Scalar};
use caprock_proto::mesos::v1::AgentInfo;

use crate::view::{AgentView, ClusterView};

/// The help text for `--set`.
pub const HELP: &str = "\
quota.ROLE.NAME=N       guarantee and limit of one resource (none: no quota on it)
guarantee.ROLE.NAME=N   the guarantee alone
limit.ROLE.NAME=N       the limit alone (none: no limit)
weight.ROLE=W           the weight of a role
suppressed.FRAMEWORK=true|false
deactivated.AGENT=true|false
agents=N*RESOURCES      N more agents, such as agents=10*cpus:16;mem:65536
placement=random|spread|bin-pack|weighted(ALPHA,RESOURCES)
role-sorter=drf|random
framework-sorter=drf|random
min-allocatable=RESOURCES";

/// One hypothetical change to a cluster view.
#[derive(Debug, Clone, PartialEq)]
pub enum Edit {
    Guarantee(Role, Name, Option<Scalar>),
    Limit(Role, Name, Option<Scalar>),
    Weight(Role, f64),
    Suppressed(String, bool),
    Deactivated(String, bool),
    Agents(u32, Resources),
    Placement(Placement),
    RoleSorter(Sorter),
    FrameworkSorter(Sorter),
    MinAllocatable(Vec<Quantities>),
}

/// The maximum number of agents that one edit may add.
const AGENTS_MAX: u32 = 100_000;

impl Edit {
    /// Parses `KEY=VALUE`. A quota setting produces two edits, a guarantee and a limit.
    ///
    /// # Errors
    /// Returns a description of the syntax error.
    pub fn parse(text: &str) -> Result<Vec<Self>, Invalid> {
        let shape = || format!("'{text}' is not KEY=VALUE");
        let (key, value) = text.split_once('=').ok_or_else(shape)?;
        let (key, value) = (key.trim(), value.trim());
        let (kind, rest) = key.split_once('.').unwrap_or((key, ""));
        let edit = match kind {
            "quota" | "guarantee" | "limit" => return quota(kind, rest, value),
            "weight" => Edit::Weight(role(rest)?, weight(value)?),
            "suppressed" => Edit::Suppressed(named(key, rest)?, truth(value)?),
            "deactivated" => Edit::Deactivated(named(key, rest)?, truth(value)?),
            "agents" => agents(value)?,
            "placement" => Edit::Placement(value.parse()?),
            "role-sorter" => Edit::RoleSorter(value.parse()?),
            "framework-sorter" => Edit::FrameworkSorter(value.parse()?),
            "min-allocatable" => Edit::MinAllocatable(minimum(value)?),
            _ => {
                return Err(Invalid(format!(
                    "'{kind}' cannot be set; the available settings are:\n{HELP}"
                )));
            }
        };
        Ok(vec![edit])
    }

    /// Applies the change.
    ///
    /// # Errors
    /// Fails if there is no framework or agent with that name.
    pub fn apply(&self, cluster: &mut ClusterView) -> Result<(), Invalid> {
        match self {
            Edit::Guarantee(role, name, amount) => {
                let quota = quota_of(cluster, role);
                let old = quota.guarantees.of(name);
                quota.guarantees.take(name, old);
                quota
                    .guarantees
                    .put(name.clone(), amount.unwrap_or_default());
            }
            Edit::Limit(role, name, amount) => {
                let limits = &mut quota_of(cluster, role).limits;
                match amount {
                    Some(amount) => limits.insert(name.clone(), *amount),
                    None => limits.remove(name),
                };
            }
            Edit::Weight(role, weight) => {
                cluster.roles.entry(role.clone()).or_default().weight = *weight;
            }
            Edit::Suppressed(name, suppressed) => {
                let found = cluster.framework_named(name);
                let id = found.ok_or_else(|| format!("there is no framework '{name}'"))?;
                suppress(cluster, &id, *suppressed);
            }
            Edit::Deactivated(name, deactivated) => {
                let found = cluster.agent_named(name);
                let id = found.ok_or_else(|| format!("there is no agent '{name}'"))?;
                deactivate(cluster, &id, *deactivated);
            }
            Edit::Agents(count, resources) => add_agents(cluster, *count, resources),
            Edit::Placement(placement) => cluster.options.placement = placement.clone(),
            Edit::RoleSorter(sorter) => cluster.options.role_sorter = *sorter,
            Edit::FrameworkSorter(sorter) => cluster.options.framework_sorter = *sorter,
            Edit::MinAllocatable(minimum) => cluster.options.min_allocatable.clone_from(minimum),
        }
        Ok(())
    }
}

fn quota(kind: &str, rest: &str, value: &str) -> Result<Vec<Edit>, Invalid> {
    // A role name may contain dots, so the resource name is the last component.
    let cut = rest.rsplit_once('.');
    let (of, name) = cut.ok_or_else(|| format!("'{kind}.{rest}' is not {kind}.ROLE.NAME"))?;
    let of = role(of)?;
    if of.top_level() != of.as_str() || of.is_any() {
        return Err(Invalid(format!(
            "quota can only be set on a top-level role, which '{of}' is not"
        )));
    }
    let name = Name::from(name);
    let amount = match value {
        "none" => None,
        amount => Some(scalar(&name, amount)?),
    };
    let guarantee = Edit::Guarantee(of.clone(), name.clone(), amount);
    let limit = Edit::Limit(of, name, amount);
    Ok(match kind {
        "guarantee" => vec![guarantee],
        "limit" => vec![limit],
        _ => vec![guarantee, limit],
    })
}

fn role(text: &str) -> Result<Role, Invalid> {
    caprock_model::role::validate(text)?;
    Ok(Role::from(text))
}

fn named(key: &str, name: &str) -> Result<String, Invalid> {
    if name.is_empty() {
        return Err(Invalid(format!("'{key}' needs a name: {key}.NAME")));
    }
    Ok(name.to_owned())
}

fn truth(text: &str) -> Result<bool, Invalid> {
    text.parse()
        .map_err(|_| Invalid(format!("'{text}' is neither true nor false")))
}

fn non_negative(text: &str, number: Option<f64>) -> Result<f64, Invalid> {
    let number = number.filter(|number| number.is_finite() && *number >= 0.0);
    number.ok_or_else(|| {
        Invalid(format!(
            "'{text}' is not a number greater than or equal to 0"
        ))
    })
}

fn scalar(name: &Name, text: &str) -> Result<Scalar, Invalid> {
    non_negative(text, parse_amount(name.as_str(), text)).map(Scalar::from_f64)
}

fn weight(text: &str) -> Result<f64, Invalid> {
    let weight = non_negative(text, text.parse().ok())?;
    if weight == 0.0 {
        return Err("a weight must be greater than 0".into());
    }
    Ok(weight)
}

fn agents(text: &str) -> Result<Edit, Invalid> {
    let shape = || format!("'{text}' is not N*RESOURCES, such as 10*cpus:16;mem:65536");
    let (count, resources) = text.split_once('*').ok_or_else(shape)?;
    let count: u32 = count.trim().parse().map_err(|_| shape())?;
    if count > AGENTS_MAX {
        return Err(Invalid(format!(
            "too many agents: {count} exceeds the maximum of {AGENTS_MAX}"
        )));
    }
    let resources = Resources::parse(resources, "*")?;
    if resources.is_empty() {
        return Err(shape().into());
    }
    Ok(Edit::Agents(count, resources))
}

/// Parses alternatives separated by `|`, as in `--min-allocatable-resources`.
fn minimum(text: &str) -> Result<Vec<Quantities>, Invalid> {
    let alternatives = text.split('|').filter(|part| !part.trim().is_empty());
    let parsed: Result<_, _> = alternatives.map(Quantities::parse).collect();
    Ok(parsed?)
}

fn quota_of<'a>(cluster: &'a mut ClusterView, role: &Role) -> &'a mut Quota {
    let role = cluster.roles.entry(role.clone()).or_default();
    role.quota.get_or_insert_default()
}

fn suppress(cluster: &mut ClusterView, id: &FrameworkId, suppressed: bool) {
    let Some(framework) = cluster.frameworks.get_mut(id) else {
        return;
    };
    for (role, flag) in &mut framework.roles {
        *flag = suppressed;
        let demands = &mut cluster.roles.entry(role.clone()).or_default().frameworks;
        if suppressed {
            demands.remove(id);
        } else if framework.connected {
            let demand = framework.demands.get(role).cloned().unwrap_or_default();
            demands.insert(id.clone(), demand);
        }
    }
}

fn deactivate(cluster: &mut ClusterView, id: &AgentId, deactivated: bool) {
    if let Some(agent) = cluster.agents.get_mut(id) {
        agent.condition = match deactivated {
            true => AgentCondition::Deactivated,
            false => AgentCondition::Active,
        };
    }
}

fn add_agents(cluster: &mut ClusterView, count: u32, resources: &Resources) {
    let quantities = resources.quantities();
    for number in 1..=count {
        let id = AgentId::from(format!("new-{number:05}"));
        let mut supply = AgentSupply::new(id.clone(), resources.clone());
        supply.has_configured_gpus = !resources.gpus().is_zero();
        let info = AgentInfo {
            hostname: id.to_string(),
            ..AgentInfo::default()
        };
        let agent = AgentView {
            info: Arc::new(info),
            total: resources.clone(),
            supply,
            job_volumes: Resources::new(),
            condition: AgentCondition::Active,
            problems: Vec::new(),
            volumes: BTreeMap::new(),
        };
        cluster.total += &quantities;
        cluster.agents.insert(id, agent);
    }
}
