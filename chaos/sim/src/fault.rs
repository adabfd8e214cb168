//! Faults. Each is planned from the seed, starts at its scheduled time, and ends some time later.

use caprock_model::marks;

use crate::case::{Case, Planned};
use crate::event::Event;
use crate::network::End;
use crate::node::{Clock, Node, Process};
use crate::resumptions::Hang;
use crate::rng::Rng;
use crate::world::{MEMBERS_APART_MS, World};

/// One fault. Participant numbers are taken modulo the number of participants, and times are in
/// milliseconds.
#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    CrashLeader {
        back: i64,
    },
    /// The leader's machine loses its power, and with it the agent that has the leader's number.
    PowerOffLeader {
        back: i64,
    },
    CrashMember {
        member: usize,
        back: i64,
    },
    /// A master restarts with an empty disk.
    WipeMember {
        member: usize,
        back: i64,
    },
    /// A master restarts from its snapshot.
    UpgradeMember {
        member: usize,
    },
    /// The leader is paused, and resumes without noticing an election.
    PauseLeader {
        ms: i64,
    },
    PauseMember {
        member: usize,
        ms: i64,
    },
    /// All followers are paused, so that the leader may resume in the same term.
    HangFollowers(Hang),
    TransferLeader {
        to: usize,
    },
    FillMemberDisk {
        member: usize,
        ms: i64,
    },
    /// Other files fill a master's disk so far that only its log can still write.
    FillStore {
        member: usize,
        ms: i64,
    },
    /// A master finds one of its chunks damaged.
    DamageChunk {
        member: usize,
    },
    /// A client sends the chunks of a workspace, and never commits it.
    AbandonUpload {
        owner: usize,
    },
    /// A new master replaces the oldest one. Its store may be full at first.
    ReplaceMember {
        full_ms: Option<i64>,
    },
    /// An agent's process dies, and its containers keep running.
    CrashAgent {
        agent: usize,
        back: i64,
    },
    /// The machine reboots, which kills its containers and loses unsynced writes.
    RebootAgent {
        agent: usize,
        back: i64,
    },
    /// The machine reboots, and has other resources afterwards.
    ResizeAgent {
        agent: usize,
        size: usize,
        back: i64,
    },
    /// The disk has less free space than the agent requires.
    DiskPressure {
        agent: usize,
        ms: i64,
    },
    /// An agent has lost its checkpoints.
    WipeAgent {
        agent: usize,
        back: i64,
    },
    PauseAgent {
        agent: usize,
        ms: i64,
    },
    /// An agent kills its tasks, unregisters and exits.
    RetireAgent {
        agent: usize,
    },
    FillAgentDisk {
        agent: usize,
        ms: i64,
    },
    SlowAgentDisk {
        agent: usize,
        ms: i64,
    },
    /// One of an agent's checkpoints cannot be read.
    DamageAgentDisk {
        agent: usize,
        back: i64,
    },
    /// The process of a service's instance fails.
    CrashInstance {
        instance: usize,
    },
    /// A connection of an agent breaks.
    CutLink {
        agent: usize,
    },
    /// A scheduler's stream breaks.
    BreakStream {
        framework: usize,
    },
    CrashFramework {
        framework: usize,
        back: i64,
    },
    PauseFramework {
        framework: usize,
        ms: i64,
    },
    /// The two halves cannot reach each other; with `one_way`, only in one direction.
    Partition {
        halves: u64,
        one_way: bool,
        ms: i64,
    },
    /// One member is isolated from all other nodes.
    IsolateLeader {
        one_way: bool,
        ms: i64,
    },
    /// One agent cannot send to, or receive from, any other node.
    IsolateAgent {
        agent: usize,
        one_way: bool,
        ms: i64,
    },
    /// Two members cannot reach each other, but all other nodes reach both.
    SplitMembers {
        one: usize,
        other: usize,
        ms: i64,
    },
    JumpClock {
        node: u64,
        by: i64,
    },
    Lossy {
        percent: u64,
        ms: i64,
    },
}

/// Plans the faults of a seed. Some seeds have few.
pub fn plan(case: &Case, rng: &mut Rng) -> Vec<Planned<Fault>> {
    let tick = case.pace.tick();
    let pause = *rng.pick(&[3, 10, 25, 60]).unwrap_or(&10) * tick;
    let mut at = rng.between(tick, pause + 2 * tick);
    let mut planned = Vec::new();
    while at < case.trouble {
        let what = draw(tick, rng);
        let number = planned.len();
        planned.push(Planned { number, at, what });
        at += rng.between(tick, 2 * pause);
    }
    planned
}

fn draw(tick: i64, rng: &mut Rng) -> Fault {
    let who = rng.index(60);
    let (member, agent, framework) = (who, who, who);
    let short = rng.between(tick / 10, tick * 6);
    let long = rng.between(tick * 5, tick * 50);
    let time = if rng.chance(30) { long } else { short };
    let (back, ms) = (time, time);
    let one_way = rng.chance(40);
    match rng.below(100) {
        0..=7 => Fault::CrashLeader { back },
        8..=12 => Fault::CrashMember { member, back },
        13 | 14 => Fault::WipeMember { member, back },
        15..=17 => Fault::UpgradeMember { member },
        18..=21 => Fault::PauseLeader { ms },
        22 | 23 => Fault::PauseMember { member, ms },
        24..=30 => Fault::TransferLeader { to: who },
        31 => Fault::FillMemberDisk { member, ms },
        32..=39 => Fault::CrashAgent { agent, back },
        40..=42 => Fault::RebootAgent { agent, back },
        43 | 44 => Fault::WipeAgent { agent, back },
        45..=48 => Fault::PauseAgent { agent, ms },
        49 => Fault::RetireAgent { agent },
        50 | 51 => Fault::FillAgentDisk { agent, ms },
        52 | 53 => Fault::SlowAgentDisk { agent, ms },
        54 => Fault::DamageAgentDisk { agent, back },
        55..=62 => Fault::CutLink { agent },
        63..=67 => Fault::BreakStream { framework },
        68..=71 => Fault::CrashFramework { framework, back },
        72 | 73 => Fault::PauseFramework { framework, ms },
        74..=79 => {
            let halves = rng.draw();
            Fault::Partition {
                halves,
                one_way,
                ms,
            }
        }
        80..=84 => Fault::IsolateLeader { one_way, ms },
        85..=88 => Fault::IsolateAgent { agent, one_way, ms },
        89..=91 => {
            let other = rng.index(60);
            let one = who;
            Fault::SplitMembers { one, other, ms }
        }
        92..=94 => {
            let node = rng.draw();
            let far = rng.chance(20);
            let by = if far { tick * 100 } else { tick * 5 };
            let by = rng.between(-by, by);
            Fault::JumpClock { node, by }
        }
        _ => {
            let percent = 1 + rng.below(20);
            Fault::Lossy { percent, ms }
        }
    }
}

impl World {
    pub fn begin_fault(&mut self, number: usize) {
        let planned = self.case.faults.iter();
        let found = planned.clone().find(|planned| planned.number == number);
        let Some(fault) = found.map(|planned| planned.what.clone()) else {
            return;
        };
        if self.quiet {
            return;
        }
        self.note(|| format!("fault {number}: {fault:?}"));
        match fault {
            Fault::CrashInstance { instance } => self.crash_instance(instance),
            Fault::CutLink { agent } => self.cut_link(agent),
            Fault::BreakStream { framework } => {
                let framework = framework % self.frameworks.len().max(1);
                if framework < self.frameworks.len() {
                    self.hang_up(framework);
                }
            }
            Fault::CrashFramework { framework, back } => {
                if !self.frameworks.is_empty() {
                    self.crash_framework(framework % self.frameworks.len(), back);
                }
            }
            Fault::PauseFramework { framework, ms } => {
                if !self.frameworks.is_empty() {
                    self.pause(Node::Scheduler(framework % self.frameworks.len()), ms);
                }
            }
            Fault::Lossy { percent, ms } => {
                self.network.loss_percent = percent;
                self.after(ms, Event::Lossless);
            }
            Fault::JumpClock { node, by } => self.jump_clock(node, by),
            fault => self.begin_fault_of_member(fault),
        }
    }

    fn begin_fault_of_member(&mut self, fault: Fault) {
        let count = self.members.len();
        let leader = self.quorum.leader;
        match fault {
            Fault::CrashLeader { back } => {
                if let Some(member) = leader {
                    self.crash_for(member, back);
                }
            }
            Fault::PowerOffLeader { back } => {
                if let Some(member) = leader {
                    self.crash_for(member, back);
                    self.reboot_agent(member % self.agents.len(), back);
                }
            }
            Fault::CrashMember { member, back } => self.crash_for(member % count, back),
            Fault::WipeMember { member, back } => {
                let member = member % count;
                // A quorum of three does not survive the loss of two disks.
                let is_spare = self.can_spare_disk() && self.can_spare_store();
                if is_spare && self.members[member].caught_up {
                    self.crash_for(member, back);
                    self.wipe_member(member);
                }
            }
            Fault::UpgradeMember { member } => {
                if self.members[member % count].process.is_up() {
                    self.upgrade_member(member % count);
                }
            }
            Fault::PauseLeader { ms } => {
                if let Some(member) = leader {
                    self.pause(Node::Member(member), ms);
                }
            }
            Fault::PauseMember { member, ms } => self.pause(Node::Member(member % count), ms),
            Fault::HangFollowers(hang) => self.prepare_hang(hang),
            Fault::TransferLeader { to } => self.transfer(to),
            Fault::FillMemberDisk { member, ms } => {
                self.members[member % count].disk_full = true;
                let node = Node::Member(member % count);
                self.after(ms, Event::DiskFits { node });
                self.members_changed();
            }
            Fault::FillStore { member, ms } => self.fill_store(member % count, ms),
            Fault::DamageChunk { member } => self.damage_chunk(member % count),
            Fault::AbandonUpload { owner } => self.abandon_upload(owner),
            Fault::ReplaceMember { full_ms } => self.plan_replacement(full_ms),
            fault => self.begin_fault_of_agent(fault),
        }
    }

    fn begin_fault_of_agent(&mut self, fault: Fault) {
        let count = self.agents.len();
        match fault {
            Fault::CrashAgent { agent, back } => self.crash_agent(agent % count, back),
            Fault::RebootAgent { agent, back } => self.reboot_agent(agent % count, back),
            Fault::ResizeAgent { agent, size, back } => {
                self.resize_agent(agent % count, size, back);
            }
            Fault::DiskPressure { agent, ms } => self.begin_disk_pressure(agent % count, ms),
            Fault::WipeAgent { agent, back } => {
                self.crash_agent(agent % count, back);
                self.wipe_agent(agent % count);
            }
            Fault::PauseAgent { agent, ms } => {
                self.harm(agent % count);
                self.pause(Node::Agent(agent % count), ms);
            }
            Fault::RetireAgent { agent } => {
                let agent = agent % count;
                self.ruin(agent);
                let (life, input) = (
                    self.agents[agent].process.life,
                    Box::new(caprock_agent_core::Input::Retire),
                );
                self.after(0, Event::ContainerTold { agent, life, input });
            }
            Fault::FillAgentDisk { agent, ms } => {
                self.agents[agent % count].disk.full = true;
                let node = Node::Agent(agent % count);
                self.after(ms, Event::DiskFits { node });
            }
            Fault::SlowAgentDisk { agent, ms } => {
                self.harm(agent % count);
                self.agents[agent % count].disk.slow_ms = 200;
                let node = Node::Agent(agent % count);
                self.after(ms, Event::DiskFits { node });
            }
            Fault::DamageAgentDisk { agent, back } => {
                let agent = agent % count;
                self.ruin(agent);
                self.crash_agent(agent, back);
                let damaged = self.agents[agent].disk.damage(&mut self.rngs.faults);
                if damaged == Some(caprock_agent_core::Key::Converted) {
                    self.agents[agent].has_lost_reservations = true;
                }
                if damaged == Some(caprock_agent_core::Key::Fence) {
                    marks::reach("record_of_the_term_is_damaged");
                    self.oracles.terms.forget(agent);
                }
            }
            fault => self.begin_cut(fault),
        }
    }

    fn begin_cut(&mut self, fault: Fault) {
        let everybody = self.nodes();
        let without = |node: Node| -> Vec<Node> {
            let others = everybody.iter().copied();
            others.filter(|other| *other != node).collect()
        };
        let (one, other, one_way, ms) = match fault {
            Fault::Partition {
                halves,
                one_way,
                ms,
            } => {
                let is_left = |place: usize| halves >> (place % 64) & 1 == 1;
                let (left, right): (Vec<_>, Vec<_>) = everybody
                    .iter()
                    .enumerate()
                    .partition(|(place, _)| is_left(*place));
                let nodes = |half: Vec<(usize, &Node)>| -> Vec<Node> {
                    half.into_iter().map(|(_, node)| *node).collect()
                };
                (nodes(left), nodes(right), one_way, ms)
            }
            Fault::IsolateLeader { one_way, ms } => {
                let Some(leader) = self.quorum.leader else {
                    return;
                };
                let node = Node::Member(leader);
                (vec![node], without(node), one_way, ms)
            }
            Fault::IsolateAgent { agent, one_way, ms } => {
                let node = Node::Agent(agent % self.agents.len());
                (vec![node], without(node), one_way, ms)
            }
            Fault::SplitMembers { one, other, ms } => {
                let count = self.members.len();
                let (one, other) = (Node::Member(one % count), Node::Member(other % count));
                (vec![one], vec![other], false, ms)
            }
            _ => return,
        };
        let cut = self.cut_off(&one, &other);
        self.after(ms, Event::Heal { cut });
        if !one_way {
            let cut = self.cut_off(&other, &one);
            self.after(ms, Event::Heal { cut });
        }
        self.disturb_cut_off();
    }

    /// Returns all nodes in the network.
    pub fn nodes(&self) -> Vec<Node> {
        let members = (0..self.members.len()).map(Node::Member);
        let agents = (0..self.agents.len()).map(Node::Agent);
        let schedulers = (0..self.frameworks.len()).map(Node::Scheduler);
        let all = members.chain(agents).chain(schedulers);
        all.chain([Node::Operator]).collect()
    }

    fn crash_for(&mut self, member: usize, back: i64) {
        if self.members[member].process.alive {
            self.crash_member(member);
            self.restart_later(Node::Member(member), back);
        }
    }

    fn cut_link(&mut self, agent: usize) {
        let agent = agent % self.agents.len();
        let pipes: Vec<u64> = self.agents[agent].links.values().copied().collect();
        let Some(pipe) = self.rngs.faults.pick(&pipes).copied() else {
            return;
        };
        self.harm(agent);
        self.after(
            0,
            Event::Suspect {
                pipe,
                end: End::Client,
            },
        );
        self.break_pipe(pipe);
    }

    /// Resets the connection. Each end notices it after its own delay.
    fn break_pipe(&mut self, pipe: u64) {
        for end in [End::Client, End::Server] {
            let after = self.rngs.network.between(0, 20);
            let payload = Box::new(crate::network::Payload::End);
            let to = end;
            self.after(after, Event::Arrive { pipe, to, payload });
        }
    }

    pub fn pause(&mut self, node: Node, ms: i64) {
        let now = self.now;
        let Some(process) = self.process(node) else {
            return;
        };
        if !process.alive || process.paused {
            return;
        }
        process.paused = true;
        process.clock.pause(now);
        process.pauses += 1;
        let pauses = process.pauses;
        self.note(|| format!("{node} is paused for {ms} ms"));
        self.after(ms, Event::Resume { node, pauses });
        if let Node::Member(member) = node {
            self.miss_heartbeats(member);
            self.members_changed();
        }
    }

    pub fn resume(&mut self, node: Node, pauses: u32) {
        let now = self.now;
        let Some(process) = self.process(node) else {
            return;
        };
        if !process.paused || process.pauses != pauses {
            return;
        }
        process.paused = false;
        let paused_at = process.clock.resume(now);
        self.note_pause(node, paused_at);
        self.note(|| format!("{node} resumes"));
        if let Node::Agent(agent) = node {
            self.harm(agent);
        }
        self.resume_process(node);
        if matches!(node, Node::Member(_)) {
            self.members_changed();
        }
    }

    pub fn restart(&mut self, node: Node, life: u32) {
        let waits = self
            .process(node)
            .is_some_and(|process| !process.alive && process.life == life);
        match node {
            Node::Member(member) if waits => self.start_member(member),
            Node::Agent(agent) if waits => self.start_agent(agent),
            Node::Scheduler(framework) if waits => self.start_framework(framework),
            _ => {}
        }
    }

    pub fn disk_fits(&mut self, node: Node) {
        match node {
            Node::Member(member) => {
                self.members[member].disk_full = false;
                self.members[member].disk_hangs = false;
                self.members_changed();
            }
            Node::Agent(agent) => {
                self.agents[agent].disk.full = false;
                self.agents[agent].disk.slow_ms = 0;
            }
            Node::Scheduler(_) | Node::Operator => {}
        }
    }

    fn jump_clock(&mut self, choice: u64, by: i64) {
        let (members, agents) = (self.members.len(), self.agents.len());
        let at = choice as usize % (members + agents);
        let node = if at < members {
            Node::Member(at)
        } else {
            Node::Agent(at - members)
        };
        if let Some(process) = self.process(node) {
            process.clock.offset += by;
        }
    }

    /// Adds a member with an empty disk to the quorum.
    pub fn add_member(&mut self) {
        let number = self.members.len();
        if self.quorum.voters.len() > 4 {
            return;
        }
        self.note(|| format!("member {number} joins"));
        let leader = caprock_leader::Leader::new(self.case.leader(number));
        let registry = caprock_registry::Registry::new(caprock_registry::Limits::default());
        let offset = (self.rngs.faults).between(-MEMBERS_APART_MS, MEMBERS_APART_MS);
        let process = Process::running(Clock::ahead_by(offset));
        let mut member = crate::member::Member::new(leader, registry, process);
        member.caught_up = false;
        self.members.push(member);
        self.add_learner(number);
        for agent in 0..self.agents.len() {
            if self.agents[agent].process.alive {
                self.dial_again(agent, number);
            }
        }
    }
}
