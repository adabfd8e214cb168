//! Adds the obstacles that an allocation cycle does not report, because it only judges whether any
//! of an agent's free resources can be offered.

use std::collections::BTreeSet;

use caprock_allocator::Reason;
use caprock_model::{AgentId, FrameworkId, Name, Role, Scalar};

use crate::advice::{EXAMPLES, line};
use crate::answer::ReasonLine;
use crate::framework::remaining_quota;
use crate::view::ClusterView;

/// Completes the allocator's reasons for a framework that wants offers in a role.
pub(crate) fn complete(
    cluster: &ClusterView,
    (role, id): (&Role, &FrameworkId),
    mut lines: Vec<ReasonLine>,
) -> Vec<ReasonLine> {
    let is = |line: &ReasonLine, reason: Reason| line.reason == reason.as_str();
    let withheld = withheld_by_quota(cluster, role);
    if !withheld.is_empty() {
        // A role at its limit of CPUs is still offered memory. Its frameworks decline that, so the
        // filter is only a consequence, and REVIVE would not help.
        lines.retain(|it| !is(it, Reason::Filtered) && !is(it, Reason::QuotaLimit));
        lines.push(line_about(Reason::QuotaLimit, &withheld));
    }
    let own = cluster.offers.iter().filter(|it| it.framework == *id);
    let own = Vec::from_iter(BTreeSet::from_iter(own.map(|it| &it.agent)));
    if !own.is_empty() && !lines.iter().any(|it| is(it, Reason::AlreadyOffered)) {
        lines.push(line_about(Reason::AlreadyOffered, &own));
    }
    lines.extend(offered_to_others(cluster, id));
    lines.sort_by_key(|line| std::cmp::Reverse(line.agents));
    lines
}

fn line_about(reason: Reason, agents: &[&AgentId]) -> ReasonLine {
    let count = u32::try_from(agents.len()).unwrap_or(u32::MAX);
    line(reason, count, agents)
}

/// Returns the agents with free resources of which the role may have no more.
pub(crate) fn withheld_by_quota<'a>(cluster: &'a ClusterView, role: &Role) -> Vec<&'a AgentId> {
    agents_above(cluster, role, |left| left.0 == 0)
}

/// Returns the agents that have more of a resource free than the role's quota leaves.
fn agents_above<'a>(
    cluster: &'a ClusterView,
    role: &Role,
    applies: impl Fn(Scalar) -> bool,
) -> Vec<&'a AgentId> {
    let limits = cluster.roles.get(role.top_level());
    let Some(quota) = limits.and_then(|it| it.quota.as_ref()) else {
        return Vec::new();
    };
    // A limit of no GPUs, for example, is not why other tasks wait.
    let is_needed =
        |name: &Name| quota.limits[name].0 > 0 || matches!(name.as_str(), "cpus" | "mem");
    let mut remaining = remaining_quota(cluster, role, quota).1;
    remaining.retain(|name, left| is_needed(name) && applies(*left));
    let agents = cluster.agents.iter().filter(|(_, agent)| {
        let free = agent.supply.available.unreserved().quantities();
        agent.condition.may_be_offered()
            && remaining.iter().any(|(name, left)| free.of(name) > *left)
    });
    agents.map(|(id, _)| id).collect()
}

/// Describes how the quotas of these roles restrict offers, as a sentence to append.
pub(crate) fn quota_remark(cluster: &ClusterView, roles: &[&Role]) -> &'static str {
    let is_reached = |role: &&Role| !withheld_by_quota(cluster, role).is_empty();
    let is_near = |role: &&Role| !agents_above(cluster, role, |_| true).is_empty();
    if roles.iter().any(is_reached) {
        " The role has reached a limit of its quota, so offers lack that resource."
    } else if roles.iter().any(is_near) {
        " The role's quota makes offers smaller than what is free."
    } else {
        ""
    }
}

/// Names the other frameworks that hold offers.
fn offered_to_others(cluster: &ClusterView, id: &FrameworkId) -> Option<ReasonLine> {
    let offers = cluster.offers.iter().filter(|it| it.framework != *id);
    let agents = BTreeSet::from_iter(offers.clone().map(|it| &it.agent));
    if agents.is_empty() {
        return None;
    }
    let holders = BTreeSet::from_iter(offers.map(|it| &it.framework));
    let names = holders.iter().map(|it| cluster.name_of(it));
    let names = names.filter(|name| !name.is_empty()).take(EXAMPLES);
    let mut names = Vec::from_iter(names.map(|name| format!("'{name}'")));
    match holders.len() - names.len() {
        0 => {}
        1 => names.push("another framework".to_owned()),
        others => names.push(format!("{others} other frameworks")),
    }
    let examples = agents.iter().take(EXAMPLES);
    Some(ReasonLine {
        reason: "OFFERED_TO_OTHERS".to_owned(),
        text: format!(
            "the unused resources are in unanswered offers to {}",
            names.join(", ")
        ),
        advice: "if this lasts, restart the scheduler that holds the offers, or start the masters \
                 with --offer-timeout"
            .to_owned(),
        agents: u32::try_from(agents.len()).unwrap_or(u32::MAX),
        examples: examples.map(ToString::to_string).collect(),
    })
}
