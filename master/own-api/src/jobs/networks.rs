//! Checks that the agents in a dry run have the job's network. The registry does not know
//! networks, because an agent reads their configuration again for each container.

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
/// to `dry_runs`, and has `None` for the host network.
pub(super) async fn check(
    (master, caller, parts): (&JobContext, &Caller, &Parts),
    dry_runs: &mut [DryRun],
    networks: &[Option<String>],
) {
    let mut agents = BTreeSet::new();
    for (dry_run, network) in dry_runs.iter().zip(networks) {
        if network.is_some() {
            agents.extend(dry_run.starts.iter().map(|start| start.agent_id.clone()));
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
    for (dry_run, network) in dry_runs.iter_mut().zip(networks) {
        if let Some(network) = network {
            correct(dry_run, network, &known);
        }
    }
}

fn correct(dry_run: &mut DryRun, network: &String, known: &BTreeMap<String, Vec<String>>) {
    if dry_run
        .starts
        .iter()
        .any(|it| !known.contains_key(&it.agent_id))
    {
        dry_run.notes.push(format!(
            "not all of these agents could be asked for the network '{network}'"
        ));
    }
    let lacks = |agent: &String| {
        known
            .get(agent)
            .is_some_and(|names| !names.contains(network))
    };
    let failing: Vec<_> = dry_run
        .starts
        .extract_if(.., |it| lacks(&it.agent_id))
        .collect();
    if let Some(first) = failing.first() {
        dry_run.unplaced += failing.iter().map(|it| it.tasks).sum::<usize>();
        dry_run.reason = format!(
            "the agent {} has no network '{network}': configure it there, or select other agents \
             with 'constraints'",
            first.hostname
        );
    }
}
