//! Explains how a role's resources are allocated, and what restricts it.

use caprock_allocator::{Allocation, Explanation, Tally};
use caprock_model::role::is_within;
use caprock_model::{FrameworkId, Quantities, Role};

use crate::advice::{amounts, line};
use crate::answer::{FrameworkInRole, RoleAnswer};
use crate::framework::quota_line;
use crate::obstacles;
use crate::restrictions::Known;
use crate::view::{ClusterView, FrameworkView};

pub(crate) fn explain(cluster: &ClusterView, role: &Role) -> Option<RoleAnswer> {
    let members = cluster.frameworks.iter();
    let members: Vec<_> = members
        .filter(|(_, known)| known.roles.contains_key(role))
        .collect();
    let known = cluster.roles.get(role);
    let is_covered = |other: &Role| is_within(other.as_str(), role.as_str());
    let within = cluster.frameworks.values();
    let within = within.filter(|it| it.roles.keys().any(is_covered)).count();
    let mut agents = cluster.agents.values();
    if within == 0
        && !cluster.roles.keys().any(is_covered)
        && !agents.any(|it| it.total.reservations().keys().any(is_covered))
    {
        return None;
    }
    let mut allocated = Quantities::new();
    for (_, demand) in cluster.roles.iter().filter(|(it, _)| is_covered(it)) {
        allocated += &demand.allocated;
    }
    let weight = known.map_or(1.0, |known| known.weight);
    let allocation = cluster.allocate();
    let mut frameworks: Vec<_> = members
        .iter()
        .map(|(id, framework)| in_role(cluster, &allocation, (id, framework), role))
        .collect();
    frameworks.sort_by(|a, b| a.share.total_cmp(&b.share));
    // The role's share is the same for all frameworks in the role.
    let explained = members
        .iter()
        .find_map(|(id, _)| watched(cluster, role, id));
    let quota = quota_line(cluster, role);
    let offered = Vec::from_iter((!members.is_empty()).then_some(role));
    Some(RoleAnswer {
        role: role.to_string(),
        summary: summary(&frameworks, within)
            + obstacles::quota_remark(cluster, &offered)
            + &waiting_jobs(cluster, role),
        weight,
        share: explained.as_ref().map_or_else(
            || allocated.dominant_share(&cluster.total) / weight,
            |explained| explained.role_share,
        ),
        allocated: amounts(&allocated),
        quota,
        frameworks,
    })
}

fn watched(cluster: &ClusterView, role: &Role, id: &FrameworkId) -> Option<Explanation> {
    let agents = cluster.supplies();
    let known = Known::new(cluster);
    let request = cluster.request(&agents);
    caprock_allocator::explain(&request, &cluster.surroundings(), &known, role, id)
}

fn in_role(
    cluster: &ClusterView,
    allocation: &Allocation,
    (id, framework): (&FrameworkId, &FrameworkView),
    role: &Role,
) -> FrameworkInRole {
    let allocated = framework
        .demands
        .get(role)
        .map(|demand| demand.allocated.clone());
    let allocated = allocated.unwrap_or_default();
    let mut would_get = Quantities::new();
    let mine = |grant: &&caprock_allocator::Grant| grant.role == *role && grant.framework == *id;
    for grant in allocation.grants.iter().filter(mine) {
        would_get += &grant.resources.quantities();
    }
    let tally = allocation.tallies.get(&(role.clone(), id.clone()));
    let reasons = tally.into_iter().flat_map(Tally::reasons);
    let refused = reasons.map(|(reason, agents)| line(reason, agents, &[]));
    let suppressed = framework.roles.get(role).copied().unwrap_or_default();
    let refused = if framework.connected && !suppressed {
        obstacles::complete(cluster, (role, id), refused.collect())
    } else {
        Vec::new()
    };
    FrameworkInRole {
        framework_id: id.to_string(),
        name: framework.name.clone(),
        connected: framework.connected,
        suppressed,
        share: allocated.dominant_share(&cluster.total),
        allocated: amounts(&allocated),
        would_get_agents: tally.map_or(0, |tally| tally.granted),
        would_get: amounts(&would_get),
        refused,
    }
}

/// `within` counts the frameworks of the role and of its subroles.
fn summary(frameworks: &[FrameworkInRole], within: usize) -> String {
    let wants = |framework: &&FrameworkInRole| framework.connected && !framework.suppressed;
    let wanting = frameworks.iter().filter(wants).count();
    let getting = frameworks.iter().filter(|f| f.would_get_agents > 0).count();
    match (frameworks.len(), wanting, getting) {
        (0, ..) if within > 0 => {
            "Frameworks use only subroles of this role, which have their own explanations."
                .to_owned()
        }
        (0, ..) => "No framework has this role.".to_owned(),
        (_, 0, _) => {
            "No framework wants offers for this role: all are disconnected or have suppressed it."
                .to_owned()
        }
        (_, wanting, 0) => {
            format!(
                "{wanting} of its frameworks want offers, but the next allocation cycle would \
                 make none."
            )
        }
        (_, wanting, getting) => format!(
            "{wanting} of its frameworks want offers; the next allocation cycle would make offers \
             to {getting} of them."
        ),
    }
}

/// Describes the waiting jobs of a role, which need no offers.
fn waiting_jobs(cluster: &ClusterView, role: &Role) -> String {
    if !cluster.job_roles.contains(role) {
        return String::new();
    }
    let text = " Jobs are waiting in this role; 'caprock job list' says why.".to_owned();
    let booked = cluster.booked.values();
    match booked
        .filter(|all| all.iter().any(|it| it.role == *role))
        .count()
    {
        0 => text,
        agents => format!("{text} Agents on which they have booked resources: {agents}."),
    }
}
