//! The agents as the job runner reads them: the leader's supply, and which of them are silent.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_leader_api::{AgentState, Stock, Supply};
use caprock_model::{AgentId, Millis};

/// The running time at which the leader lost contact, for each agent without contact.
pub type Silence = BTreeMap<AgentId, Millis>;

/// All agents.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hosts {
    pub supply: Arc<Supply>,
    pub silence: Silence,
    /// Whether the runner knows its tasks. Only then may it draw conclusions from the agents.
    pub are_known: bool,
    /// Whether the state of an agent or the reachability of a task changed since the last tick.
    pub have_changed: bool,
    /// When the next task reaches its `lost_after`.
    pub next_lost: Option<Millis>,
}

/// One agent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Host<'a> {
    pub id: &'a AgentId,
    pub stock: &'a Stock,
    pub silent_since: Option<Millis>,
}

impl Hosts {
    pub fn get(&self, id: &str) -> Option<Host<'_>> {
        let entry = self.supply.agents.get_key_value(id);
        entry.map(|entry| self.host(entry))
    }

    pub fn iter(&self) -> impl Iterator<Item = Host<'_>> {
        self.supply.agents.iter().map(|entry| self.host(entry))
    }

    fn host<'a>(&self, (id, stock): (&'a AgentId, &'a Stock)) -> Host<'a> {
        Host {
            id,
            stock,
            silent_since: self.silence.get(id).copied(),
        }
    }
}

impl<'a> Host<'a> {
    pub fn hostname(self) -> &'a str {
        &self.stock.info.hostname
    }

    pub fn is_draining(self) -> bool {
        matches!(self.stock.state, AgentState::Draining | AgentState::Down)
    }

    /// Returns whether a drain or maintenance is killing the agent's batch tasks.
    pub fn kills_tasks(self) -> bool {
        self.stock.state == AgentState::Down
            || (self.is_draining() && !self.stock.is_drain_postponed)
    }

    /// Returns whether the agent is in service. It may still wait for its turn to attach.
    pub fn accepts_tasks(self) -> bool {
        self.stock.state == AgentState::Active
            && self.silent_since.is_none()
            && self.stock.conditions.is_empty()
    }

    /// Returns whether its resources can be claimed now.
    pub fn is_usable(self) -> bool {
        self.stock.is_offerable && self.accepts_tasks()
    }

    /// Returns its IP address, or else its host name.
    pub fn address(self) -> &'a str {
        let address = &*self.stock.address;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        match host.trim_matches(['[', ']']) {
            "" => self.hostname(),
            host => host,
        }
    }
}
