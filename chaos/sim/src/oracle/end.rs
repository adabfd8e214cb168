//! The final checks: after the faults have stopped, all work has finished.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use caprock_model::FrameworkId;

use super::property::LIVENESS;
use crate::node::Node;
use crate::world::World;

impl World {
    pub fn judge_end(&mut self) {
        if self.violation.is_some() {
            return;
        }
        let Some(leader) = self.quorum.leader else {
            return self.fail(LIVENESS, "there is no leader".to_owned());
        };
        self.judge_soundness(leader);
        for member in 0..self.members.len() {
            if !self.members[member].present || self.violation.is_some() {
                continue;
            }
            let state = &self.members[member];
            if state.applied < self.quorum.committed {
                let text = format!(
                    "member {member} has applied {} of {} entries",
                    state.applied, self.quorum.committed
                );
                return self.fail(LIVENESS, text);
            }
            self.judge_state(member);
        }
        let open: Vec<_> = self
            .requests
            .iter()
            .filter(|(_, request)| request.taken)
            .collect();
        if !open.is_empty() {
            let text = format!("unanswered: {open:#?}");
            return self.fail(LIVENESS, text);
        }
        // Run these checks first, because their reports are more specific than a report of
        // unfinished work.
        self.judge_launches();
        self.check_received();
        self.judge_views(leader);
        self.judge_volumes(leader);
        self.judge_conditions_cleared(leader);
        self.judge_withdrawals_cleared(leader);
        self.judge_frameworks(leader);
        self.judge_agents(leader);
        self.judge_deadlines(leader);
        self.judge_certificates(leader);
    }

    fn judge_frameworks(&mut self, leader: usize) {
        for number in self.case.frameworks.clone() {
            if self.violation.is_none()
                && let Err(text) = self.judge_framework(leader, number)
            {
                self.fail(LIVENESS, text);
            }
        }
    }

    fn judge_framework(&mut self, leader: usize, number: usize) -> Result<()> {
        let framework = &self.frameworks[number];
        let Some(id) = framework.id.clone() else {
            bail!("framework {number} is not subscribed");
        };
        if framework.stream.is_none() {
            bail!("framework {number}, {id}, has no stream");
        }
        let registry = &self.members[leader].registry;
        let Some(known) = registry.framework(&FrameworkId::from(id.as_str())) else {
            bail!("framework {id} is not in the log");
        };
        if !known.subscribed {
            bail!("framework {id} is not subscribed in the log");
        }
        if let Some(task) = known.tasks.values().next() {
            bail!("a task of {id} did not end: {task:#?}");
        }
        for (task, state) in &framework.tasks {
            if !state.over {
                bail!("{id} waits for {task}: {state:?}");
            }
        }
        Ok(())
    }

    fn judge_agents(&mut self, leader: usize) {
        if self.violation.is_some() {
            return;
        }
        if let Err(text) = self.check_agents(leader) {
            self.fail(LIVENESS, text);
        }
    }

    fn check_agents(&mut self, leader: usize) -> Result<()> {
        for number in 0..self.agents.len() {
            if !self.is_up(Node::Agent(number)) {
                bail!("agent {number} is down");
            }
            let host = &self.agents[number];
            let alive = host.containers.iter();
            if let Some((id, one)) = alive.clone().find(|(_, one)| one.is_alive()) {
                bail!("agent {number} still runs {id}: {one:#?}");
            }
        }
        let registry = &self.members[leader].registry;
        let ids: BTreeSet<&str> = self.agents.iter().map(|host| host.id.as_str()).collect();
        let present = registry
            .agents()
            .filter(|one| ids.contains(one.id.as_str()));
        for agent in present {
            if !agent.is_reachable() {
                bail!("{} is unreachable", agent.id);
            }
            if !agent.used.is_empty() {
                let executors: Vec<_> = agent.executors.keys().collect();
                bail!(
                    "{} of {} did not come back: {executors:?}",
                    agent.used,
                    agent.id
                );
            }
            if let Some(operation) = agent.operations.values().find(|one| one.is_pending()) {
                bail!("an operation did not end: {operation:?}");
            }
        }
        let connected = self.members[leader].leader.view().connected_agents;
        if connected.size() != self.agents.len() {
            bail!(
                "{} agents are attached, there are {}",
                connected.size(),
                self.agents.len()
            );
        }
        Ok(())
    }
}
