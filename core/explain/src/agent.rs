//! Explains which frameworks are offered an agent, and why the others are not.

use caprock_allocator::{AgentCondition, AgentSupply, Grant, Reason, Verdict};
use caprock_model::{AgentId, FrameworkId, Role};

use crate::answer::{AgentAnswer, Candidate};
use crate::framework::offer_line;
use crate::obstacles;
use crate::restrictions::Known;
use crate::view::{AgentView, ClusterView};

pub(crate) fn explain(cluster: &ClusterView, id: &AgentId) -> Option<AgentAnswer> {
    let agent = cluster.agents.get(id)?;
    let offers: Vec<_> = cluster
        .offers
        .iter()
        .filter(|offer| offer.agent == *id)
        .collect();
    let candidates = match agent.condition.may_be_offered() {
        true => candidates(cluster, id, agent),
        false => Vec::new(),
    };
    let lending = match agent.supply.lends_idle {
        true => " It lends its idle resources, so revocable tasks may be using free ones.",
        false => "",
    };
    let volumes = match agent.job_volumes.len() {
        0 => String::new(),
        count => format!(" It keeps {count} unused volume(s) for services, and never offers them."),
    };
    Some(AgentAnswer {
        agent_id: id.to_string(),
        hostname: agent.info.hostname.clone(),
        summary: summary(agent, &candidates, offers.len()) + lending + &volumes,
        condition: agent.condition.to_string(),
        total: agent.total.to_string(),
        free: agent.supply.available.to_string(),
        offers: offers
            .into_iter()
            .map(|offer| offer_line(cluster, offer))
            .collect(),
        candidates,
    })
}

/// Evaluates every framework that wants offers. A full cycle determines the recipients. Each other
/// framework is evaluated against this agent alone, so that its reason is more specific than never
/// having had a turn.
fn candidates(cluster: &ClusterView, id: &AgentId, agent: &AgentView) -> Vec<Candidate> {
    let grants = cluster.allocate().grants;
    let alone = [agent.supply.clone()];
    let mut candidates = Vec::new();
    for (role, demand) in &cluster.roles {
        for framework in demand.frameworks.keys() {
            let granted = |grant: &&Grant| {
                grant.agent == *id && grant.role == *role && grant.framework == *framework
            };
            let grant = grants.iter().find(granted);
            let mut candidate = Candidate {
                framework_id: framework.to_string(),
                name: cluster.name_of(framework),
                role: role.to_string(),
                resources: String::new(),
                reason: String::new(),
                text: String::new(),
            };
            match grant {
                Some(grant) => candidate.resources = grant.resources.unallocated().to_string(),
                None => refusal(cluster, &alone, role, framework, &mut candidate),
            }
            candidates.push(candidate);
        }
    }
    candidates.sort_by_key(|candidate| candidate.resources.is_empty());
    candidates
}

fn refusal(
    cluster: &ClusterView,
    alone: &[AgentSupply],
    role: &Role,
    framework: &FrameworkId,
    candidate: &mut Candidate,
) {
    let known = Known::new(cluster);
    let request = cluster.request(alone);
    let surroundings = cluster.surroundings();
    let explained = caprock_allocator::explain(&request, &surroundings, &known, role, framework);
    let verdict = explained.and_then(|explained| explained.agents.into_values().next());
    match verdict {
        Some(Verdict::Refused(mut reason)) => {
            let withheld = obstacles::withheld_by_quota(cluster, role);
            if reason == Reason::Filtered && alone.iter().any(|it| withheld.contains(&&it.id)) {
                reason = Reason::QuotaLimit;
            }
            reason.as_str().clone_into(&mut candidate.reason);
            candidate.text = reason.to_string();
        }
        Some(Verdict::Granted(_)) => {
            "OTHERS_FIRST".clone_into(&mut candidate.reason);
            "other frameworks come first in a cycle over all agents"
                .clone_into(&mut candidate.text);
        }
        None => {
            "NOTHING_FREE".clone_into(&mut candidate.reason);
            "nothing is free".clone_into(&mut candidate.text);
        }
    }
}

fn summary(agent: &AgentView, candidates: &[Candidate], offers: usize) -> String {
    if !agent.condition.may_be_offered() {
        let problems = match agent.problems.join("; ") {
            text if text.is_empty() => text,
            text => format!(" ({text})"),
        };
        let condition = match agent.condition {
            // The field `condition` keeps its released wording.
            AgentCondition::NotAttached => "disconnected".to_owned(),
            other => other.to_string(),
        };
        return format!("The agent is not offered because it is {condition}{problems}.");
    }
    if agent.supply.available.is_empty() {
        return match offers {
            0 if !agent.job_volumes.is_empty() => {
                "The agent has no free resources for frameworks.".to_owned()
            }
            0 => "The agent has no free resources: tasks and executors use all of them.".to_owned(),
            _ => format!(
                "The agent has no free resources: those not in use are in {offers} outstanding \
                 offer(s)."
            ),
        };
    }
    let getting = candidates
        .iter()
        .filter(|c| !c.resources.is_empty())
        .count();
    match (candidates.len(), getting) {
        (0, _) => "No framework wants offers.".to_owned(),
        (all, 0) => format!(
            "The agent has free resources, but none of the {all} candidates would be offered them."
        ),
        (all, getting) => {
            format!(
                "The next allocation cycle would offer the agent to {getting} of {all} candidates."
            )
        }
    }
}
