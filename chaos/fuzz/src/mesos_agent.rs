//! Messages of Mesos agents: each is rejected, or passes through the adapter into a leader that
//! stays consistent.

use bytes::Bytes;
use caprock_core_testing::LeaderRig;
use caprock_leader::{AgentSessionId, Effect as LeaderEffect, Input as LeaderInput};
use caprock_mesos::agent::{Adapter, Effect, Input, decode, wire};
use caprock_model::{AgentCapabilities, Resources};
use caprock_proto::caprock::session::FromMaster;
use caprock_proto::mesos::internal as v0;
use caprock_proto::mesos::v1::{
    AgentInfo, ExecutorInfo, FrameworkInfo, Operation, OperationStatus, Task, TaskState,
    TaskStatus, Uuid,
};
use prost::Message;

use crate::pieces;

const NAMES: [&str; 9] = [
    "RegisterSlaveMessage",
    "ReregisterSlaveMessage",
    "UpdateSlaveMessage",
    "StatusUpdateMessage",
    "UpdateOperationStatusMessage",
    "ExecutorToFrameworkMessage",
    "ExitedExecutorMessage",
    "PongSlaveMessage",
    "UnregisterSlaveMessage",
];
const MEMORY_BYTES: usize = 64 << 20;

/// Passes each piece of the input on as a message. The harness checks the leader after every step.
pub fn run(input: &[u8]) {
    let (mut leader, mut adapter) = (LeaderRig::new(), Adapter::default());
    let mut session = connect(&mut leader, &adapter);
    for piece in pieces::cut(input) {
        let name = NAMES[usize::from(piece.kind) % NAMES.len()];
        let mut used = 0;
        let mut reserve = |bytes| {
            used += bytes;
            used <= MEMORY_BYTES
        };
        let body = Bytes::copy_from_slice(piece.bytes);
        let message = decode(name, &body, "10.0.0.1:5051", &mut reserve);
        let mut next = message.ok().map(Input::Agent);
        while let Some(input) = next {
            for effect in adapter.step(input) {
                match effect {
                    Effect::ToLeader(message) => leader.receive(session, *message),
                    Effect::Reconnect => {
                        leader.step(LeaderInput::AgentDisconnected(session));
                        session = connect(&mut leader, &adapter);
                    }
                    Effect::ToAgent(_) | Effect::Warn(_) => {}
                }
            }
            next = next_from_leader(&mut leader, session);
        }
    }
}

fn connect(leader: &mut LeaderRig, adapter: &Adapter) -> AgentSessionId {
    let (session, hello) = (AgentSessionId(leader.fresh()), adapter.hello());
    leader.step(LeaderInput::AgentConnected { session, hello });
    leader.pass(20);
    session
}

fn next_from_leader(leader: &mut LeaderRig, current: AgentSessionId) -> Option<Input> {
    while !leader.effects.is_empty() {
        if let LeaderEffect::ToAgent { session, message } = leader.effects.remove(0)
            && session == current
        {
            let message = FromMaster {
                message: Some(*message),
                ..FromMaster::default()
            };
            return Some(Input::Master(Box::new(message)));
        }
    }
    None
}

fn part(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Returns a first registration, and a reregistration followed by every other message.
pub fn seeds() -> Vec<Vec<u8>> {
    let resources = |text| Resources::parse(text, "*").expect("valid resources");
    let used = resources("cpus:1").with_allocation(Some(&"*".into()));
    let info = part(&AgentInfo {
        id: Some("a".into()),
        resources: resources("cpus:4;mem:64;ports:[1-9]").to_protos(),
        ..AgentInfo::default()
    });
    let capabilities: Vec<Bytes> = AgentCapabilities::ALL
        .to_protos()
        .iter()
        .map(part)
        .collect();
    let uuid = Uuid {
        value: vec![0x40; 16].into(),
    };
    let register = part(&wire::Register {
        info: info.clone(),
        capabilities: capabilities.clone(),
        resource_version: part(&uuid),
        ..wire::Register::default()
    });
    let task = Task {
        task_id: "t".into(),
        framework_id: "f".into(),
        executor_id: Some("e".into()),
        state: TaskState::TaskRunning.into(),
        resources: used.to_protos(),
        ..Task::default()
    };
    let executor = ExecutorInfo {
        executor_id: "e".into(),
        framework_id: Some("f".into()),
        resources: used.to_protos(),
        ..ExecutorInfo::default()
    };
    let framework = FrameworkInfo {
        id: Some("f".into()),
        ..FrameworkInfo::default()
    };
    let update = v0::StatusUpdate {
        framework_id: "f".into(),
        status: TaskStatus {
            task_id: "t".into(),
            state: TaskState::TaskFinished.into(),
            ..TaskStatus::default()
        },
        uuid: Some(uuid.value.clone()),
        ..v0::StatusUpdate::default()
    };
    let operation = Operation {
        uuid: uuid.clone(),
        ..Operation::default()
    };
    let items = vec![part(&operation)];
    let conversation = [
        part(&wire::Reregister {
            info,
            capabilities,
            tasks: vec![part(&task)],
            executors: vec![part(&executor)],
            frameworks: vec![part(&framework)],
            ..wire::Reregister::default()
        }),
        part(&wire::UpdateAgent {
            operations: Some(wire::List { items }),
            ..wire::UpdateAgent::default()
        }),
        part(&wire::TaskUpdateMessage {
            update: part(&update),
        }),
        part(&wire::OperationUpdate {
            status: part(&OperationStatus::default()),
            operation_uuid: Some(part(&uuid)),
            ..wire::OperationUpdate::default()
        }),
        part(&v0::ExecutorToFrameworkMessage::default()),
        part(&v0::ExitedExecutorMessage {
            framework_id: "f".into(),
            executor_id: "e".into(),
            ..v0::ExitedExecutorMessage::default()
        }),
        Bytes::new(),
        Bytes::new(),
    ];
    let conversation = (1..).zip(conversation.iter().map(|body| &body[..]));
    vec![
        pieces::join([(0, &register[..])]),
        pieces::join(conversation),
    ]
}
