//! Checks that the agents in a plan have the job's network. The registry does not know networks,
//! because an agent reads their configuration again for each container.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::view::dry_run::DryRun;
use caprock_master_access::Caller;
use caprock_model::AgentId;
use futures::future::join_all;
use http::request::Parts;

use super::JobContext;
use crate::agent_proxy::networks_of;

/// Maximum number of agents that are asked for one request.
const AGENTS_MAX: usize = 100;

/// Counts the tasks that would fail for lack of their network as unplaced. `networks` is parallel
/// to `plans`, and has `None` for the host network.
pub(super) async fn check(
    (master, caller, parts): (&JobContext, &Caller, &Parts),
    plans: &mut [DryRun],
    networks: &[Option<String>],
) {
    let mut agents = BTreeSet::new();
    for (plan, network) in plans.iter().zip(networks) {
        if network.is_some() {
            agents.extend(plan.starts.iter().map(|start| start.agent_id.clone()));
        }
    }
    let mut questions = Vec::new();
    for agent in agents.into_iter().take(AGENTS_MAX) {
        questions.push(async move {
            let id = AgentId::from(agent.as_str());
            let names = networks_of(&master.agent_proxy, caller, parts, &id).await?;
            Some((agent, names))
        });
    }
    let known: BTreeMap<_, _> = join_all(questions).await.into_iter().flatten().collect();
    for (plan, network) in plans.iter_mut().zip(networks) {
        if let Some(network) = network {
            correct(plan, network, &known);
        }
    }
}

fn correct(plan: &mut DryRun, network: &String, known: &BTreeMap<String, Vec<String>>) {
    if plan
        .starts
        .iter()
        .any(|it| !known.contains_key(&it.agent_id))
    {
        plan.notes.push(format!(
            "not all of these agents could be asked for the network '{network}'"
        ));
    }
    let lacks = |agent: &String| {
        known
            .get(agent)
            .is_some_and(|names| !names.contains(network))
    };
    let failing: Vec<_> = plan
        .starts
        .extract_if(.., |it| lacks(&it.agent_id))
        .collect();
    if let Some(first) = failing.first() {
        plan.unplaced += failing.iter().map(|it| it.tasks).sum::<usize>();
        plan.reason = format!(
            "the agent {} has no network '{network}': configure it there, or select other agents \
             with 'constraints'",
            first.hostname
        );
    }
}
