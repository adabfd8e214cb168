//! The state machine for one Mesos agent.
//!
//! ```text
//!            Report          Standing            Inventory             Attached
//!   Waiting ───────► Holding ────────► Accepted ──────────► Attaching ──────────► Attached
//!      ▲                       sends SlaveReregistered     sends Attach              │
//!      └───────────────── the session or its leader is lost: sends a ping ───────────┘
//! ```
//!
//! The adapter keeps no copy of the agent's tasks. For every new session it makes the agent
//! reregister, so each leader compares its log with a fresh report. A session carries only one
//! `Attach`, because the leader repeats launches in response to each.

use std::collections::{BTreeSet, VecDeque};

use caprock_proto::caprock::session::from_agent::Message as ToLeader;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::caprock::session::{
    AgentExited, Attached, Fenced, FromMaster, Hello, Pong, Standing, Unregister, from_master,
};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskInfo};

use super::decode::{FromMesos, Inventory};
use super::operations::{Decision, Operations};
use super::orders;
use super::report::Report;
use super::wire::Outgoing;

/// The maximum number of messages that are kept until the agent is attached.
const DEFERRED_MAX: usize = 1_024;

/// An input of [`Adapter::step`].
#[derive(Debug)]
pub enum Input {
    Agent(FromMesos),
    Master(Box<FromMaster>),
    /// The session has ended. The shell opens the next one with [`Adapter::hello`].
    SessionClosed,
    /// The agent's process has exited. This is the last input.
    AgentExited,
}

/// An action for the shell. Effects must be performed in order.
#[derive(Debug, PartialEq)]
pub enum Effect {
    ToAgent(Outgoing),
    ToLeader(Box<ToLeader>),
    /// Close the session, pass on nothing more from it, and open a new one.
    Reconnect,
    Warn(Notice),
}

/// An event that the shell logs for operators.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Notice {
    #[error("the leader refused the agent: {0}")]
    Refused(String),
    #[error("the resources of its {0} resource providers are not offered")]
    ResourceProviders(usize),
    #[error("its oversubscribed resources are not offered")]
    Oversubscribed,
    #[error("an operation did not fit its resources and was failed")]
    OperationFailed,
}

#[derive(Debug)]
enum Phase {
    /// The agent has been asked to reregister.
    Waiting,
    /// The report waits for a leader.
    Holding(Box<Report>),
    /// The agent has been notified that it is reregistered. Its response lists its operations, and
    /// proves that it follows this master and has received everything sent before.
    Accepted(Box<Report>),
    Attaching {
        is_first: bool,
    },
    Attached,
}

/// Translates between one Mesos agent and its sessions with leaders.
#[derive(Debug)]
pub struct Adapter {
    phase: Phase,
    agent_id: String,
    hostname: String,
    registration_id: String,
    /// The highest epoch and term seen.
    fence: (u64, u64),
    /// The epoch, term and serial number of the session's leader, once it has announced itself.
    leader: Option<(u64, u64, u64)>,
    ping_timeout_ms: u32,
    /// The framework and task IDs of launches that the agent has not confirmed.
    launches: BTreeSet<(String, String)>,
    operations: Operations,
    /// Whether the current report may predate an order that the agent has received.
    is_report_stale: bool,
    /// Messages received since the report. They are kept because the agent would not resend them
    /// promptly.
    deferred: VecDeque<Box<ToLeader>>,
    unmanaged: (usize, bool),
    effects: Vec<Effect>,
}

impl Default for Adapter {
    fn default() -> Self {
        Self {
            phase: Phase::Waiting,
            agent_id: String::new(),
            hostname: String::new(),
            registration_id: String::new(),
            fence: (0, 0),
            leader: None,
            ping_timeout_ms: 0,
            launches: BTreeSet::new(),
            operations: Operations::default(),
            is_report_stale: false,
            deferred: VecDeque::new(),
            unmanaged: (0, false),
            effects: Vec::new(),
        }
    }
}

impl Adapter {
    /// Processes one input.
    pub fn step(&mut self, input: Input) -> Vec<Effect> {
        match input {
            Input::Agent(message) => self.handle_agent_message(message),
            Input::Master(message) => self.handle_master_message(*message),
            Input::SessionClosed => self.detach(),
            Input::AgentExited => self.report_or_defer(ToLeader::Exited(AgentExited::default())),
        }
        std::mem::take(&mut self.effects)
    }

    /// Raises the fence to an epoch and term that this master knows from its own log.
    pub fn raise_fence(&mut self, epoch: u64, term: u64) {
        self.fence = self.fence.max((epoch, term));
    }

    /// Returns the first message of a session.
    pub fn hello(&self) -> Hello {
        Hello {
            agent_id: self.agent_id.clone(),
            hostname: self.hostname.clone(),
            highest_epoch: self.fence.0,
            highest_term: self.fence.1,
            ..Hello::default()
        }
    }

    /// Returns whether the agent takes orders through this adapter.
    pub fn is_attached(&self) -> bool {
        matches!(self.phase, Phase::Attached)
    }

    fn send(&mut self, message: impl Into<Option<Outgoing>>) {
        self.effects.extend(message.into().map(Effect::ToAgent));
    }

    fn report(&mut self, message: ToLeader) {
        self.effects.push(Effect::ToLeader(Box::new(message)));
    }

    fn has_sent_attach(&self) -> bool {
        matches!(self.phase, Phase::Attaching { .. } | Phase::Attached)
    }

    /// Forgets the session. The agent is asked to reregister only once: it may have moved to
    /// another master, and every request would interrupt it there.
    fn detach(&mut self) {
        self.leader = None;
        match std::mem::replace(&mut self.phase, Phase::Waiting) {
            Phase::Waiting => {}
            Phase::Holding(report) | Phase::Accepted(report) => self.phase = Phase::Holding(report),
            Phase::Attaching { .. } | Phase::Attached => self.send(orders::ping(false)),
        }
    }

    fn reconnect(&mut self) {
        self.effects.push(Effect::Reconnect);
        self.detach();
    }

    // ---- From the agent ----

    fn handle_agent_message(&mut self, message: FromMesos) {
        match message {
            FromMesos::Report(report) => self.take_report(report),
            FromMesos::Inventory(inventory) => self.take_inventory(&inventory),
            FromMesos::Update(update) => {
                let task = update.status.as_ref().map(|it| it.task_id.value.clone());
                let key = (update.framework_id.clone(), task.unwrap_or_default());
                self.launches.remove(&key);
                // If the agent is not attached, drop the update. The agent resends it when the
                // leader updates its framework.
                if self.is_attached() {
                    self.report(ToLeader::Update(*update));
                }
            }
            FromMesos::OperationUpdate(update) => {
                self.operations.note_status(&update.operation_uuid);
                // Do not forward the status of a resource provider's operation, because an
                // acknowledgement would make the provider discard it.
                let status = update.status.as_ref();
                if status.is_some_and(|status| status.resource_provider_id.is_none()) {
                    self.report_or_defer(ToLeader::OperationUpdate(*update));
                }
            }
            FromMesos::ExecutorMessage(message) => {
                self.report_or_defer(ToLeader::ExecutorMessage(message));
            }
            FromMesos::ExecutorExited(exited) => {
                self.report_or_defer(ToLeader::ExecutorExited(exited));
            }
            FromMesos::Pong if self.is_attached() => self.report(ToLeader::Pong(Pong::default())),
            FromMesos::Pong => {}
            FromMesos::Unregister => {
                self.report_or_defer(ToLeader::Unregister(Unregister::default()));
            }
        }
    }

    fn report_or_defer(&mut self, message: ToLeader) {
        if self.is_attached() {
            self.report(message);
        } else if self.deferred.len() < DEFERRED_MAX {
            self.deferred.push_back(Box::new(message));
        } else if matches!(message, ToLeader::ExecutorExited(_)) {
            // If an executor's exit is dropped here, only a newer report can recover it.
            self.is_report_stale = true;
        }
    }

    fn take_report(&mut self, report: Box<Report>) {
        let attach = &report.attach;
        let is_retry = report.is_first() && attach.registration_id == self.registration_id;
        if is_retry && self.has_sent_attach() {
            return;
        }
        if self.has_sent_attach() {
            self.effects.push(Effect::Reconnect);
            self.leader = None;
        }
        for task in &attach.tasks {
            let id = task.info.as_ref().map(|info| info.task_id.value.clone());
            let key = (task.framework_id.clone(), id.unwrap_or_default());
            self.launches.remove(&key);
        }
        self.is_report_stale = !self.launches.is_empty() || self.operations.has_any_in_flight();
        // Drop deferred executor exits. The report already covers them, and those executors may be
        // launched again.
        self.deferred
            .retain(|message| matches!(**message, ToLeader::ExecutorMessage(_)));
        self.agent_id.clone_from(&attach.agent_id);
        self.registration_id.clone_from(&attach.registration_id);
        self.hostname = attach.info.as_ref().map_or("", |it| &it.hostname).into();
        self.phase = Phase::Holding(report);
        self.answer_report();
    }

    /// Continues with a held report if there is a leader.
    fn answer_report(&mut self) {
        match std::mem::replace(&mut self.phase, Phase::Waiting) {
            Phase::Holding(report) if self.leader.is_some() && report.is_first() => {
                self.attach(*report, &Inventory::default());
            }
            Phase::Holding(report) if self.leader.is_some() => {
                self.send(orders::reregistered(
                    &self.agent_id,
                    self.ping_timeout_ms,
                    &[],
                ));
                self.phase = Phase::Accepted(report);
            }
            other => self.phase = other,
        }
    }

    fn take_inventory(&mut self, inventory: &Inventory) {
        let unmanaged = (inventory.resource_providers, inventory.is_oversubscribed);
        let before = std::mem::replace(&mut self.unmanaged, unmanaged);
        if unmanaged.0 > before.0 {
            let notice = Notice::ResourceProviders(unmanaged.0);
            self.effects.push(Effect::Warn(notice));
        }
        if unmanaged.1 && !before.1 {
            self.effects.push(Effect::Warn(Notice::Oversubscribed));
        }
        match std::mem::replace(&mut self.phase, Phase::Waiting) {
            Phase::Accepted(_) if self.is_report_stale => {
                // The agent has now processed every order, so its next report is complete.
                self.launches.clear();
                self.operations = Operations::default();
                self.send(orders::ping(false));
            }
            Phase::Accepted(report) => self.attach(*report, inventory),
            other => self.phase = other,
        }
    }

    fn attach(&mut self, report: Report, inventory: &Inventory) {
        let is_first = report.is_first();
        let Report { mut attach, total } = report;
        (_, attach.term, attach.serial) = self.leader.unwrap_or_default();
        attach.applied_operations.clone_from(&inventory.operations);
        self.operations = Operations::new(total, &inventory.operations);
        self.launches.clear();
        self.is_report_stale = false;
        self.phase = Phase::Attaching { is_first };
        self.report(ToLeader::Attach(attach));
    }

    // ---- From the leader ----

    fn handle_master_message(&mut self, message: FromMaster) {
        use from_master::Message;

        let stamp = (message.epoch, message.term);
        let leadership = (message.epoch, message.term, message.serial);
        let Some(message) = message.message else {
            return;
        };
        if matches!(&message, Message::Standing(standing) if !standing.is_leader) {
            return self.lose_leader();
        }
        if stamp < self.fence {
            return self.report(ToLeader::Fenced(Fenced {
                order_epoch: stamp.0,
                order_term: stamp.1,
                highest_epoch: self.fence.0,
                highest_term: self.fence.1,
            }));
        }
        self.fence = stamp;
        match message {
            Message::Standing(standing) => self.take_standing(leadership, &standing),
            _ if self.leader != Some(leadership) => {}
            Message::Attached(attached) => self.take_attached(&attached),
            Message::Refused(refused) => {
                if refused.shutdown && self.has_sent_attach() {
                    self.send(orders::shutdown(refused.reason.clone()));
                }
                let notice = Notice::Refused(refused.reason);
                self.effects.push(Effect::Warn(notice));
            }
            Message::Ping(ping) if !ping.attached && self.has_sent_attach() => self.reconnect(),
            Message::Ping(ping) if ping.attached && self.is_attached() => {
                self.send(orders::ping(true));
                for failure in self.operations.failures() {
                    let message = ToLeader::OperationUpdate(failure.clone());
                    self.effects.push(Effect::ToLeader(Box::new(message)));
                }
            }
            Message::Order(order) if self.is_attached() => {
                if let Some(order) = order.order {
                    self.take_order(order);
                }
            }
            _ => {}
        }
    }

    fn lose_leader(&mut self) {
        match self.has_sent_attach() {
            true => self.reconnect(),
            false => self.detach(),
        }
    }

    fn take_standing(&mut self, leadership: (u64, u64, u64), standing: &Standing) {
        if self.leader == Some(leadership) {
            return;
        }
        if self.has_sent_attach() {
            return self.reconnect();
        }
        self.leader = Some(leadership);
        self.ping_timeout_ms = standing.ping_timeout_ms;
        self.answer_report();
    }

    fn take_attached(&mut self, attached: &Attached) {
        let Phase::Attaching { is_first } = self.phase else {
            return;
        };
        if self.is_report_stale {
            return self.reconnect();
        }
        self.phase = Phase::Attached;
        if is_first {
            self.agent_id.clone_from(&attached.agent_id);
            self.send(orders::registered(&self.agent_id, self.ping_timeout_ms));
        }
        self.send(attached.drain.as_ref().map(orders::drain));
        let deferred = std::mem::take(&mut self.deferred);
        self.effects
            .extend(deferred.into_iter().map(Effect::ToLeader));
    }

    fn note_launch(&mut self, framework: Option<&FrameworkInfo>, task: &TaskInfo) {
        let framework = framework.and_then(|info| info.id.clone());
        let task = task.task_id.value.clone();
        self.launches
            .insert((framework.unwrap_or_default().value, task));
    }

    fn take_order(&mut self, order: Order) {
        let message = match order {
            Order::Launch(launch) => {
                if let Some(task) = &launch.task {
                    self.note_launch(launch.framework.as_ref(), task);
                }
                orders::launch(launch)
            }
            Order::LaunchGroup(launch) => {
                for task in launch.group.iter().flat_map(|group| &group.tasks) {
                    self.note_launch(launch.framework.as_ref(), task);
                }
                orders::launch_group(launch)
            }
            Order::Kill(kill) => Some(orders::kill(&kill)),
            Order::Acknowledge(order) => orders::acknowledge(&self.agent_id, order),
            Order::ShutdownExecutor(order) => Some(orders::shut_down_executor(&order)),
            Order::ShutdownFramework(order) => {
                self.launches.retain(|(id, _)| *id != order.framework_id);
                Some(orders::shut_down_framework(&order.framework_id))
            }
            Order::FrameworkMessage(order) => Some(orders::message(&self.agent_id, order)),
            Order::UpdateFramework(order) => order.framework.and_then(orders::update_framework),
            Order::Reconcile(order) => {
                let timeout = self.ping_timeout_ms;
                Some(orders::reregistered(&self.agent_id, timeout, &order.tasks))
            }
            Order::ApplyOperation(order) => match self.operations.apply(order) {
                Decision::Send(message) => Some(message),
                Decision::Skip => None,
                Decision::Fail(update) => {
                    self.effects.push(Effect::Warn(Notice::OperationFailed));
                    return self.report(ToLeader::OperationUpdate(*update));
                }
            },
            Order::AcknowledgeOperation(order) => self.operations.acknowledge(order),
            Order::Drain(drain) => Some(orders::drain(&drain)),
            // A Mesos agent ends its drain by itself once it is empty, and cannot change a limit.
            Order::Reactivate(_) | Order::ExtendTimeLimit(_) => None,
        };
        self.send(message);
    }
}
