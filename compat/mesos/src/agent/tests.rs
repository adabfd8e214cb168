//! Drives the adapter with encoded Mesos messages on one side and a real leader on the other.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

use bytes::Bytes;
use caprock_core_testing::LeaderRig;
use caprock_leader::{AgentSessionId, Effect as LeaderEffect, Input as LeaderInput};
use caprock_model::{AgentCapabilities, Resources};
use caprock_proto::caprock::session::order::Order;
use caprock_proto::caprock::session::{self, FromMaster, from_agent, from_master};
use caprock_proto::mesos::internal as v0;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::resource::{ReservationInfo, reservation_info};
use caprock_proto::mesos::v1::{
    self, AgentInfo, CommandInfo, FrameworkInfo, Resource, Task, TaskInfo, TaskState, Uuid,
};
use prost::Message;

use super::operations::{from_mesos_uuid, is_mesos_uuid, to_mesos_uuid};
use super::*;

pub(crate) const AGENT: &str = "m-S0";
const HOUR: i64 = 3_600_000;

pub(crate) fn resources(text: &str) -> Vec<Resource> {
    Resources::parse(text, "*").unwrap().to_protos()
}

pub(crate) fn reserved(text: &str) -> Vec<Resource> {
    let mut resources = resources(text);
    for resource in &mut resources {
        resource.reservations = vec![ReservationInfo {
            r#type: Some(reservation_info::Type::Dynamic.into()),
            role: Some("db".to_owned()),
            ..ReservationInfo::default()
        }];
    }
    resources
}

pub(crate) fn info() -> AgentInfo {
    AgentInfo {
        id: Some(AGENT.into()),
        hostname: "node".to_owned(),
        resources: resources("cpus:4;mem:1024"),
        ..AgentInfo::default()
    }
}

pub(crate) fn framework() -> FrameworkInfo {
    FrameworkInfo {
        id: Some("f".into()),
        user: "user".to_owned(),
        name: "web".to_owned(),
        failover_timeout: Some(60.0),
        ..FrameworkInfo::default()
    }
}

pub(crate) fn running(id: &str) -> Task {
    let resources = Resources::parse("cpus:1", "*").unwrap();
    Task {
        task_id: id.into(),
        framework_id: "f".into(),
        agent_id: AGENT.into(),
        state: TaskState::TaskRunning.into(),
        resources: resources.with_allocation(Some(&"*".into())).to_protos(),
        ..Task::default()
    }
}

fn part(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn parts<M: Message>(messages: &[M]) -> Vec<Bytes> {
    messages.iter().map(part).collect()
}

pub(crate) fn reregistration(tasks: &[Task], checkpointed: &[Resource]) -> wire::Reregister {
    wire::Reregister {
        info: part(&info()),
        tasks: parts(tasks),
        version: "1.11.0".to_owned(),
        checkpointed_resources: parts(checkpointed),
        frameworks: parts(&[framework()]),
        capabilities: parts(&AgentCapabilities::ALL.to_protos()),
        ..wire::Reregister::default()
    }
}

fn read(name: &str, body: &impl Message) -> Result<FromMesos, BadMessage> {
    decode(name, &part(body), "10.0.0.1:5051", &mut |_| true)
}

/// An adapter whose sessions lead to a real leader.
pub(crate) struct Rig {
    pub leader: LeaderRig,
    adapter: Adapter,
    session: AgentSessionId,
    term: u64,
    to_agent: Vec<Outgoing>,
    to_leader: Vec<from_agent::Message>,
}

impl Rig {
    pub fn new() -> Self {
        let mut rig = Self {
            leader: LeaderRig::new(),
            adapter: Adapter::default(),
            session: AgentSessionId(0),
            term: 1,
            to_agent: Vec::new(),
            to_leader: Vec::new(),
        };
        rig.leader.answers_pings = true;
        rig.connect();
        rig
    }

    fn connect(&mut self) {
        self.leader
            .step(LeaderInput::AgentDisconnected(self.session));
        self.session = AgentSessionId(self.leader.fresh());
        let (session, hello) = (self.session, self.adapter.hello());
        self.leader
            .step(LeaderInput::AgentConnected { session, hello });
        self.leader.pass(20);
        self.deliver();
    }

    fn fail_over(&mut self) {
        self.leader.elect();
        self.term += 1;
        self.step(Input::SessionClosed);
        self.connect();
    }

    fn step(&mut self, input: Input) {
        for effect in self.adapter.step(input) {
            match effect {
                Effect::ToAgent(message) => self.to_agent.push(message),
                Effect::ToLeader(message) => {
                    self.to_leader.push((*message).clone());
                    self.leader.receive(self.session, *message);
                }
                Effect::Reconnect => self.connect(),
                Effect::Warn(_) => {}
            }
        }
        self.deliver();
    }

    /// Passes on what the leader has sent on the current session.
    fn deliver(&mut self) {
        let session = self.session;
        let is_due = |effect: &LeaderEffect| match effect {
            LeaderEffect::ToAgent { session: to, .. } => *to == session,
            _ => false,
        };
        if let Some(at) = self.leader.effects.iter().position(is_due)
            && let LeaderEffect::ToAgent { message, .. } = self.leader.effects.remove(at)
        {
            self.master_says(self.term, *message);
        }
    }

    fn master_says(&mut self, term: u64, message: from_master::Message) {
        self.step(Input::Master(Box::new(FromMaster {
            term,
            serial: self.leader.leader.view().serial,
            message: Some(message),
            ..FromMaster::default()
        })));
    }

    fn order(&mut self, term: u64, order: Order) {
        let order = session::Order { order: Some(order) };
        self.master_says(term, from_master::Message::Order(order));
    }

    fn agent_says(&mut self, name: &str, body: &impl Message) {
        self.step(Input::Agent(read(name, body).unwrap()));
    }

    fn inventory(&mut self, applied: &[Uuid]) {
        let operation = |uuid: &Uuid| v1::Operation {
            uuid: uuid.clone(),
            ..v1::Operation::default()
        };
        let items = applied.iter().map(|uuid| part(&operation(uuid))).collect();
        let update = wire::UpdateAgent {
            operations: Some(wire::List { items }),
            ..wire::UpdateAgent::default()
        };
        self.agent_says("UpdateSlaveMessage", &update);
    }

    pub fn reregister(&mut self, report: &wire::Reregister, applied: &[Uuid]) {
        self.agent_says("ReregisterSlaveMessage", report);
        self.inventory(applied);
    }

    /// Returns the names of the messages since the last call, without `Message`.
    pub fn sent(&mut self) -> Vec<&'static str> {
        self.deliver();
        let names = self.to_agent.drain(..).map(|message| message.name);
        names.map(|name| name.trim_end_matches("Message")).collect()
    }

    fn last<M: Message + Default>(&mut self, name: &str) -> M {
        self.deliver();
        let found = self.to_agent.iter().rfind(|message| message.name == name);
        M::decode(found.unwrap().body.clone()).unwrap()
    }

    pub fn tasks(&self) -> Vec<&str> {
        let frameworks = self.leader.registry.frameworks();
        let tasks = frameworks.flat_map(|framework| framework.tasks.keys());
        tasks.map(|id| id.as_str()).collect()
    }

    pub fn reserved(&self) -> String {
        let agent = self.leader.registry.agent(&AGENT.into()).unwrap();
        agent.total.reserved().cpus().to_string()
    }

    fn launch(&mut self, id: &str) {
        let scheduler = self.leader.subscribe(framework());
        self.leader.pass(2_000);
        let offer = self.leader.offers(scheduler.session).pop().unwrap();
        let task = TaskInfo {
            task_id: id.into(),
            agent_id: AGENT.into(),
            resources: resources("cpus:1"),
            command: Some(CommandInfo {
                value: Some("true".to_owned()),
                ..CommandInfo::default()
            }),
            ..TaskInfo::default()
        };
        let launch = Operation {
            r#type: Some(operation::Type::Launch.into()),
            launch: Some(operation::Launch {
                task_infos: vec![task],
            }),
            ..Operation::default()
        };
        self.leader.accept(&scheduler, &[&offer], vec![launch]);
    }

    fn reserve(&mut self, text: &str) -> Uuid {
        use v1::master::{Call, call};
        let call = Call {
            r#type: Some(call::Type::ReserveResources.into()),
            reserve_resources: Some(call::ReserveResources {
                agent_id: AGENT.into(),
                resources: reserved(text),
                ..call::ReserveResources::default()
            }),
            ..Call::default()
        };
        self.leader.operate(None, call);
        let order: wire::ApplyOperation = self.last("ApplyOperationMessage");
        order.operation_uuid
    }
}

/// Returns a rig whose agent has attached with task `old`.
fn attached() -> Rig {
    let mut rig = Rig::new();
    rig.reregister(&reregistration(&[running("old")], &[]), &[]);
    assert_eq!(rig.sent(), ["SlaveReregistered", "UpdateFramework"]);
    rig
}

#[test]
fn unknown_agent_is_adopted_and_nothing_is_killed_during_the_migration() {
    let mut rig = Rig::new();
    rig.reregister(&reregistration(&[running("old")], &reserved("cpus:2")), &[]);
    assert_eq!((rig.tasks(), &*rig.reserved()), (vec!["old"], "2"));
    let stray = v0::StatusUpdate {
        framework_id: "unreported".into(),
        ..v0::StatusUpdate::default()
    };
    let update = part(&stray);
    rig.agent_says("StatusUpdateMessage", &wire::TaskUpdateMessage { update });
    rig.leader.pass(HOUR / 4);
    assert_eq!(rig.sent(), ["SlaveReregistered", "UpdateFramework"]);

    rig.leader.step(LeaderInput::Migrate {
        request: caprock_leader::RequestId(0),
        principal: None,
        step: caprock_leader::MigrationStep::Finish,
    });
    rig.leader.pass(HOUR / 4);
    assert_eq!(rig.sent(), ["ShutdownFramework"]);
}

#[test]
fn retried_first_registration_admits_one_agent() {
    let register = wire::Register {
        info: part(&info()),
        capabilities: parts(&AgentCapabilities::ALL.to_protos()),
        resource_version: part(&Uuid { value: "1".into() }),
        ..wire::Register::default()
    };
    let mut rig = Rig::new();
    rig.agent_says("RegisterSlaveMessage", &register);
    rig.agent_says("RegisterSlaveMessage", &register);
    rig.fail_over();
    rig.agent_says("RegisterSlaveMessage", &register);
    let registered: wire::Registered = rig.last("SlaveRegisteredMessage");
    assert_eq!(registered.agent_id, rig.leader.only_agent().to_proto());
    assert_eq!(registered.connection.total_ping_timeout_seconds, 75.0);
    assert!(!rig.leader.registry.is_migrating());
}

#[test]
fn new_leader_repeats_only_a_launch_that_the_agent_missed() {
    for (reported, is_repeated) in [(&["old"][..], true), (&["old", "new"], false)] {
        let mut rig = attached();
        rig.launch("new");
        // The order is still on the leader's session when the leader dies.
        rig.leader.take();
        rig.fail_over();
        assert_eq!(rig.sent(), ["PingSlave"]);
        let tasks: Vec<Task> = reported.iter().map(|id| running(id)).collect();
        rig.reregister(&reregistration(&tasks, &[]), &[]);
        assert_eq!(rig.sent().contains(&"RunTask"), is_repeated);
    }
}

#[test]
fn leader_that_resumes_in_its_term_gets_a_fresh_report_that_names_it() {
    let mut rig = attached();
    rig.leader.resume();
    let (session, hello) = (rig.session, rig.adapter.hello());
    rig.leader
        .step(LeaderInput::AgentConnected { session, hello });
    assert_eq!(rig.sent(), ["PingSlave"]);
    assert!(!rig.adapter.is_attached());

    rig.reregister(&reregistration(&[running("old")], &[]), &[]);
    assert!(rig.adapter.is_attached());
    let named = rig.to_leader.iter().filter_map(|message| match message {
        from_agent::Message::Attach(attach) => Some((attach.term, attach.serial)),
        _ => None,
    });
    assert_eq!(Vec::from_iter(named), [(1, 1), (1, 2)]);
}

#[test]
fn report_that_crossed_a_launch_is_discarded() {
    let mut rig = attached();
    rig.launch("new");
    assert!(rig.sent().contains(&"RunTask"));
    rig.reregister(&reregistration(&[running("old")], &[]), &[]);
    assert_eq!(rig.sent(), ["SlaveReregistered", "PingSlave"]);
    rig.reregister(&reregistration(&[running("old"), running("new")], &[]), &[]);
    assert_eq!(rig.sent(), ["SlaveReregistered", "UpdateFramework"]);
}

#[test]
fn missing_task_is_reconciled_with_the_agent() {
    let mut rig = attached();
    rig.reregister(&reregistration(&[], &[]), &[]);
    let asked: wire::Reregistered = rig.last("SlaveReregisteredMessage");
    assert_eq!(asked.reconciliations[0].statuses[0].task_id.value, "old");
}

#[test]
fn operation_is_applied_exactly_once_across_a_failover() {
    for was_received in [true, false] {
        let mut rig = attached();
        let uuid = rig.reserve("cpus:1");
        rig.fail_over();
        let (checkpointed, applied) = match was_received {
            true => (reserved("cpus:1"), vec![uuid]),
            false => (Vec::new(), Vec::new()),
        };
        let report = reregistration(&[running("old")], &checkpointed);
        // The first report is discarded, because the operation had no status yet.
        rig.reregister(&report, &applied);
        rig.sent();
        rig.reregister(&report, &applied);
        assert_eq!(rig.sent().contains(&"ApplyOperation"), !was_received);
        assert_eq!(rig.reserved(), "1");
    }
}

#[test]
fn operation_that_would_abort_the_agent_fails_instead() {
    let mut rig = attached();
    let operation = Operation {
        r#type: Some(operation::Type::Unreserve.into()),
        unreserve: Some(operation::Unreserve {
            resources: reserved("cpus:1"),
        }),
        ..Operation::default()
    };
    let order = session::ApplyOperation {
        operation: Some(operation),
        operation_uuid: vec![0; 16].into(),
        ..session::ApplyOperation::default()
    };
    rig.order(1, Order::ApplyOperation(order));
    assert_eq!(rig.sent(), [""; 0]);
    let Some(from_agent::Message::OperationUpdate(update)) = rig.to_leader.pop() else {
        panic!("no status was sent");
    };
    assert_eq!(
        update.status.unwrap().state(),
        v1::OperationState::OperationError
    );
}

#[test]
fn log_follows_reservations_that_another_master_made() {
    let mut rig = attached();
    rig.reregister(&reregistration(&[running("old")], &reserved("cpus:3")), &[]);
    assert_eq!(rig.reserved(), "3");
}

#[test]
fn orders_of_a_deposed_leader_are_fenced() {
    let mut rig = attached();
    rig.order(1, Order::Kill(session::Kill::default()));
    assert_eq!(rig.sent(), ["KillTask"]);
    rig.adapter.raise_fence(0, 2);
    rig.order(1, Order::Kill(session::Kill::default()));
    assert_eq!(rig.sent(), [""; 0]);
    assert!(matches!(
        rig.to_leader.last(),
        Some(from_agent::Message::Fenced(_))
    ));
}

#[test]
fn agent_that_follows_another_master_is_not_attached_or_disturbed() {
    let mut rig = attached();
    rig.fail_over();
    rig.fail_over();
    rig.leader.pass(60_000);
    assert_eq!(rig.sent(), ["PingSlave"]);
    // The agent ignores the response to an old reregistration.
    rig.agent_says("ReregisterSlaveMessage", &reregistration(&[], &[]));
    assert!(!rig.adapter.is_attached());
    // The agent was only disconnected, so its non-checkpointed task is not lost.
    assert_eq!(rig.tasks(), ["old"]);
}

#[test]
fn tasks_survive_the_loss_of_the_master_that_held_the_session() {
    let mut rig = attached();
    rig.leader.step(LeaderInput::AgentDisconnected(rig.session));
    rig.leader.pass(50_000);
    let task = rig.leader.registry.task(&"f".into(), &"old".into());
    assert_eq!(task.unwrap().latest_state, TaskState::TaskRunning);
}

#[test]
fn exit_of_the_agent_loses_only_tasks_without_checkpoints() {
    for (checkpoint, state) in [(false, TaskState::TaskLost), (true, TaskState::TaskRunning)] {
        let mut report = reregistration(&[running("old")], &[]);
        let info = FrameworkInfo {
            checkpoint: Some(checkpoint),
            ..framework()
        };
        report.frameworks = parts(&[info]);
        let mut rig = Rig::new();
        rig.reregister(&report, &[]);
        rig.step(Input::AgentExited);
        let framework = rig.leader.registry.framework(&"f".into()).unwrap();
        let mut tasks = framework
            .tasks
            .values()
            .chain(framework.completed_tasks.iter());
        assert_eq!(tasks.next().unwrap().latest_state, state);
    }
}

#[test]
fn executor_exit_during_the_handshake_is_delivered() {
    let mut rig = Rig::new();
    rig.agent_says("ReregisterSlaveMessage", &reregistration(&[], &[]));
    rig.agent_says(
        "ExitedExecutorMessage",
        &v0::ExitedExecutorMessage::default(),
    );
    assert!(rig.to_leader.is_empty());
    rig.inventory(&[]);
    let last = rig.to_leader.last();
    assert!(matches!(last, Some(from_agent::Message::ExecutorExited(_))));
}

#[test]
fn mesos_agent_cannot_take_the_id_of_a_caprock_agent() {
    let mut rig = Rig::new();
    let session = rig.leader.agent_as("registration", AGENT, "cpus:1");
    rig.leader.step(LeaderInput::AgentDisconnected(session));
    rig.reregister(&reregistration(&[running("old")], &[]), &[]);
    assert_eq!(rig.sent(), ["SlaveReregistered"]);
    assert!(!rig.adapter.is_attached() && rig.tasks().is_empty());
}

#[test]
fn operation_uuids_get_a_version_and_round_trip() {
    let mut ours = [0xab; 16];
    ours[0] = 0;
    let theirs = to_mesos_uuid(&ours).unwrap().value;
    assert!(is_mesos_uuid(&theirs));
    assert_eq!(from_mesos_uuid(&theirs).unwrap(), ours[..]);
    let foreign = [0x4c; 16];
    let back = to_mesos_uuid(&from_mesos_uuid(&foreign).unwrap());
    assert_eq!(back.unwrap().value, foreign[..]);
}

#[test]
fn old_agents_and_oversized_reports_are_rejected() {
    let mut report = reregistration(&[], &[]);
    report.capabilities.truncate(5);
    let error = read("ReregisterSlaveMessage", &report).unwrap_err();
    assert!(error.to_string().contains("Mesos 1.8 or newer"), "{error}");

    report.tasks = vec![Bytes::new(); 10_000];
    let body = part(&report);
    let decoded = decode("ReregisterSlaveMessage", &body, "", &mut |bytes| {
        bytes < 1 << 20
    });
    assert!(matches!(decoded, Err(BadMessage::TooLarge)));
}
