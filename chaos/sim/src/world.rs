//! The simulated world: its processes, its queue of events, and the loop that handles them.

use std::collections::{BTreeMap, BTreeSet};

use caprock_leader::{Leader, RequestId};
use caprock_model::marks;
use caprock_registry::{Limits, Registry};

use crate::agent::AgentHost;
use crate::case::Case;
use crate::event::Event;
use crate::framework::Framework;
use crate::jobs::User;
use crate::member::Member;
use crate::network::{End, Network, Payload, PipeId};
use crate::node::{Clock, Node, Process};
use crate::oracle::{Oracles, Violation};
use crate::queue::Queue;
use crate::quorum::Quorum;
use crate::request::Request;
use crate::rng::Rng;
use crate::store::Store;
use crate::trace::Trace;

/// The maximum offset of a member's clock.
pub const MEMBERS_APART_MS: i64 = 6 * 3_600_000;
/// The wall clock at the start of every world, in milliseconds since 1970.
pub const START: i64 = 1_700_000_000_000;

/// Streams of random numbers, one for each concern.
#[derive(Debug)]
pub struct Rngs {
    pub network: Rng,
    pub quorum: Rng,
    pub agents: Rng,
    pub frameworks: Rng,
    pub faults: Rng,
    pub jobs: Rng,
    pub sizes: Rng,
    pub resumptions: Rng,
}

/// The statistics of a run.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Steps of leaders and agents.
    pub steps: u64,
    pub events: u64,
    /// Time that passed in the world, in milliseconds.
    pub virtual_ms: i64,
    pub entries: usize,
    pub tasks_started: u64,
    /// Containers that agents have evicted.
    pub evictions: u64,
    pub elections: u64,
}

/// The complete state of a simulation.
#[derive(Debug)]
pub struct World {
    pub case: Case,
    pub rngs: Rngs,
    pub now: i64,
    pub queue: Queue,
    pub network: Network,
    pub quorum: Quorum,
    pub members: Vec<Member>,
    pub agents: Vec<AgentHost>,
    pub frameworks: Vec<Framework>,
    pub user: User,
    pub store: Store,
    pub requests: BTreeMap<RequestId, Request>,
    next_id: u64,
    /// Whether the faults have stopped.
    pub quiet: bool,
    pub trace: Trace,
    pub oracles: Oracles,
    pub violation: Option<Violation>,
    /// The tasks for which the current step sends updates.
    pub reported: BTreeSet<String>,
    pub stats: Stats,
}

impl World {
    pub fn new(case: Case, trace: Trace) -> Self {
        let seed = case.seed;
        let mut setup = Rng::new(seed, 4);
        let rngs = Rngs {
            network: Rng::new(seed, 5),
            quorum: Rng::new(seed, 6),
            agents: Rng::new(seed, 7),
            frameworks: Rng::new(seed, 8),
            faults: Rng::new(seed, 9),
            jobs: Rng::new(seed, 21),
            sizes: Rng::new(seed, 120),
            resumptions: Rng::new(seed, 501),
        };
        let mut process = |skew: i64| Process::running(Clock::ahead_by(setup.between(-skew, skew)));
        let member = |number: usize, process| {
            let leader = Leader::new(case.leader(number));
            Member::new(leader, Registry::new(Limits::default()), process)
        };
        let members = (0..case.members)
            .map(|number| member(number, process(MEMBERS_APART_MS)))
            .collect();
        let skew = case.pace.tick() * 5;
        let agents = (0..case.agents).map(|_| process(skew)).collect::<Vec<_>>();
        let mut hosts = Rng::new(seed, 10);
        let agents = agents.into_iter().enumerate();
        let agents = agents
            .map(|(number, process)| AgentHost::new(case.pace, number, process, &mut hosts))
            .collect();
        let count = case.frameworks.iter().max().map_or(0, |last| last + 1);
        let mut tempers = Rng::new(seed, 11);
        let mut frameworks: Vec<_> = (0..count)
            .map(|number| Framework::new(number, case.pace, &mut tempers))
            .collect();
        if case.has_subroles {
            for role in frameworks.iter_mut().flat_map(|it| &mut it.info.roles) {
                role.push_str("/x");
            }
        }
        Self {
            rngs,
            now: START,
            queue: Queue::default(),
            network: Network::default(),
            quorum: Quorum::default(),
            members,
            agents,
            frameworks,
            user: User::default(),
            store: Store::new(seed),
            requests: BTreeMap::new(),
            next_id: 0,
            quiet: false,
            trace,
            oracles: Oracles::default(),
            violation: None,
            reported: BTreeSet::new(),
            stats: Stats::default(),
            case,
        }
        .with_lending()
        .with_gpus()
        .with_default_schedulers()
    }

    /// Runs the fault phase, the quiet phase and the final checks.
    pub fn run(&mut self) -> Result<Stats, Violation> {
        self.begin();
        self.run_until(START + self.case.trouble);
        self.stop_faults();
        self.settle_jobs();
        self.settle_stores();
        let end = self.now + self.case.pace.quiet();
        self.run_until(end);
        // Certificates are renewed forever, so an entry may be in flight at any moment.
        for later in 1..=self.case.pace.election() {
            let mut present = self.members.iter().filter(|member| member.present);
            if present.all(|member| member.applied >= self.quorum.committed) {
                break;
            }
            marks::reach("entry_is_in_flight_at_the_end");
            self.run_until(end + later);
        }
        self.judge_end();
        self.stats.virtual_ms = self.now - START;
        self.stats.entries = self.quorum.log.len();
        match self.violation.take() {
            Some(violation) => Err(violation),
            None => Ok(self.stats),
        }
    }

    /// Starts the cluster of [`Case::calm`].
    #[cfg(test)]
    pub(crate) fn calm(job_requests: Vec<crate::case::Planned<crate::jobs::Request>>) -> Self {
        let case = Case {
            job_requests,
            ..Case::calm(0)
        };
        let mut world = Self::new(case, Trace::keep());
        world.quiet = true;
        world.begin();
        world
    }

    fn begin(&mut self) {
        let tick = self.case.pace.tick();
        self.start_stores();
        self.found_cluster();
        for agent in 0..self.agents.len() {
            self.start_agent(agent);
        }
        for framework in self.case.frameworks.clone() {
            let life = 0;
            self.after(tick / 5, Event::SchedulerActs { framework, life });
        }
        self.request_jobs(self.case.job_requests.clone());
        for fault in &self.case.faults {
            let number = fault.number;
            self.queue.add(START + fault.at, Event::Fault { number });
        }
        for operation in &self.case.operations {
            let (number, attempt) = (operation.number, 0);
            let event = Event::Operate { number, attempt };
            self.queue.add(START + operation.at, event);
        }
    }

    pub fn run_until(&mut self, end: i64) {
        while self.violation.is_none() {
            let Some((at, event)) = self.queue.pop_until(end) else {
                break;
            };
            self.now = at;
            self.stats.events += 1;
            self.deliver(event);
        }
        if self.violation.is_none() {
            self.now = end;
        }
    }

    /// Adds a line to the trace, if tracing is enabled.
    pub fn note(&mut self, text: impl FnOnce() -> String) {
        if self.trace.is_on() {
            self.trace.line(self.now - START, &text());
        }
    }

    /// Records a violated property, which ends the run.
    pub fn fail(&mut self, property: &'static str, text: impl ToString) {
        let text = text.to_string();
        self.note(|| format!("VIOLATION of {property}: {text}"));
        let at = self.now - START;
        self.violation
            .get_or_insert(Violation { property, at, text });
    }

    pub fn fresh(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    pub fn after(&mut self, delay: i64, event: Event) {
        self.queue.add(self.now + delay, event);
    }

    pub fn at(&mut self, at: i64, event: Event) {
        self.queue.add(at.max(self.now), event);
    }

    pub fn process(&mut self, node: Node) -> Option<&mut Process> {
        match node {
            Node::Member(member) => Some(&mut self.members.get_mut(member)?.process),
            Node::Agent(agent) => Some(&mut self.agents.get_mut(agent)?.process),
            Node::Scheduler(framework) => Some(&mut self.frameworks.get_mut(framework)?.process),
            Node::Operator => None,
        }
    }

    /// Returns the process that receives the event, if it must be running to do so.
    fn recipient(&self, event: &Event) -> Option<Node> {
        use Event as E;

        Some(match event {
            E::Stored { member, .. }
            | E::Apply { member, .. }
            | E::Answer { member, .. }
            | E::RunnerActs { member, .. }
            | E::Depose { member, .. } => Node::Member(*member),
            E::Wake { node, .. } => *node,
            E::Arrive { pipe, to, .. } | E::Suspect { pipe, end: to } => {
                self.network.pipes.get(pipe)?.node(*to)
            }
            E::Dial { agent, .. }
            | E::CheckCertificateRenewal { agent, .. }
            | E::Measure { agent, .. }
            | E::ContainerTold { agent, .. } => Node::Agent(*agent),
            E::Call(call) => Node::Member(call.member),
            E::Reply { request, .. } | E::CallFailed { request } => {
                self.requests.get(request)?.from
            }
            E::SchedulerActs { framework, .. } => Node::Scheduler(*framework),
            _ => return None,
        })
    }

    fn deliver(&mut self, event: Event) {
        if let Some(node) = self.recipient(&event)
            && let Some(process) = self.process(node)
            && process.is_held()
        {
            process.backlog.push_back(event);
            return;
        }
        self.handle(event);
    }

    /// Resumes a process, which handles the events that arrived while it was held.
    pub fn resume_process(&mut self, node: Node) {
        while let Some(process) = self.process(node)
            && !process.is_held()
            && let Some(event) = process.backlog.pop_front()
        {
            self.handle(event);
            if self.violation.is_some() {
                return;
            }
        }
    }

    fn handle(&mut self, event: Event) {
        use Event as E;

        match event {
            E::Stored {
                member,
                life,
                term,
                upto,
            } => self.stored(member, life, term, upto),
            E::Apply { member, life } => self.apply(member, life),
            E::Answer {
                member,
                life,
                office,
                id,
                result,
            } => self.answered((member, life, office), id, result),
            E::Depose {
                member,
                life,
                office,
            } => self.depose(member, life, office),
            E::Election { serial } => self.election(serial),
            E::Wake { node, life } => self.wake(node, life),
            E::Arrive { pipe, to, payload } => self.arrive(pipe, to, *payload),
            E::Suspect { pipe, end } => {
                if self.is_stalled(pipe) {
                    // The other end learns of the close as soon as the network delivers messages
                    // again.
                    self.send(pipe, end.other(), Payload::End);
                    self.arrive(pipe, end, Payload::End);
                }
            }
            E::Dial {
                agent,
                life,
                member,
            } => self.dial(agent, life, member),
            E::Call(call) => self.deliver_call(*call),
            E::Reply { request, reply } => self.answer_arrives(request, Some(reply)),
            E::CallFailed { request } => self.answer_arrives(request, None),
            E::SchedulerActs { framework, life } => self.scheduler_acts(framework, life),
            event => self.handle_other(event),
        }
    }

    fn handle_other(&mut self, event: Event) {
        use Event as E;

        match event {
            E::Measure { agent, life } => self.measure(agent, life),
            E::DiskDone { agent, life } => self.disk_done(agent, life),
            E::CheckCertificateRenewal { agent, life } => {
                self.check_certificate_renewal(agent, life);
            }
            E::Container {
                agent,
                container,
                change,
            } => self.container_changes(agent, &container, &change),
            E::ContainerTold { agent, life, input } if self.agents[agent].process.lives(life) => {
                self.step_agent(agent, *input);
            }
            E::ExecutorActs { agent, container } => self.executor_acts(agent, &container),
            E::ExecutorHears {
                agent,
                container,
                connection,
                event,
            } => self.deliver_to_executor(agent, &container, connection, event.map(|event| *event)),
            E::RunnerActs { member, life } => self.runner_acts(member, life),
            E::UserActs => self.user_acts(),
            E::StoresAct => self.stores_act(),
            E::StoresHurry => self.advance_transfers(),
            E::Operate { number, attempt } => self.operate(number, attempt),
            E::Fault { number } => self.begin_fault(number),
            E::Restart { node, life } => self.restart(node, life),
            E::Resume { node, pauses } => self.resume(node, pauses),
            E::Heal { cut } => self.heal(cut),
            E::DiskFits { node } => self.disk_fits(node),
            E::Lossless => self.network.loss_percent = 0,
            _ => {}
        }
    }

    fn wake(&mut self, node: Node, life: u32) {
        let lives = self
            .process(node)
            .is_some_and(|process| process.lives(life));
        match node {
            Node::Member(member) if lives => self.wake_member(member),
            Node::Agent(agent) if lives => self.wake_agent(agent),
            _ => {}
        }
    }

    /// Delivers a payload from a pipe.
    fn arrive(&mut self, id: PipeId, to: End, payload: Payload) {
        let Some(pipe) = self.network.pipes.get(&id) else {
            return;
        };
        if !pipe.is_open(to) {
            return;
        }
        let (node, client) = (pipe.node(to), pipe.node(End::Client));
        if matches!(payload, Payload::End) {
            self.end_pipe(id, to);
        }
        match (node, payload) {
            (Node::Member(member), Payload::ToMember(message)) => {
                if let Node::Agent(machine) = client
                    && self.is_in_office(member)
                {
                    self.observe_agent_contact(machine);
                }
                self.deliver_to_member(member, id, message);
            }
            (Node::Member(member), Payload::End) => self.member_pipe_ended(member, id, client),
            (Node::Agent(agent), Payload::ToAgent(message)) => {
                self.deliver_to_agent(agent, id, message);
            }
            (Node::Agent(agent), Payload::End) => self.agent_pipe_ended(agent, id),
            (Node::Scheduler(framework), Payload::Event(event)) => {
                self.deliver_to_scheduler(framework, id, &event);
            }
            (Node::Scheduler(_), Payload::Accepted(request, session)) => {
                let reply = caprock_leader::Reply::Stream(session);
                self.answer_arrives(request, Some(reply));
            }
            (Node::Scheduler(framework), Payload::End) => self.stream_ended(framework, id),
            _ => {}
        }
    }
}
