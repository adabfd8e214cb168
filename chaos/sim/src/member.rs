//! The members: the real state machine of a leader and the real registry, in a minimal shell.

use std::collections::BTreeMap;

use caprock_leader::{
    AgentSessionId, Applied, Effect, Effects, Input, Leader, ProposalFailure, ProposalId, Reply,
    RequestId, SessionId, Term, TimerKey,
};
use caprock_model::Millis;
use caprock_proto::caprock::session::{FromMaster, Hello, Standing, from_agent, from_master};
use caprock_proto::mesos::v1::{Address, MasterInfo};
use caprock_quorum::LeadershipId;
use caprock_registry::{LogIndex, Outcome, Registry};

use crate::event::Event;
use crate::jobs::Runner;
use crate::network::{End, Payload, PipeId};
use crate::node::{Node, Process};
use crate::oracle::property;
use crate::snapshot::Snapshot;
use crate::world::World;

/// One member of the quorum.
#[derive(Debug)]
pub struct Member {
    pub process: Process,
    /// Whether it belongs to the quorum, as a voter or a learner.
    pub present: bool,
    pub leader: Leader,
    pub registry: Registry,
    /// The job runner, while this member leads.
    pub runner: Option<Box<Runner>>,
    /// The states that the standby of its job runner has seen.
    pub followed: Vec<Registry>,
    /// The length of the applied log.
    pub applied: usize,
    /// The length of the log on disk.
    pub stored: usize,
    pub snapshot: Option<Snapshot>,
    pub disk_full: bool,
    /// Whether it answers heartbeats, but stores no entry.
    pub disk_hangs: bool,
    /// Whether it has caught up with the commit index at least once since its disk was empty.
    pub caught_up: bool,
    /// The leadership that it believes to hold.
    pub office: Option<LeadershipId>,
    /// The number of leaderships that this process has begun.
    pub serial: u64,
    pub known_term: Term,
    /// The member's unapplied proposals, keyed by the length that the log has once each is
    /// appended.
    pub waiting: BTreeMap<usize, ProposalId>,
    /// The arrival time of the last proposal result, which keeps the results in order.
    answered_at: i64,
    timers: BTreeMap<(Millis, u64), TimerKey>,
    next_timer: u64,
    /// The open agent sessions.
    pub hellos: BTreeMap<PipeId, Hello>,
}

impl Member {
    pub fn new(leader: Leader, registry: Registry, process: Process) -> Self {
        Self {
            process,
            present: true,
            leader,
            registry,
            runner: None,
            followed: Vec::new(),
            applied: 0,
            stored: 0,
            snapshot: None,
            disk_full: false,
            disk_hangs: false,
            caught_up: true,
            office: None,
            serial: 0,
            known_term: 0,
            waiting: BTreeMap::new(),
            answered_at: 0,
            timers: BTreeMap::new(),
            next_timer: 0,
            hellos: BTreeMap::new(),
        }
    }

    /// Returns whether its vote counts. A member that has lost its disk has forgotten its vote.
    pub fn votes(&self) -> bool {
        self.present && self.caught_up && !self.disk_full
    }

    /// Returns the term in which it believes itself to be the leader.
    pub fn term_in_office(&self) -> Option<Term> {
        self.office.map(|it| it.term)
    }

    /// Drops all in-memory state.
    pub fn forget(&mut self) {
        (self.office, self.serial) = (None, 0);
        self.runner = None;
        self.followed.clear();
        self.waiting.clear();
        self.answered_at = 0;
        self.timers.clear();
        self.hellos.clear();
    }
}

fn master_info(member: usize, id: String) -> MasterInfo {
    let port = 5050 + member as u32;
    MasterInfo {
        id,
        ip: 0x0100_007f,
        port,
        hostname: Some("localhost".to_owned()),
        address: Some(Address {
            hostname: Some("localhost".to_owned()),
            ip: Some("127.0.0.1".to_owned()),
            port: 5050,
        }),
        ..MasterInfo::default()
    }
}

impl World {
    /// Applies the member's log up to position `upto`.
    pub fn catch_up(&mut self, member: usize, upto: usize) {
        while self.members[member].applied < upto {
            let at = self.members[member].applied;
            let index = at as LogIndex + 1;
            let entry = self.quorum.log[at].clone();
            let outcome = match &entry {
                None => None,
                Some(entry) => match self.members[member].registry.apply(index, entry) {
                    Ok(outcome) => Some(outcome),
                    Err(error) => {
                        return self.fail(property::APPLIES, format!("entry {index}: {error}"));
                    }
                },
            };
            self.members[member].applied += 1;
            if let (Some(entry), Some(outcome)) = (entry, outcome) {
                self.observe_applied(member, index, &entry, &outcome);
                self.log_applied(member, index, outcome);
            }
            // Elections then find standbys that are current, and others that lag.
            if index.is_multiple_of(7) {
                let state = &mut self.members[member];
                state.leader.stand_by(&state.registry);
                if state.runner.is_none() && !self.case.job_requests.is_empty() {
                    state.followed.push(state.registry.clone());
                }
            }
            self.runner_sees_entry(member);
            self.snapshot_if_due(member);
        }
    }

    fn log_applied(&mut self, member: usize, index: LogIndex, outcome: Outcome) {
        self.note(|| format!("member {member} applied {index}: {outcome:?}"));
        let Some(id) = self.members[member].waiting.remove(&(index as usize)) else {
            return;
        };
        self.answer(member, id, Ok(Applied { index, outcome }));
    }

    /// Reports a proposal's result to the leader, in proposal order.
    pub fn answer(
        &mut self,
        member: usize,
        id: ProposalId,
        result: Result<Applied, ProposalFailure>,
    ) {
        let delay = self.rngs.quorum.between(0, 4);
        let now = self.now;
        let state = &mut self.members[member];
        state.answered_at = state.answered_at.max(now + delay);
        let (at, life) = (state.answered_at, state.process.life);
        let Some(office) = state.office else {
            return;
        };
        self.at(
            at,
            Event::Answer {
                member,
                life,
                office,
                id,
                result,
            },
        );
    }

    /// Begins a leadership in the current term.
    pub fn take_office(&mut self, member: usize, resumes: bool) {
        let state = &mut self.members[member];
        state.serial += 1;
        let (term, serial) = (self.quorum.term, state.serial);
        state.office = Some(LeadershipId { term, serial });
        state.known_term = term;
        let id = match resumes {
            true => format!("master-{term}.{serial}"),
            false => format!("master-{term}"),
        };
        let master = master_info(member, id);
        // With slow turns, the leader announces itself to one agent after another.
        for other in 0..self.members.len() {
            if (other != member) == self.case.has_slow_turns() {
                self.announce(other);
            }
        }
        self.step_member(
            member,
            Input::Elected {
                term,
                serial,
                master,
            },
        );
        self.start_runner(member);
        self.observe_office(member);
    }

    /// Steps down: all streams and requests end, but agent sessions stay open.
    pub fn leave_office(&mut self, member: usize) {
        self.members[member].runner = None;
        self.step_member(member, Input::Deposed);
        self.members[member].office = None;
        self.members[member].waiting.clear();
        self.members[member].timers.clear();
        let hellos = self.members[member].hellos.clone();
        for (pipe, hello) in hellos {
            let session = AgentSessionId(pipe);
            self.step_member(member, Input::AgentConnected { session, hello });
        }
        self.end_schedulers(member);
        self.announce(member);
    }

    fn end_schedulers(&mut self, member: usize) {
        for (pipe, end) in self.network.pipes_of(Node::Member(member)) {
            let client = self.network.pipes[&pipe].node(End::Client);
            if matches!(client, Node::Scheduler(_)) {
                self.close_pipe(pipe, end);
            }
        }
        let open: Vec<RequestId> = self
            .requests
            .iter()
            .filter(|(_, request)| request.member == member && request.taken)
            .map(|(id, _)| *id)
            .collect();
        for request in open {
            self.reply(member, request, Reply::Unavailable("no leader".to_owned()));
        }
    }

    /// Tells every agent whether this member is the leader.
    fn announce(&mut self, member: usize) {
        let pipes: Vec<PipeId> = self.members[member].hellos.keys().copied().collect();
        for pipe in pipes {
            if !self.skips_notice(member) {
                self.send_standing(member, pipe);
            }
        }
    }

    fn send_standing(&mut self, member: usize, pipe: PipeId) {
        let state = &self.members[member];
        let standing = Standing {
            is_leader: state.office.is_some(),
            cluster_id: state.registry.cluster_id().unwrap_or_default().to_owned(),
            ..Standing::default()
        };
        self.send_to_agent(member, pipe, from_master::Message::Standing(standing));
    }

    fn send_to_agent(&mut self, member: usize, pipe: PipeId, message: from_master::Message) {
        self.observe_sent(member, pipe, &message);
        let state = &self.members[member];
        let term = state.term_in_office().unwrap_or(state.known_term);
        let message = FromMaster {
            term,
            serial: state.office.map_or(0, |it| it.serial),
            epoch: 1,
            leader_id: state.office.map_or(0, |_| member as u64 + 1),
            message: Some(message),
        };
        self.send(pipe, End::Client, Payload::ToAgent(message));
    }

    /// Handles a message from an agent's session.
    pub fn deliver_to_member(&mut self, member: usize, pipe: PipeId, message: from_agent::Message) {
        let session = AgentSessionId(pipe);
        self.note_from_agent(member, pipe, &message);
        if let from_agent::Message::Health(report) = &message {
            let has_conditions = !report.conditions.is_empty();
            self.oracles.conditions.note_report(pipe, has_conditions);
        }
        if let from_agent::Message::InSync(notice) = &message {
            self.oracles.conditions.note_sync(pipe, &notice.agent_id);
        }
        match message {
            from_agent::Message::Hello(hello) => {
                self.members[member].hellos.insert(pipe, hello.clone());
                self.send_standing(member, pipe);
                self.step_member(member, Input::AgentConnected { session, hello });
            }
            message => self.step_member(member, Input::AgentMessage { session, message }),
        }
    }

    /// Handles the closing of a member's end of a pipe.
    pub fn member_pipe_ended(&mut self, member: usize, pipe: PipeId, client: Node) {
        let leads = self.members[member].office.is_some();
        let known = self.members[member].hellos.remove(&pipe).is_some();
        match client {
            Node::Agent(_) if known => {
                self.step_member(member, Input::AgentDisconnected(AgentSessionId(pipe)));
            }
            Node::Scheduler(_) | Node::Member(_) if leads => {
                self.step_member(member, Input::SessionClosed(SessionId(pipe)));
            }
            _ => {}
        }
    }

    /// Runs one step of a member's leader state machine and executes its effects, as the real shell
    /// would.
    pub fn step_member(&mut self, member: usize, input: Input) {
        self.note(|| format!("member {member} <- {input:?}"));
        let mut out = Effects::new();
        let state = &mut self.members[member];
        let now = state.process.clock.running(self.now);
        state
            .leader
            .set_paused(state.process.clock.paused(self.now));
        self.oracles.conditions.note_input(member, now, &input);
        state.leader.step(&state.registry, now, input, &mut out);
        self.stats.steps += 1;
        self.observe_step(member, &out);
        self.runner_receives(member, &out);
        for effect in out {
            self.note(|| format!("member {member} -> {effect:?}"));
            match effect {
                Effect::Propose { proposal, entry } => self.propose(member, proposal, *entry),
                Effect::Reply { request, reply } => self.reply(member, request, reply),
                Effect::Event { session, event } => {
                    self.send(session.0, End::Client, Payload::Event(event));
                }
                Effect::Close(session) => self.close_pipe(session.0, End::Server),
                Effect::ToAgent { session, message } => {
                    self.send_to_agent(member, session.0, *message);
                }
                Effect::Order { session, order } => {
                    self.send_to_agent(member, session.0, order.to_message());
                }
                Effect::CloseAgent(session) => {
                    self.members[member].hellos.remove(&session.0);
                    self.close_pipe(session.0, End::Server);
                }
                Effect::Wake { at, key } => self.add_timer(member, at, key),
                Effect::WakeJobRunner | Effect::Log(_) => {}
            }
        }
    }

    fn add_timer(&mut self, member: usize, at: Millis, key: TimerKey) {
        let state = &mut self.members[member];
        state.next_timer += 1;
        state.timers.insert((at, state.next_timer), key);
        self.arm_member(member);
    }

    /// Wakes the member when its first timer is due.
    pub fn arm_member(&mut self, member: usize) {
        let now = self.now;
        let state = &mut self.members[member];
        let Some(((at, _), _)) = state.timers.first_key_value() else {
            return;
        };
        let (when, life) = (
            state.process.clock.when_running(*at).max(now),
            state.process.life,
        );
        if state.process.arm(when) {
            let node = Node::Member(member);
            self.at(when, Event::Wake { node, life });
        }
    }

    pub fn wake_member(&mut self, member: usize) {
        let now = self.now;
        self.members[member].process.disarm(now);
        loop {
            let state = &mut self.members[member];
            let local = state.process.clock.running(now);
            let due = state
                .timers
                .first_entry()
                .filter(|entry| entry.key().0 <= local);
            let Some(key) = due.map(std::collections::btree_map::OccupiedEntry::remove) else {
                break;
            };
            if state.office.is_some() {
                self.step_member(member, Input::Timer(key));
            }
        }
        self.arm_member(member);
    }
}
