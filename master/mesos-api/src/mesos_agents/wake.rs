//! Prompts Mesos agents to reregister. An agent with a fixed master address does not notice that
//! its master was replaced until pings have been missing for over a minute.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caprock_libprocess::Pid;
use caprock_master_state::machine::Leading;
use caprock_model::AgentId;
use caprock_proto::caprock::registry::migration_record::Phase;
use caprock_registry::Agent;
use futures::StreamExt;
use tokio::time::{Instant, timeout};

use super::{MesosAgents, Route};

const INTERVAL: Duration = Duration::from_secs(1);
/// The delay after an election, which lets the master that holds an agent's session prompt it
/// first.
const DELAY: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_secs(10);
/// The timeout leaves time to retry in plaintext after a TLS handshake has timed out.
const PING_TIMEOUT: Duration = Duration::from_secs(4);
const CONCURRENT_PINGS: usize = 128;

pub(super) async fn run(agents: Arc<MesosAgents>) {
    let host = &agents.host;
    let own = SocketAddr::new(host.member.ip, host.member.port);
    let own = agents.advertised.unwrap_or(own).to_string();
    let route = Arc::new(Route {
        master_pid: format!("master@{own}"),
        connector: Some(agents.connector.clone()),
    });
    // This holds the time of each missing agent's next ping. One ping is enough, because the agent
    // then retries by itself, and more would interrupt an agent that has returned to a Mesos
    // master.
    let mut due: BTreeMap<AgentId, Option<Instant>> = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = Instant::now();
        let mut before = std::mem::take(&mut due);
        let mut pings = Vec::new();
        for (agent, delay) in missing(&agents, &own) {
            let at = before.remove(&agent.id).unwrap_or(Some(now + delay));
            if at.is_some_and(|at| at <= now) {
                pings.push(ping(Arc::clone(&route), Arc::clone(&agent)));
            }
            due.insert(agent.id.clone(), at);
        }
        let mut results = futures::stream::iter(pings).buffer_unordered(CONCURRENT_PINGS);
        while let Some((agent, is_delivered)) = results.next().await {
            due.insert(agent, (!is_delivered).then(|| Instant::now() + RETRY));
        }
    }
}

/// Returns the agents that this master should prompt, each with the time to wait first.
fn missing(agents: &MesosAgents, own_address: &str) -> Vec<(Arc<Agent>, Duration)> {
    let host = &agents.host;
    let (registry, view) = (host.published.registry(), host.published.view());
    let migration = registry.migration();
    // The Mesos master must have stopped if this master listens at its address.
    let has_replaced_source = registry.is_migrating() && migration.source == own_address;
    let leads = host.store.leads();
    if (!leads && !has_replaced_source) || host.takeover.awaits_import() {
        return Vec::new();
    }
    let delay_of = |agent: &Agent| match agent.is_imported() {
        true if has_replaced_source => Some(Duration::ZERO),
        true => (leads && migration.phase() != Phase::Imported).then_some(DELAY),
        false => (leads && !view.connected_agents.contains_key(&agent.id)).then_some(DELAY),
    };
    let candidates = registry.mesos_agents().filter(|it| it.is_reachable());
    candidates
        .filter_map(|it| Some((Arc::clone(it), delay_of(it)?)))
        .collect()
}

async fn ping(route: Arc<Route>, agent: Arc<Agent>) -> (AgentId, bool) {
    let send = async {
        let pid: Pid = crate::reads::pid(&agent)
            .parse()
            .map_err(io::Error::other)?;
        let link = route.open(&pid).await?;
        link.send(super::message(caprock_mesos::agent::ping(false)))
            .await
    };
    let result = timeout(PING_TIMEOUT, send)
        .await
        .map_err(io::Error::from)
        .flatten();
    if let Err(error) = &result {
        tracing::debug!(agent = %agent.id, %error, "cannot ping a Mesos agent");
    }
    (agent.id.clone(), result.is_ok())
}
