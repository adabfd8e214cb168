//! Starts and exits of an agent's process, and the state that each leaves behind.

use caprock_agent_core::{Agent, ContainerProbe, Input, Recovered, containers_in};
use caprock_model::{ContainerId, marks};

use super::container::State;
use crate::event::Event;
use crate::network::End;
use crate::node::Node;
use crate::world::World;

impl World {
    /// Starts the agent's process from the state on its disk.
    pub fn start_agent(&mut self, agent: usize) {
        if self.agents[agent].process.alive {
            return;
        }
        self.note(|| format!("agent {agent} starts"));
        let records = self.agents[agent].disk.records();
        // A crash may have lost the write that discarded the ID, so take the ID from the disk.
        if let Some(id) = records.iter().find_map(|(_, value)| super::id_in(value)) {
            marks::reach_if(
                "agent_starts_with_an_id_that_it_had_discarded",
                self.agents[agent].id != id,
            );
            self.agents[agent].id = id;
        }
        self.harm(agent);
        let host = &mut self.agents[agent];
        host.process.alive = true;
        let rebooted = host.rebooted;
        host.core = Agent::new(host.config.clone());
        let stored = match containers_in(&records) {
            Ok(stored) => stored,
            Err(error) => return self.end_agent(agent, &error.to_string()),
        };
        let probe = |container: &ContainerId| {
            let found = host.containers.get(container);
            let state = found.map_or(State::Unknown, |found| found.state);
            ContainerProbe {
                container: container.clone(),
                alive: matches!(state, State::Starting | State::Running),
                pid: found.map(|found| found.pid),
                wait_status: match state {
                    State::Ended(status) => Some(status),
                    _ => None,
                },
                was_signalled: false,
                limitation: None,
                used: Default::default(),
                prologue_failed: false,
                networks: Vec::new(),
            }
        };
        let containers: Vec<_> = stored.iter().map(|known| probe(&known.container)).collect();
        let known = stored.iter().map(|known| known.container.clone());
        let known: std::collections::BTreeSet<ContainerId> = known.collect();
        self.destroy_unknown(agent, &known);
        let recovered = Recovered {
            records,
            containers,
            rebooted,
        };
        self.step_agent(agent, Input::Start(recovered));
        for member in 0..self.members.len() {
            self.dial_again(agent, member);
        }
        let life = self.agents[agent].process.life;
        self.after(1, Event::CheckCertificateRenewal { agent, life });
        if self.agents[agent].pressure_until.is_some() {
            self.after(0, Event::Measure { agent, life });
        }
    }

    /// Kills the containers that do not appear in the agent's records.
    fn destroy_unknown(&mut self, agent: usize, known: &std::collections::BTreeSet<ContainerId>) {
        let containers = self.agents[agent].containers.iter();
        let strays = containers.filter(|(id, found)| found.is_alive() && !known.contains(*id));
        let strays: Vec<ContainerId> = strays.map(|(id, _)| id.clone()).collect();
        for stray in strays {
            self.end_container(agent, &stray, 9);
        }
    }

    /// Makes the process exit by itself, after which its supervisor restarts it.
    pub fn end_agent(&mut self, agent: usize, why: &str) {
        self.note(|| format!("agent {agent} exits: {why}"));
        self.agents[agent].failed_starts += 1;
        if self.agents[agent].failed_starts > 3 && !self.agents[agent].disk.full {
            // An operator reads the error and clears the work directory.
            self.wipe_agent(agent);
        }
        self.kill_agent(agent);
        let again = self.case.pace.tick() * 5;
        self.restart_later(Node::Agent(agent), again);
    }

    /// Kills the agent's process. Its containers keep running.
    pub fn kill_agent(&mut self, agent: usize) {
        if !self.agents[agent].process.alive {
            return;
        }
        self.harm(agent);
        for (pipe, end) in self.network.pipes_of(Node::Agent(agent)) {
            self.close_pipe(pipe, end);
        }
        let host = &mut self.agents[agent];
        host.process.die();
        host.links.clear();
        host.timers.clear();
        host.by_time.clear();
        host.pending.clear();
        host.connections.clear();
        host.requests.clear();
        host.disk.crash(&mut self.rngs.faults);
        self.observe_lost(agent);
        self.executors_lose_agent(agent);
    }

    pub fn crash_agent(&mut self, agent: usize, back: i64) {
        self.note(|| format!("agent {agent} crashes"));
        self.kill_agent(agent);
        self.restart_later(Node::Agent(agent), back);
    }

    /// Reboots the machine, which kills everything on it without closing connections.
    pub fn reboot_agent(&mut self, agent: usize, back: i64) {
        self.note(|| format!("agent {agent}'s machine goes down"));
        self.ruin(agent);
        for (pipe, end) in self.network.pipes_of(Node::Agent(agent)) {
            self.end_pipe(pipe, end);
            let keepalive = self.case.pace.keepalive();
            let after = self.rngs.network.between(keepalive, 2 * keepalive);
            let end = End::Server;
            self.after(after, Event::Suspect { pipe, end });
        }
        self.agents[agent].disk.lose_power();
        self.oracles.updates.forget_cached(agent);
        self.kill_agent(agent);
        self.agents[agent].containers.clear();
        self.agents[agent].rebooted = true;
        self.restart_later(Node::Agent(agent), back);
    }

    /// Erases the agent's disk.
    pub fn wipe_agent(&mut self, agent: usize) {
        self.note(|| format!("agent {agent} has lost its disk"));
        self.ruin(agent);
        self.agents[agent].disk.wipe();
        self.agents[agent].volumes.clear();
        self.agents[agent].markers.clear();
        self.agents[agent].has_lost_reservations = false;
        self.oracles.terms.forget(agent);
        self.agents[agent].id.clear();
        self.agents[agent].certificate = None;
    }

    pub fn restart_later(&mut self, node: Node, after: i64) {
        let life = self.process(node).map_or(0, |process| process.life);
        self.after(after, Event::Restart { node, life });
    }
}
