//! A test harness for the leader. Proposals are applied immediately, and timers fire on demand.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use caprock_leader::{
    AgentSessionId, Applied, Caller, Config, Effect, Effects, Input, Leader, LogLine,
    ProposalFailure, ProposalId, Reply, RequestId, SessionId, TimerKey,
};
use caprock_model::{AgentCapabilities, AgentId, DurationMs, Millis, Resources};
use caprock_proto::call::OperatorChange;
use caprock_proto::caprock::registry::{CreateCluster, Entry, entry::Command};
use caprock_proto::caprock::session::{
    Attach, Hello, Pong, StatusUpdate, from_agent, from_master, order::Order,
};
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::scheduler::{self, call, event};
use caprock_proto::mesos::v1::{
    AgentInfo, Filters, FrameworkId, FrameworkInfo, MasterInfo, Offer, TaskId, TaskState,
    TaskStatus, master,
};
use caprock_registry::{Limits, Registry};

use crate::MOST_TIMERS;

/// The start time of every test cluster.
const START: Millis = Millis(1_000_000);

/// The leader, its registry and its timers.
#[derive(Debug)]
pub struct LeaderRig {
    pub leader: Leader,
    pub registry: Registry,
    pub now: Millis,
    pub wakes: BTreeSet<(Millis, TimerKey)>,
    /// The effects since they were last taken, including the proposals that reached the log.
    pub effects: Effects,
    /// Whether proposals are applied without the leader learning the result.
    pub answers_are_lost: bool,
    /// Whether proposals are rejected, as if the leader had briefly lost its lease.
    pub log_refuses: bool,
    /// Whether agents answer pings automatically.
    pub answers_pings: bool,
    /// The proposals that are waiting for `let_go`, if proposals are being held.
    pub held: Option<VecDeque<(ProposalId, Entry)>>,
    /// Whether the invariants of the leader and the registry are checked after each step.
    pub is_checked: bool,
    /// Whether the checks include the allocator, which costs a full cycle each time.
    pub is_allocator_checked: bool,
    /// The clock used to measure the leader's steps.
    pub stopwatch: fn() -> Duration,
    /// The total time spent in the leader.
    pub spent: Duration,
    term: u64,
    serial: u64,
    next: u64,
}

/// A subscribed scheduler.
#[derive(Debug, Clone)]
pub struct Scheduler {
    pub id: String,
    pub session: SessionId,
}

/// Returns the entry that each cluster begins with.
pub fn first_entry() -> Entry {
    let cluster_id = "cluster".to_owned();
    let create = Command::CreateCluster(CreateCluster { cluster_id });
    caprock_registry::entry(START, create)
}

/// Returns a caller that uses this stream ID.
pub fn caller(session: SessionId) -> Caller {
    Caller {
        stream_id: Some(stream_id(session)),
        ..Caller::default()
    }
}

fn stream_id(session: SessionId) -> String {
    format!("s{}", session.0)
}

impl Default for LeaderRig {
    /// Creates a harness in which offers follow their trigger by one millisecond.
    fn default() -> Self {
        Self::with(Config {
            batch_delay: DurationMs(1),
            return_delay: DurationMs(1),
            gather_delay: DurationMs(1),
            ..Config::default()
        })
    }
}

impl LeaderRig {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the leader of an empty cluster with these settings.
    pub fn with(config: Config) -> Self {
        let mut rig = Self {
            leader: Leader::new(config),
            registry: Registry::new(Limits::default()),
            now: START,
            wakes: BTreeSet::new(),
            effects: Effects::new(),
            answers_are_lost: false,
            log_refuses: false,
            answers_pings: false,
            held: None,
            is_checked: true,
            is_allocator_checked: true,
            stopwatch: || Duration::ZERO,
            spent: Duration::ZERO,
            term: 0,
            serial: 0,
            next: 0,
        };
        rig.registry.apply(1, &first_entry()).unwrap();
        rig.elect();
        rig
    }

    /// Starts a new term.
    pub fn elect(&mut self) {
        self.term += 1;
        self.resume();
    }

    /// Starts a new leadership in the same term. As in a real master, all timers are dropped.
    pub fn resume(&mut self) {
        self.serial += 1;
        self.wakes.clear();
        let master = MasterInfo {
            id: format!("m{}", self.serial),
            ..MasterInfo::default()
        };
        let (term, serial) = (self.term, self.serial);
        self.step(Input::Elected {
            term,
            serial,
            master,
        });
    }

    /// Replaces the process and its state. It leads from the next election on.
    pub fn restart(&mut self, registry: Registry, config: Config) {
        (self.leader, self.registry) = (Leader::new(config), registry);
        self.effects.clear();
    }

    /// Returns a unique number for IDs.
    pub fn fresh(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Runs one step, and all steps that follow from applying its proposals.
    pub fn step(&mut self, input: Input) {
        // Replies to pings make up most steps of a long wait, so their effects are checked only at
        // the next step of another kind.
        let is_pong = matches!(
            input,
            Input::AgentMessage {
                message: from_agent::Message::Pong(_),
                ..
            }
        );
        let mut out = Effects::new();
        let begun = (self.stopwatch)();
        self.leader.step(&self.registry, self.now, input, &mut out);
        self.spent += (self.stopwatch)().saturating_sub(begun);
        if !is_pong {
            self.check_leader();
        }
        let mut answers = Vec::new();
        for effect in out {
            match effect {
                Effect::Propose { proposal, .. } if self.log_refuses => {
                    let result = Err(ProposalFailure::NotCommitted);
                    answers.push(Input::Applied { proposal, result });
                }
                Effect::Propose { proposal, entry } => match &mut self.held {
                    Some(held) => held.push_back((proposal, *entry)),
                    None => answers.push(self.apply(proposal, *entry)),
                },
                Effect::Wake { at, key } => {
                    self.wakes.insert((at, key));
                }
                Effect::ToAgent {
                    session,
                    ref message,
                } if self.answers_pings
                    && let from_master::Message::Ping(ping) = &**message =>
                {
                    let message = from_agent::Message::Pong(Pong {
                        sequence: ping.sequence,
                        ..Pong::default()
                    });
                    answers.push(Input::AgentMessage { session, message });
                }
                Effect::Order { session, order } => {
                    let message = Box::new(order.to_message());
                    self.effects.push(Effect::ToAgent { session, message });
                }
                effect => self.effects.push(effect),
            }
        }
        for input in answers {
            self.step(input);
        }
        if self.is_checked && !is_pong {
            let registry = self.registry.check_invariants();
            assert_eq!(registry, Ok(()), "the registry is sound");
        }
    }

    fn check_leader(&self) {
        if self.is_checked {
            let leader = self.leader.check_invariants(&self.registry);
            assert_eq!(leader, Ok(()), "the leader is sound");
        }
        if self.is_checked && self.is_allocator_checked {
            let allocator = self.leader.check_allocator(&self.registry);
            assert_eq!(allocator, Ok(()), "the allocator knows what is there");
        }
    }

    /// Applies the entry, and returns the input that reports its result to the leader.
    fn apply(&mut self, proposal: ProposalId, entry: Entry) -> Input {
        let index = self.registry.applied() + 1;
        let outcome = self.registry.apply(index, &entry);
        let outcome = outcome.expect("a leader writes what a member reads");
        let entry = Box::new(entry);
        self.effects.push(Effect::Propose { proposal, entry });
        let result = match self.answers_are_lost {
            true => Err(ProposalFailure::Unknown),
            false => Ok(Applied { index, outcome }),
        };
        Input::Applied { proposal, result }
    }

    /// Applies the first held proposal.
    pub fn let_go(&mut self) {
        let held = self.held.as_mut().and_then(VecDeque::pop_front);
        let (proposal, entry) = held.expect("nothing is held");
        let applied = self.apply(proposal, entry);
        self.step(applied);
    }

    /// Advances the clock and fires the due timers in order.
    pub fn pass(&mut self, duration_ms: i64) {
        let end = self.now + DurationMs(duration_ms);
        let mut at_once = 0;
        while self.wakes.first().is_some_and(|(at, _)| *at <= end) {
            let (at, key) = self.wakes.pop_first().unwrap();
            at_once = if at > self.now { 0 } else { at_once + 1 };
            assert!(at_once < MOST_TIMERS, "the timers do not come to an end");
            self.now = self.now.max(at);
            self.step(Input::Timer(key));
        }
        self.now = end;
    }

    pub fn take(&mut self) -> Effects {
        std::mem::take(&mut self.effects)
    }

    pub fn agent(&mut self, resources: &str) -> AgentSessionId {
        let number = self.fresh();
        self.agent_as(&format!("registration{number}"), "", resources)
    }

    pub fn agent_as(&mut self, registration: &str, id: &str, text: &str) -> AgentSessionId {
        let attach = self.attach(registration, id, text);
        self.connect(attach)
    }

    /// Opens a stream for an agent and attaches the agent.
    pub fn connect(&mut self, attach: Attach) -> AgentSessionId {
        let session = AgentSessionId(self.fresh());
        self.step(Input::AgentConnected {
            session,
            hello: Hello::default(),
        });
        self.receive(session, from_agent::Message::Attach(attach));
        session
    }

    /// Builds the report of an idle agent. Its ID is empty until it is admitted.
    pub fn attach(&self, registration: &str, id: &str, text: &str) -> Attach {
        Attach {
            agent_id: id.to_owned(),
            info: Some(AgentInfo {
                hostname: format!("host-{registration}"),
                resources: Resources::parse(text, "*").unwrap().to_protos(),
                ..AgentInfo::default()
            }),
            registration_id: registration.to_owned(),
            address: format!("{registration}:5051"),
            capabilities: AgentCapabilities::ALL.to_protos(),
            ..Attach::default()
        }
    }

    pub fn receive(&mut self, session: AgentSessionId, message: from_agent::Message) {
        self.step(Input::AgentMessage { session, message });
    }

    pub fn update(
        &mut self,
        session: AgentSessionId,
        whose: (&str, &str),
        state: TaskState,
        uuid: &str,
    ) {
        let (framework, task) = whose;
        let status = TaskStatus {
            task_id: TaskId {
                value: task.to_owned(),
            },
            state: state as i32,
            uuid: Some(uuid.as_bytes().to_vec().into()),
            ..TaskStatus::default()
        };
        let update = StatusUpdate {
            framework_id: framework.to_owned(),
            executor_id: String::new(),
            status: Some(status),
            latest_state: state as i32,
        };
        self.receive(session, from_agent::Message::Update(update));
    }

    pub fn subscribe(&mut self, info: FrameworkInfo) -> Scheduler {
        self.subscribe_as(call::Subscribe {
            framework_info: info,
            ..call::Subscribe::default()
        })
    }

    /// Resubscribes a framework under its existing ID.
    pub fn resubscribe(&mut self, scheduler: &Scheduler, info: FrameworkInfo) -> Scheduler {
        let id = Some(FrameworkId {
            value: scheduler.id.clone(),
        });
        self.subscribe(FrameworkInfo { id, ..info })
    }

    pub fn subscribe_as(&mut self, subscribe: call::Subscribe) -> Scheduler {
        self.subscribe_by(Caller::default(), subscribe)
    }

    pub fn subscribe_by(&mut self, caller: Caller, subscribe: call::Subscribe) -> Scheduler {
        let id = subscribe.framework_info.id.clone().map(|id| id.value);
        let (_, session) = self.send_subscribe(caller, id, subscribe);
        let events = self.events(session);
        let subscribed = events.first().and_then(|event| event.subscribed.as_ref());
        let id = subscribed.map(|subscribed| subscribed.framework_id.value.clone());
        Scheduler {
            id: id.unwrap_or_default(),
            session,
        }
    }

    /// Sends a SUBSCRIBE unchanged, with the framework ID of the enclosing call.
    pub fn send_subscribe(
        &mut self,
        caller: Caller,
        framework_id: Option<String>,
        subscribe: call::Subscribe,
    ) -> (RequestId, SessionId) {
        let (session, request) = (SessionId(self.fresh()), RequestId(self.fresh()));
        self.step(Input::Subscribe {
            request,
            caller,
            session,
            stream_id: stream_id(session),
            framework_id,
            subscribe,
        });
        (request, session)
    }

    pub fn call(
        &mut self,
        scheduler: &Scheduler,
        kind: call::Type,
        call: scheduler::Call,
    ) -> Reply {
        self.call_as(scheduler, caller(scheduler.session), kind, call)
    }

    pub fn call_as(
        &mut self,
        scheduler: &Scheduler,
        caller: Caller,
        kind: call::Type,
        call: scheduler::Call,
    ) -> Reply {
        let call = scheduler::Call {
            r#type: Some(kind as i32),
            framework_id: Some(FrameworkId {
                value: scheduler.id.clone(),
            }),
            ..call
        };
        let request = self.send_call(caller, call);
        self.reply_to(request)
    }

    /// Sends a call unchanged.
    pub fn send_call(&mut self, caller: Caller, call: scheduler::Call) -> RequestId {
        let request = RequestId(self.fresh());
        self.step(Input::Call {
            request,
            caller,
            call,
        });
        request
    }

    /// Sends an operator call, optionally with an idempotency key.
    pub fn operate(&mut self, key: Option<&str>, mut call: master::Call) -> Reply {
        let call = OperatorChange::take_from(&mut call).expect("the call changes state");
        let request = RequestId(self.fresh());
        self.step(Input::Operator {
            request,
            principal: None,
            idempotency_key: key.map(str::to_owned),
            call: Box::new(call),
        });
        self.reply_to(request)
    }

    pub fn accept(
        &mut self,
        scheduler: &Scheduler,
        offers: &[&Offer],
        operations: Vec<Operation>,
    ) -> Reply {
        let accept = call::Accept {
            offer_ids: offers.iter().map(|offer| offer.id.clone()).collect(),
            operations,
            filters: Some(Filters {
                refuse_seconds: Some(0.0),
            }),
        };
        let call = scheduler::Call {
            accept: Some(accept),
            ..scheduler::Call::default()
        };
        self.call(scheduler, call::Type::Accept, call)
    }

    /// Returns the reply to a request, which must exist.
    pub fn reply_to(&self, wanted: RequestId) -> Reply {
        let reply = |effect: &Effect| match effect {
            Effect::Reply { request, reply } if *request == wanted => Some(reply.clone()),
            _ => None,
        };
        let replies: Vec<Reply> = self.effects.iter().filter_map(reply).collect();
        assert_eq!(replies.len(), 1, "one answer to each request");
        replies[0].clone()
    }

    /// Returns the ID of the only agent in the registry.
    pub fn only_agent(&self) -> AgentId {
        self.registry.agents().next().unwrap().id.clone()
    }

    pub fn unreachable_agents(&self) -> usize {
        let agents = self.registry.agents();
        agents.filter(|agent| !agent.is_reachable()).count()
    }

    /// Counts the log lines whose message or detail contains this text.
    pub fn logged(&self, part: &str) -> usize {
        let has_part = |line: &LogLine| {
            line.message.contains(part) || line.detail.as_ref().is_some_and(|it| it.contains(part))
        };
        let logs = self.effects.iter();
        logs.filter(|effect| matches!(effect, Effect::Log(line) if has_part(line)))
            .count()
    }

    pub fn metric(&self, name: &str) -> f64 {
        let view = self.leader.view();
        view.metrics.get(name).copied().unwrap_or_default()
    }

    pub fn events(&self, session: SessionId) -> Vec<Arc<scheduler::Event>> {
        self.effects
            .iter()
            .filter_map(|effect| match effect {
                Effect::Event { session: to, event } if *to == session => Some(Arc::clone(event)),
                _ => None,
            })
            .collect()
    }

    pub fn kinds(&self, session: SessionId) -> Vec<event::Type> {
        self.events(session)
            .iter()
            .map(|event| event.r#type())
            .collect()
    }

    pub fn statuses(&self, session: SessionId) -> Vec<TaskStatus> {
        let events = self.events(session);
        events
            .iter()
            .filter_map(|event| event.update.as_ref())
            .map(|update| update.status.clone())
            .collect()
    }

    pub fn offers(&self, session: SessionId) -> Vec<Offer> {
        let events = self.events(session);
        let offers = events.iter().filter_map(|event| event.offers.as_ref());
        offers.flat_map(|offers| offers.offers.clone()).collect()
    }

    pub fn is_closed(&self, session: SessionId) -> bool {
        self.effects
            .iter()
            .any(|effect| matches!(effect, Effect::Close(s) if *s == session))
    }

    pub fn orders(&self, session: AgentSessionId) -> Vec<Order> {
        self.messages(session)
            .into_iter()
            .filter_map(|message| match message {
                from_master::Message::Order(order) => order.order,
                _ => None,
            })
            .collect()
    }

    pub fn messages(&self, session: AgentSessionId) -> Vec<from_master::Message> {
        self.effects
            .iter()
            .filter_map(|effect| match effect {
                Effect::ToAgent {
                    session: to,
                    message,
                } if *to == session => Some((**message).clone()),
                _ => None,
            })
            .collect()
    }
}
