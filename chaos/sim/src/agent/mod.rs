//! Agents: the real state machine, a disk, and containers that outlive the agent's process.

pub mod container;
pub mod disk;
pub mod executor;
mod lifecycle;
pub mod machine;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use caprock_agent_core::checkpoint::{Key, decode};
use caprock_agent_core::effect::take_early;
use caprock_agent_core::{
    Agent, Config, Effect, Effects, Input, LinkId, Moment, Reply, RequestId, TimerKey, Volume,
    Write,
};
use caprock_model::{ContainerId, Millis};
use caprock_proto::caprock::checkpoint::record::Record;
use caprock_proto::caprock::session::{FromMaster, from_master, order};

use crate::certificates::Certificate;
use crate::event::Event;
use crate::network::{End, Payload, PipeId};
use crate::node::{Node, Process};
use crate::pace::Pace;
use crate::rng::Rng;
use crate::world::World;
use container::Container;
use disk::Disk;

/// The machine of an agent.
#[derive(Debug)]
pub struct AgentHost {
    pub process: Process,
    pub core: Agent,
    pub config: Config,
    pub disk: Disk,
    /// The ID under which the agent was admitted, as stored on its disk.
    pub id: String,
    pub certificate: Option<Certificate>,
    /// The open connections, by member.
    pub links: BTreeMap<usize, PipeId>,
    timers: BTreeMap<TimerKey, Millis>,
    by_time: BTreeSet<(Millis, TimerKey)>,
    pub containers: BTreeMap<ContainerId, Container>,
    /// Executors' streams.
    pub connections: BTreeMap<u64, ContainerId>,
    pub requests: BTreeMap<u64, ContainerId>,
    /// The effects that wait for the checkpoint to be synced.
    pending: Effects,
    /// The number of consecutive failed starts.
    pub failed_starts: u32,
    /// Whether the machine has rebooted since the agent last synced its disk.
    pub rebooted: bool,
    /// The directories of persistent volumes.
    pub volumes: BTreeSet<Volume>,
    /// The tokens of the volumes that have a marker.
    markers: BTreeSet<String>,
    /// Whether the record of its reservations and volumes was destroyed.
    pub has_lost_reservations: bool,
    /// Whether it has been resized so that its reservations may not fit.
    pub may_be_too_small: bool,
    /// When the last shortage of disk space ends.
    pub pressure_until: Option<i64>,
    /// The arrival time of the last container event, which keeps these events in order.
    pub reported_at: i64,
    /// The time of the last disturbance that its leader may have noticed.
    pub disturbed_at: i64,
}

impl AgentHost {
    pub fn new(pace: Pace, number: usize, mut process: Process, rng: &mut Rng) -> Self {
        let cpus = 1 + rng.below(4);
        let config = pace.agent(number, cpus, rng.chance(80));
        process.alive = false;
        Self {
            process,
            core: Agent::new(config.clone()),
            config,
            disk: Disk::default(),
            id: String::new(),
            certificate: None,
            links: BTreeMap::new(),
            timers: BTreeMap::new(),
            by_time: BTreeSet::new(),
            containers: BTreeMap::new(),
            connections: BTreeMap::new(),
            requests: BTreeMap::new(),
            pending: Effects::new(),
            failed_starts: 0,
            rebooted: false,
            volumes: BTreeSet::new(),
            markers: BTreeSet::new(),
            has_lost_reservations: false,
            may_be_too_small: false,
            pressure_until: None,
            reported_at: 0,
            disturbed_at: 0,
        }
    }

    /// Completes a checkpoint, and returns whether everything is synced.
    fn finish_write(&mut self) -> bool {
        // The first checkpoint after a reboot is followed by a synced write of the boot ID.
        self.disk.needs_sync |= std::mem::take(&mut self.rebooted);
        self.disk.finish()
    }

    fn member_of(&self, pipe: PipeId) -> Option<usize> {
        let mut links = self.links.iter();
        links
            .find(|(_, link)| **link == pipe)
            .map(|(member, _)| *member)
    }

    fn set_timer(&mut self, at: Millis, key: TimerKey) {
        if let Some(earlier) = self.timers.insert(key.clone(), at) {
            self.by_time.remove(&(earlier, key.clone()));
        }
        self.by_time.insert((at, key));
    }

    fn pop_due(&mut self, now: Millis) -> Option<TimerKey> {
        let (at, _) = self.by_time.first()?;
        if *at > now {
            return None;
        }
        let (_, key) = self.by_time.pop_first()?;
        self.timers.remove(&key);
        Some(key)
    }
}

fn link_id(member: usize) -> LinkId {
    LinkId(u32::try_from(member).unwrap_or(u32::MAX))
}

impl World {
    /// Steps an agent's state machine and carries out its effects as the real shell does: only
    /// after its checkpoint is on disk.
    pub fn step_agent(&mut self, agent: usize, input: Input) {
        self.note(|| format!("agent {agent} <- {input:?}"));
        let entropy = self.rngs.agents.u128();
        let host = &mut self.agents[agent];
        let paused = host.process.clock.paused(self.now);
        let moment = Moment {
            now: host.process.clock.running(self.now),
            entropy,
        };
        let mut out = Effects::new();
        host.core.set_paused(paused);
        host.core.step(moment, input, &mut out);
        self.stats.steps += 1;
        self.observe_agent(agent, &out);
        let mut rest = Effects::with_capacity(out.len());
        let mut wrote = false;
        for effect in out {
            match effect {
                Effect::Checkpoint(writes) => {
                    self.note(|| format!("agent {agent} -> writes {} records", writes.len()));
                    wrote = true;
                    self.write(agent, &writes);
                }
                other => rest.push(other),
            }
        }
        if !self.agents[agent].process.alive {
            return;
        }
        let slow = self.agents[agent].disk.slow_ms;
        let latency = match wrote {
            true if slow > 0 => self.rngs.agents.between(0, slow),
            true if self.rngs.agents.chance(20) => self.rngs.agents.between(0, 4),
            _ => 0,
        };
        if latency == 0 {
            let is_synced = self.agents[agent].finish_write();
            self.observe_written(agent, is_synced);
            return self.carry_out_of_agent(agent, rest);
        }
        if self.agents[agent].disk.needs_sync {
            self.carry_out_of_agent(agent, take_early(&mut rest));
        }
        let host = &mut self.agents[agent];
        host.pending = rest;
        host.process.busy = true;
        let life = host.process.life;
        self.after(latency, Event::DiskDone { agent, life });
    }

    fn write(&mut self, agent: usize, writes: &[Write]) {
        if self.agents[agent].disk.full {
            // The agent must not act on a checkpoint that is not on disk: the next process
            // recovers from what is there.
            return self.end_agent(agent, "the disk is full");
        }
        self.agents[agent].disk.append(writes);
        for write in writes {
            if write.key == Key::Identity {
                self.agents[agent].id = write.value.as_ref().and_then(id_in).unwrap_or_default();
            }
        }
    }

    pub fn disk_done(&mut self, agent: usize, life: u32) {
        let host = &mut self.agents[agent];
        if !host.process.lives(life) {
            return;
        }
        if host.process.paused {
            let event = Event::DiskDone { agent, life };
            return self.after(20, event);
        }
        let is_synced = host.finish_write();
        host.process.busy = false;
        let pending = std::mem::take(&mut host.pending);
        self.observe_written(agent, is_synced);
        self.carry_out_of_agent(agent, pending);
        self.resume_process(Node::Agent(agent));
    }

    fn carry_out_of_agent(&mut self, agent: usize, effects: Effects) {
        let mut exit = None;
        for effect in effects {
            self.note(|| format!("agent {agent} -> {effect:?}"));
            match effect {
                Effect::ToMaster { link, message } => {
                    let pipe = self.agents[agent].links.get(&(link.0 as usize)).copied();
                    if let Some(pipe) = pipe {
                        self.send(pipe, End::Server, Payload::ToMember(*message));
                    }
                }
                Effect::Reply { request, reply } => self.executor_answered(agent, request, &reply),
                Effect::Event { connection, event } => {
                    self.send_to_executor(agent, connection.0, Some(*event));
                }
                Effect::Close(connection) => self.send_to_executor(agent, connection.0, None),
                Effect::Launch(spec) => self.launch_container(agent, &spec),
                Effect::Signal { container, signal } => self.signal(agent, &container, signal),
                Effect::Wake { at, key } => self.set_agent_timer(agent, at, key),
                Effect::Exit { error } => exit = Some(error),
                Effect::TendVolume(work) => self.tend_volume(agent, work),
                Effect::SaveResults(spec) => self.save_results(agent, spec),
                Effect::StopSaving(container) => self.stop_saving(agent, &container),
                Effect::Checkpoint(_)
                | Effect::FollowMasters(_)
                | Effect::StartChecks { .. }
                | Effect::StopChecks(_)
                | Effect::LinkVolumes { .. }
                | Effect::UpdateContainer { .. }
                | Effect::CollectSandbox(_)
                | Effect::GiveGrace(_)
                | Effect::ProbeLaunch(_)
                | Effect::FreeDiskSpace { .. }
                | Effect::DeleteYoungSandboxes
                | Effect::Log(_) => {}
            }
        }
        if let Some(error) = exit {
            self.end_agent(agent, error.as_deref().unwrap_or("it is done"));
        }
    }

    fn set_agent_timer(&mut self, agent: usize, at: Millis, key: TimerKey) {
        self.agents[agent].set_timer(at, key);
        self.arm_agent(agent);
    }

    /// Wakes the agent when its first timer is due.
    pub fn arm_agent(&mut self, agent: usize) {
        let now = self.now;
        let host = &mut self.agents[agent];
        let Some((at, _)) = host.by_time.first() else {
            return;
        };
        let (when, life) = (
            host.process.clock.when_running(*at).max(now),
            host.process.life,
        );
        if host.process.arm(when) {
            let node = Node::Agent(agent);
            self.at(when, Event::Wake { node, life });
        }
    }

    pub fn wake_agent(&mut self, agent: usize) {
        let now = self.now;
        self.agents[agent].process.disarm(now);
        while !self.agents[agent].process.is_held() && self.agents[agent].process.alive {
            let host = &mut self.agents[agent];
            let local = host.process.clock.running(now);
            let Some(key) = host.pop_due(local) else {
                break;
            };
            self.step_agent(agent, Input::Timer(key));
        }
        let process = &self.agents[agent].process;
        if process.is_held() {
            // The remaining inputs wait until the process resumes.
            let (node, life) = (Node::Agent(agent), process.life);
            let backlog = &mut self.agents[agent].process.backlog;
            backlog.push_back(Event::Wake { node, life });
        } else {
            self.arm_agent(agent);
        }
    }

    /// Connects to one member with retries, as the real shell does.
    pub fn dial(&mut self, agent: usize, life: u32, member: usize) {
        let host = &self.agents[agent];
        if !host.process.lives(life) {
            return;
        }
        let (here, there) = (Node::Agent(agent), Node::Member(member));
        let open = host.links.contains_key(&member);
        let reached = self.members[member].process.alive && self.network.talk(here, there);
        if !open && reached && self.is_admitted(agent) {
            let pipe = self.open_pipe(here, there);
            self.agents[agent].links.insert(member, pipe);
            self.step_agent(agent, Input::LinkUp(link_id(member)));
            return;
        }
        if !open && self.members[member].present {
            self.dial_again(agent, member);
        }
    }

    pub fn dial_again(&mut self, agent: usize, member: usize) {
        let life = self.agents[agent].process.life;
        let longest = self.case.pace.keepalive() / 4;
        let after = self.rngs.agents.between(longest / 4, longest);
        self.after(
            after,
            Event::Dial {
                agent,
                life,
                member,
            },
        );
    }

    pub fn deliver_to_agent(&mut self, agent: usize, pipe: PipeId, message: FromMaster) {
        let Some(member) = self.agents[agent].member_of(pipe) else {
            return;
        };
        self.oracles.leaderships.note_to_agent(pipe, &message);
        match &message.message {
            Some(from_master::Message::Order(given)) => {
                self.oracles.terms.expect(Some(message.term));
                let acknowledged = match &given.order {
                    Some(order::Order::Acknowledge(one)) => Some(one.uuid.clone()),
                    _ => None,
                };
                self.oracles.updates.expect(acknowledged);
                if let Some(order) = &given.order {
                    self.observe_order(agent, order);
                }
            }
            Some(from_master::Message::Attached(_)) => {
                self.agents[agent].failed_starts = 0;
                self.oracles.conditions.note_attached(pipe);
            }
            _ => {}
        }
        let link = link_id(member);
        self.step_agent(agent, Input::Master { link, message });
    }

    pub fn agent_pipe_ended(&mut self, agent: usize, pipe: PipeId) {
        let Some(member) = self.agents[agent].member_of(pipe) else {
            return;
        };
        self.agents[agent].links.remove(&member);
        self.step_agent(agent, Input::LinkDown(link_id(member)));
        if self.agents[agent].process.alive {
            self.dial_again(agent, member);
        }
    }

    fn executor_answered(&mut self, agent: usize, request: RequestId, reply: &Reply) {
        if let Some(container) = self.agents[agent].requests.remove(&request.0) {
            self.handle_executor_reply(agent, &container, reply);
        }
    }
}

/// Returns the agent's ID if this is its identity record.
fn id_in(record: &bytes::Bytes) -> Option<String> {
    match decode(record) {
        Ok(Record::Identity(identity)) => Some(identity.agent_id),
        _ => None,
    }
}
