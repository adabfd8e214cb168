//! Asks agents and silent masters which epoch they follow, when the log needs to know.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_proto::caprock::session::Hello;
use caprock_quorum::epochs::{Activity, Claim, Testimony};
use caprock_raft_store::Witnesses;
use caprock_tls::{Material, Role, Tls};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;

use super::probe::{self, AGENT_PATH, MASTER_PATH};
use crate::published::Published;

/// The maximum number of agents that are asked.
const SAMPLE_MAX: usize = 32;
/// How long a witness has to answer. A cluster that starts waits this long for one that is off.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long an agent that has fallen silent still counts as having its leader. A needless recovery
/// would otherwise begin to serve while that agent restarts, and then take it over.
const LEADER_PRESUMED: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub struct Witness {
    published: Arc<Published>,
    tls: Tls,
    /// Verifies peers like `tls`, but presents no certificate, because a recovery revokes those of
    /// the old masters.
    anonymous: Tls,
    /// The epochs of the connected agents that have seen a newer one. They stand in for agents that
    /// cannot be asked, such as those behind a firewall or of an older release.
    newer: Mutex<BTreeMap<String, Arc<u64>>>,
    /// The agents whose last answer was that they have a leader, by address.
    led: Mutex<BTreeMap<Arc<str>, (Instant, Claim)>>,
}

/// Keeps an agent's newer epoch on record while its session is open.
#[derive(Debug)]
pub struct NewerSession {
    witness: Arc<Witness>,
    agent_id: String,
    epoch: Arc<u64>,
}

impl Drop for NewerSession {
    fn drop(&mut self) {
        let mut newer = self.witness.newer.lock();
        // A later session of the agent may have replaced the record.
        if (newer.get(&self.agent_id)).is_some_and(|it| Arc::ptr_eq(it, &self.epoch)) {
            newer.remove(&self.agent_id);
        }
    }
}

impl Witness {
    pub fn new(published: Arc<Published>, tls: Tls) -> anyhow::Result<Self> {
        Ok(Self {
            published,
            anonymous: tls.without_certificates()?,
            tls,
            newer: Mutex::default(),
            led: Mutex::default(),
        })
    }

    /// Records an agent that has seen a newer epoch than this master's.
    pub fn note_newer(self: &Arc<Self>, hello: &Hello) -> NewerSession {
        let (agent_id, epoch) = (hello.agent_id.clone(), Arc::new(hello.highest_epoch));
        self.newer
            .lock()
            .insert(agent_id.clone(), Arc::clone(&epoch));
        NewerSession {
            witness: Arc::clone(self),
            agent_id,
            epoch,
        }
    }

    /// Returns the address of each agent in the sample, and what its session says, if anything.
    fn sample(&self) -> Vec<(Arc<str>, Option<Claim>)> {
        let (registry, newer) = (self.published.registry_to_keep(), self.newer.lock());
        // Only these sessions are recorded, so they would be overrated if they were a minority.
        let are_typical = newer.len() * 2 > self.published.open().agent_streams;
        let step = registry.agents().len().div_ceil(SAMPLE_MAX).max(1);
        let sample = registry.agents().step_by(step).map(|agent| {
            let epoch = newer.get(agent.id.as_str()).filter(|_| are_typical);
            let claim = epoch.map(|epoch| Claim::plain(**epoch, false));
            (Arc::clone(&agent.address), claim)
        });
        sample.collect()
    }

    /// Records an agent's answer, or recalls that it had a leader if it gave none.
    fn or_recalled(&self, address: &Arc<str>, answer: Option<Claim>) -> Option<Claim> {
        let mut led = self.led.lock();
        led.retain(|_, (at, _)| at.elapsed() < LEADER_PRESUMED);
        match answer {
            Some(claim) if claim.activity == Activity::Led => {
                led.insert(Arc::clone(address), (Instant::now(), claim));
            }
            Some(_) => drop(led.remove(address)),
            None => return led.get(address).map(|(_, claim)| *claim),
        }
        answer
    }

    async fn testimony(&self, cluster_id: &str, masters: &[String]) -> Testimony {
        let sample = self.sample();
        if sample.is_empty() && masters.is_empty() {
            return Testimony::default();
        }
        let material = Material {
            own: None,
            ..self.tls.material()
        };
        if let Err(error) = self.anonymous.replace(material) {
            tracing::warn!(%error, "cannot load the CAs with which to verify agents and masters");
        }
        let to_masters = &self.anonymous.link(Role::Master);
        let masters = masters.iter().map(|address| async move {
            probe::ask(to_masters, (address, MASTER_PATH), cluster_id, TIMEOUT).await
        });
        let to_agents = &self.anonymous.link(Role::Agent);
        let agents = sample.into_iter().map(|(address, of_session)| async move {
            let asked = probe::ask(to_agents, (&address, AGENT_PATH), cluster_id, TIMEOUT);
            let answer = asked.await.or(of_session);
            self.or_recalled(&address, answer)
        });
        let (masters, agents) = tokio::join!(join_all(masters), join_all(agents));
        Testimony {
            masters: masters.into_iter().flatten().collect(),
            agents,
            leader_gave_way_to: None,
        }
    }
}

impl Witnesses for Witness {
    fn is_followed(&self) -> bool {
        !self.published.view().connected_agents.is_empty()
    }

    fn ask(&self, cluster_id: String, masters: Vec<String>) -> BoxFuture<'_, Testimony> {
        Box::pin(async move { self.testimony(&cluster_id, &masters).await })
    }
}
