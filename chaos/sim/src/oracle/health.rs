//! Property: no healthy agent is marked unreachable.

use super::property::HEALTH;
use crate::world::World;

impl World {
    /// Checks an entry that marks an agent unreachable.
    pub fn judge_mark(&mut self, id: &str) {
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
        let grace = timeout + 4 * self.case.pace.keepalive();
        let quiet_for = self.now - host.disturbed_at;
        if quiet_for > grace {
            let text = format!(
                "agent {id} is marked unreachable, and nothing has happened to it for \
                 {quiet_for} ms"
            );
            self.fail(HEALTH, text);
        }
    }
}
