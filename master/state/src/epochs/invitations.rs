//! Sends the leader's address to agents that have no session with it. After a restore onto new
//! machines, they know only the addresses of the old masters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_model::AgentId;
use caprock_quorum::epochs::may_invite_agents;
use caprock_tls::{Role, Tls};
use futures::future::join_all;
use tokio::time::Instant;

use super::probe;
use crate::machine::{Leading, RegistryStore};
use crate::published::Published;

/// The pause between rounds, and the timeout of an invitation.
const PAUSE: Duration = Duration::from_secs(2);
/// How long an agent has to connect by itself.
const FIRST_DELAY: Duration = Duration::from_secs(4);
const REPEAT_DELAY: Duration = Duration::from_secs(20);
/// Limits the TLS handshakes of a round, because a large cluster reattaches for many seconds.
const ROUND_MAX: usize = 128;

/// Runs until it is dropped. `address` is that of this member.
pub async fn run(store: &RegistryStore, published: &Published, tls: &Tls, address: &str) {
    let mut due = BTreeMap::new();
    loop {
        tokio::time::sleep(PAUSE).await;
        let agents = select(missing(store, published), &mut due, Instant::now());
        let Some(cluster_id) = store.cluster_id().filter(|_| !agents.is_empty()) else {
            continue;
        };
        let path = format!("/health?cluster={cluster_id}&leader={address}");
        let connector = tls.link(Role::Agent);
        // An agent that is down is reported by the health verdict, and invited again.
        let mut invitations = Vec::new();
        for agent in &agents {
            invitations.push(probe::get(&connector, agent, &path, PAUSE));
        }
        join_all(invitations).await;
    }
}

/// Returns the agents that this member may invite, with their addresses.
fn missing(store: &RegistryStore, published: &Published) -> Vec<(AgentId, Arc<str>)> {
    let (registry, view) = (published.registry_to_keep(), published.view());
    let (attached, registered) = (view.connected_agents.size(), registry.agents().len());
    if !store.is_serving()
        || attached >= registered
        || !may_invite_agents(store.claim(), attached, registered)
    {
        return Vec::new();
    }
    let agents = registry.agents();
    let agents = agents.filter(|it| !it.is_mesos() && !view.connected_agents.contains_key(&it.id));
    Vec::from_iter(agents.map(|it| (it.id.clone(), Arc::clone(&it.address))))
}

/// Returns the addresses of the agents that have waited longest, and sets their next time.
fn select(
    missing: Vec<(AgentId, Arc<str>)>,
    due: &mut BTreeMap<AgentId, Instant>,
    now: Instant,
) -> Vec<Arc<str>> {
    let earlier = std::mem::take(due);
    let time = |id: &AgentId| earlier.get(id).copied().unwrap_or(now + FIRST_DELAY);
    let mut queue = Vec::from_iter(missing.into_iter().map(|(id, at)| (time(&id), id, at)));
    queue.sort_unstable();
    let mut selected = Vec::new();
    for (at, id, address) in queue {
        if at <= now && selected.len() < ROUND_MAX {
            selected.push(address);
            due.insert(id, now + REPEAT_DELAY);
        } else {
            due.insert(id, at);
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_missing_agent_gets_its_turn_after_a_delay() {
        let agent = |n: usize| (AgentId::from(n.to_string().as_str()), Arc::from("a:1"));
        let missing = Vec::from_iter((0..=ROUND_MAX).map(agent));
        let (mut due, start) = (BTreeMap::new(), Instant::now());
        let counts = [0, 2, 4, 6, 8, 24].map(|second| {
            let now = start + Duration::from_secs(second);
            select(missing.clone(), &mut due, now).len()
        });
        assert_eq!(counts, [0, 0, ROUND_MAX, 1, 0, ROUND_MAX]);
    }
}
