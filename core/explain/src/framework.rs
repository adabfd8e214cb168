//! Explains why a framework gets no offers, or what it would get.

use std::collections::BTreeMap;

use caprock_allocator::{AgentSupply, Explanation, Quota, Reason, Request, Verdict};
use caprock_model::{AgentId, FrameworkId, Name, Quantities, Role, Scalar};

use crate::advice::{amounts, limits, line};
use crate::answer::{
    AgentLine, FrameworkAnswer, OfferLine, QuotaLine, ReasonLine, RefusalLine, RoleOfFramework,
};
use crate::obstacles;
use crate::restrictions::Known;
use crate::view::{ClusterView, FrameworkView, OfferView, Refusal};

const JOB_RUNNER: &str = "This is the job runner, which claims resources and needs no offers. \
                          'caprock job list' says why jobs wait.";

pub(crate) fn explain(cluster: &ClusterView, id: &FrameworkId) -> Option<FrameworkAnswer> {
    let framework = cluster.frameworks.get(id)?;
    let agents = cluster.supplies();
    let roles: Vec<_> = framework
        .roles
        .iter()
        .map(|(role, suppressed)| in_role(cluster, &agents, (id, framework), role, *suppressed))
        .collect();
    let offers: Vec<_> = cluster
        .offers
        .iter()
        .filter(|offer| offer.framework == *id)
        .collect();
    let refusals = cluster
        .refusals
        .iter()
        .filter(|refusal| refusal.framework == *id);
    Some(FrameworkAnswer {
        framework_id: id.to_string(),
        name: framework.name.clone(),
        summary: match framework.is_job_runner {
            true => JOB_RUNNER.to_owned(),
            false => summary(cluster, framework, &roles, offers.len()),
        },
        connected: framework.connected,
        roles,
        offers: offers
            .into_iter()
            .map(|offer| offer_line(cluster, offer))
            .collect(),
        refusals: refusals
            .map(|refusal| refusal_line(cluster, refusal))
            .collect(),
    })
}

fn in_role(
    cluster: &ClusterView,
    agents: &[AgentSupply],
    (id, framework): (&FrameworkId, &FrameworkView),
    role: &Role,
    suppressed: bool,
) -> RoleOfFramework {
    let explained = watch(cluster, agents, role, id);
    let demand = framework.demands.get(role);
    let known = cluster.roles.get(role);
    RoleOfFramework {
        role: role.to_string(),
        suppressed,
        share: demand.map_or(0.0, |demand| {
            demand.allocated.dominant_share(&cluster.total)
        }),
        role_share: explained.as_ref().map_or_else(
            || own_share(cluster, role),
            |explained| explained.role_share,
        ),
        weight: known.map_or(1.0, |known| known.weight),
        allocated: demand
            .map(|demand| amounts(&demand.allocated))
            .unwrap_or_default(),
        quota: quota_line(cluster, role),
        would_get: explained
            .as_ref()
            .map(|e| granted(cluster, e))
            .unwrap_or_default(),
        refused: explained
            .as_ref()
            .map(|it| obstacles::complete(cluster, (role, id), refused(it)))
            .unwrap_or_default(),
    }
}

/// Returns the share of a role in which the framework is not active, excluding subroles.
fn own_share(cluster: &ClusterView, role: &Role) -> f64 {
    let known = cluster.roles.get(role);
    known.map_or(0.0, |known| {
        known.allocated.dominant_share(&cluster.total) / known.weight
    })
}

/// Runs a cycle and records the framework's turns. Where other frameworks took everything first, a
/// second cycle without them looks for a more specific reason.
fn watch(
    cluster: &ClusterView,
    agents: &[AgentSupply],
    role: &Role,
    id: &FrameworkId,
) -> Option<Explanation> {
    let known = Known::new(cluster);
    let surroundings = cluster.surroundings();
    let request = cluster.request(agents);
    let mut explained = caprock_allocator::explain(&request, &surroundings, &known, role, id)?;

    let mut alone = cluster.roles.clone();
    for (other, demand) in &mut alone {
        demand
            .frameworks
            .retain(|framework, _| framework == id && other == role);
    }
    let request = Request {
        roles: &alone,
        ..request
    };
    let own = caprock_allocator::explain(&request, &surroundings, &known, role, id)?;
    for (agent, verdict) in &mut explained.agents {
        if let (Verdict::Refused(Reason::NothingLeft), Some(Verdict::Refused(reason))) =
            (&*verdict, own.agents.get(agent))
        {
            *verdict = Verdict::Refused(*reason);
        }
    }
    Some(explained)
}

/// Returns the consumption of a quota, and what is left below its limits. Consumption covers the
/// whole subtree of the top-level role, whether or not any framework there wants offers.
pub(crate) fn remaining_quota(
    cluster: &ClusterView,
    role: &Role,
    quota: &Quota,
) -> (Quantities, BTreeMap<Name, Scalar>) {
    let top = role.top_level();
    let mut consumed = Quantities::new();
    for (_, demand) in cluster.roles.iter().filter(|(it, _)| it.top_level() == top) {
        consumed += &demand.charged;
    }
    let mut below_limits = quota.limits.clone();
    for (name, limit) in &mut below_limits {
        *limit = limit.minus_clamped(consumed.of(name));
    }
    (consumed, below_limits)
}

/// Describes the quota that applies to a role.
pub(crate) fn quota_line(cluster: &ClusterView, role: &Role) -> Option<QuotaLine> {
    let top = role.top_level();
    let quota = cluster.roles.get(top)?.quota.as_ref()?;
    let (consumed, below_limits) = remaining_quota(cluster, role, quota);
    let mut missing = quota.guarantees.clone();
    for (name, amount) in consumed.iter() {
        missing.take(name, amount);
    }
    Some(QuotaLine {
        role: top.to_owned(),
        guarantees: amounts(&quota.guarantees),
        limits: limits(&quota.limits),
        consumed: amounts(&consumed),
        missing: amounts(&missing),
        below_limits: limits(&below_limits),
    })
}

fn granted(cluster: &ClusterView, explained: &Explanation) -> Vec<AgentLine> {
    let grants = explained
        .agents
        .iter()
        .filter_map(|(agent, verdict)| match verdict {
            Verdict::Granted(resources) => Some((agent, resources)),
            Verdict::Refused(_) => None,
        });
    grants
        .map(|(agent, resources)| AgentLine {
            agent_id: agent.to_string(),
            hostname: cluster.host_of(agent),
            resources: resources.unallocated().to_string(),
        })
        .collect()
}

fn refused(explained: &Explanation) -> Vec<ReasonLine> {
    let mut by_reason: BTreeMap<Reason, Vec<&AgentId>> = BTreeMap::new();
    for (agent, verdict) in &explained.agents {
        if let Verdict::Refused(reason) = verdict {
            by_reason.entry(*reason).or_default().push(agent);
        }
    }
    by_reason
        .iter()
        .map(|(reason, agents)| {
            line(
                *reason,
                u32::try_from(agents.len()).unwrap_or(u32::MAX),
                agents,
            )
        })
        .collect()
}

fn summary(
    cluster: &ClusterView,
    framework: &FrameworkView,
    roles: &[RoleOfFramework],
    offers: usize,
) -> String {
    if !framework.connected {
        return "The framework is not connected. Only a subscribed scheduler with an open stream \
                receives offers."
            .to_owned();
    }
    if roles.iter().all(|role| role.suppressed) {
        return "The framework has suppressed offers for all its roles, and receives none until it \
                sends REVIVE."
            .to_owned();
    }
    let would_get: usize = roles.iter().map(|role| role.would_get.len()).sum();
    let held = match offers {
        0 => String::new(),
        1 => " It has 1 outstanding offer.".to_owned(),
        _ => format!(" It has {offers} outstanding offers."),
    };
    let active = framework
        .roles
        .iter()
        .filter(|(_, suppressed)| !**suppressed);
    let quota = obstacles::quota_remark(cluster, &Vec::from_iter(active.map(|(role, _)| role)));
    if would_get > 0 {
        let agents = if would_get == 1 { "agent" } else { "agents" };
        return format!(
            "The next allocation cycle would offer resources from {would_get} \
             {agents}.{quota}{held}"
        );
    }
    let reasons = roles.iter().flat_map(|role| &role.refused);
    // Removing any other obstacle would not help while the quota is exhausted.
    let is_quota = |line: &ReasonLine| line.reason == Reason::QuotaLimit.as_str();
    let why = match reasons.max_by_key(|line| (is_quota(line), line.agents)) {
        Some(main) => format!(
            "The framework would get no offers, mainly because {} ({} of the agents). \
             Suggestion: {}.{}",
            main.text,
            main.agents,
            main.advice,
            if is_quota(main) { "" } else { quota }
        ),
        None if cluster.supplies().is_empty() => {
            "The framework would get no offers, because no agent is active.".to_owned()
        }
        None => "The framework would get no offers, because no resources are free.".to_owned(),
    };
    why + &held
}

pub(crate) fn offer_line(cluster: &ClusterView, offer: &OfferView) -> OfferLine {
    OfferLine {
        offer_id: offer.id.to_string(),
        framework_id: offer.framework.to_string(),
        framework_name: cluster.name_of(&offer.framework),
        role: offer.role.to_string(),
        agent_id: offer.agent.to_string(),
        hostname: cluster.host_of(&offer.agent),
        resources: offer.resources.unallocated().to_string(),
    }
}

fn refusal_line(cluster: &ClusterView, refusal: &Refusal) -> RefusalLine {
    RefusalLine {
        role: refusal.role.to_string(),
        agent_id: refusal.agent.to_string(),
        hostname: cluster.host_of(&refusal.agent),
        resources: refusal.resources.to_string(),
        remaining_seconds: refusal.remaining_ms as f64 / 1000.0,
    }
}
