//! Property: no healthy agent is marked unreachable, or has its instances withdrawn from discovery.

use caprock_proto::caprock::registry::JobRecord;
use caprock_registry::readiness::SILENT_PREFIX;

use super::property::HEALTH;
use crate::world::World;

impl World {
    /// Checks an entry that marks an agent unreachable.
    pub fn judge_mark(&mut self, id: &str) {
        self.judge_suspicion(id, "marked unreachable", 0);
    }

    /// Checks the job records that withdraw the instances of agents.
    pub fn judge_withdrawals(&mut self, records: &[JobRecord]) {
        let written = records.iter().filter(|record| !record.value.is_empty());
        for id in written.filter_map(|record| record.key.strip_prefix(SILENT_PREFIX)) {
            // The runner judges a ping in a later round.
            self.judge_suspicion(id, "withdrawn", 20 * self.case.pace.tick());
        }
    }

    pub fn judge_withdrawals_cleared(&mut self, leader: usize) {
        let mut silent = self.members[leader].registry.silent_agents();
        let is_up = |id: &&str| {
            self.agents
                .iter()
                .any(|it| it.id == *id && it.process.is_up())
        };
        let text = silent
            .find(is_up)
            .map(|id| format!("agent {id} is still withdrawn"));
        drop(silent);
        if let Some(text) = text {
            self.fail(HEALTH, text);
        }
    }

    fn judge_suspicion(&mut self, id: &str, verdict: &str, delay: i64) {
        let agent = self.agents.iter().position(|host| host.id == id);
        // The machine has a different ID by now, or never learned this one.
        let Some(agent) = agent else { return };
        let host = &self.agents[agent];
        if !host.process.is_up() || self.is_cut_off(agent) {
            return;
        }
        let config = self.case.pace.leader(0);
        let pings = config.agent_ping_timeout.0 * (i64::from(config.max_agent_ping_timeouts) + 2);
        let timeout = config.agent_reregister_timeout.0.max(pings);
        let grace = timeout + delay + 4 * self.case.pace.keepalive();
        let quiet_for = self.now - host.disturbed_at;
        if quiet_for > grace {
            let text = format!(
                "agent {id} is {verdict}, and nothing has happened to it for \
                 {quiet_for} ms"
            );
            self.fail(HEALTH, text);
        }
    }
}
