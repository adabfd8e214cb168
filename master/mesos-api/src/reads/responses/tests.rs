//! Checks the hand-written fields against the generated messages.

use std::sync::Arc;

use caprock_master_state::published::Shown;
use caprock_model::{Millis, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AdmitAgent, AgentDescription, Launch, MarkAgentUnreachable, RemoveFramework, SubscribeFramework,
};
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::master::Event;
use caprock_proto::mesos::v1::{self, AgentInfo, ExecutorInfo, FrameworkInfo, TaskInfo};
use caprock_registry::{Limits, Outcome, Registry};
use serde_json::{Value, json};

use super::*;

const FORMATS: [MediaType; 2] = [MediaType::Json, MediaType::Protobuf];

fn snapshot(commands: impl IntoIterator<Item = Command>) -> Snapshot {
    let mut registry = Registry::new(Limits::default());
    for (index, command) in (1..).zip(commands) {
        let entry = caprock_registry::entry(Millis(1_000), command);
        let outcome = registry.apply(index, &entry).unwrap();
        assert!(!matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
    }
    let shown = Shown {
        completed_frameworks: 10,
        completed_tasks_per_framework: 10,
        unreachable_tasks_per_framework: 10,
    };
    Snapshot::of(Arc::new(registry), Arc::default(), shown)
}

fn admit(id: &str) -> Command {
    let info = AgentInfo {
        hostname: id.to_owned(),
        resources: Resources::parse("cpus:4;mem:1024", "*")
            .unwrap()
            .to_protos(),
        ..AgentInfo::default()
    };
    let agent = Some(AgentDescription {
        agent_id: id.to_owned(),
        info: Some(info),
        address: format!("{id}:5051"),
        registration_id: id.to_owned(),
        ..AgentDescription::default()
    });
    Command::AdmitAgent(AdmitAgent { agent })
}

fn subscribe(id: &str) -> Command {
    let info = Some(FrameworkInfo {
        id: Some(id.into()),
        name: id.to_owned(),
        capabilities: vec![Capability {
            r#type: Some(capability::Type::PartitionAware.into()),
        }],
        ..FrameworkInfo::default()
    });
    Command::SubscribeFramework(SubscribeFramework {
        info,
        ..SubscribeFramework::default()
    })
}

fn launch(framework: &str, agent: &str, task: &str) -> Command {
    let resources = Resources::parse("cpus:1;mem:32", "*").unwrap();
    let resources = resources.allocated_to("*").to_protos();
    let executor = ExecutorInfo {
        executor_id: task.into(),
        resources: resources.clone(),
        ..ExecutorInfo::default()
    };
    let task = TaskInfo {
        name: task.to_owned(),
        task_id: task.into(),
        resources,
        executor: Some(executor),
        ..TaskInfo::default()
    };
    Command::Launch(Launch {
        framework_id: framework.to_owned(),
        agent_id: agent.to_owned(),
        tasks: vec![task],
        ..Launch::default()
    })
}

/// Returns a state with an item in every list.
fn busy() -> Snapshot {
    snapshot([
        admit("here"),
        admit("away"),
        subscribe("active"),
        subscribe("removed"),
        launch("active", "here", "live"),
        launch("active", "away", "unreachable"),
        launch("removed", "here", "completed"),
        Command::MarkAgentUnreachable(MarkAgentUnreachable {
            agent_id: "away".to_owned(),
            cause: "health check timed out".to_owned(),
        }),
        Command::RemoveFramework(RemoveFramework {
            framework_id: "removed".to_owned(),
            ..RemoveFramework::default()
        }),
    ])
}

/// Decodes with the generated code, which checks the names and numbers of the fields.
fn decode<M: MesosMessage>(media: MediaType, bytes: &[u8]) -> M {
    match media {
        MediaType::Json => M::from_json(bytes).unwrap(),
        MediaType::Protobuf => M::decode_checked(bytes.to_vec()).unwrap(),
    }
}

fn response(media: MediaType, snapshot: &Snapshot, part: Part) -> Response {
    let mut out = Vec::new();
    append_part(media, snapshot, part, &mut out);
    decode(media, &out)
}

#[test]
fn each_item_is_in_its_list() {
    for media in FORMATS {
        let state = response(media, &busy(), Part::State).get_state.unwrap();
        let tasks = state.get_tasks.unwrap();
        let names = |all: Vec<v1::Task>| Vec::from_iter(all.into_iter().map(|it| it.name));
        assert_eq!(names(tasks.tasks), ["live"]);
        assert_eq!(names(tasks.unreachable_tasks), ["unreachable"]);
        assert_eq!(names(tasks.completed_tasks), ["completed"]);
        let executors = state.get_executors.unwrap().executors;
        assert_eq!(executors[0].executor_info.executor_id.value, "live");
        let frameworks = state.get_frameworks.unwrap();
        assert_eq!(frameworks.frameworks[0].framework_info.name, "active");
        assert_eq!(
            frameworks.completed_frameworks[0].framework_info.name,
            "removed"
        );
        let agents = state.get_agents.unwrap();
        assert_eq!(agents.agents[0].agent_info.hostname, "here");
        assert_eq!(agents.recovered_agents[0].hostname, "here");
    }
}

#[test]
fn each_part_and_the_first_event_match_the_state() {
    use response::Type;

    let snapshot = busy();
    for media in FORMATS {
        // The formats differ, because JSON includes default values.
        let state = response(media, &snapshot, Part::State).get_state;
        let whole = state.clone().unwrap();
        let of = |part, kind| {
            let answer = response(media, &snapshot, part);
            assert_eq!(answer.r#type(), kind);
            answer
        };
        assert_eq!(of(Part::State, Type::GetState).get_state, state);
        assert_eq!(of(Part::Tasks, Type::GetTasks).get_tasks, whole.get_tasks);
        assert_eq!(
            of(Part::Agents, Type::GetAgents).get_agents,
            whole.get_agents
        );
        let executors = of(Part::Executors, Type::GetExecutors).get_executors;
        assert_eq!(executors, whole.get_executors);
        let frameworks = of(Part::Frameworks, Type::GetFrameworks).get_frameworks;
        assert_eq!(frameworks, whole.get_frameworks);

        let mut out = Vec::new();
        append_subscribed(media, &snapshot, 15.0, &mut out);
        let event: Event = decode(media, &out);
        assert_eq!(event.r#type(), event::Type::Subscribed);
        let expected = event::Subscribed {
            get_state: state,
            heartbeat_interval_seconds: Some(15.0),
        };
        assert_eq!(event.subscribed, Some(expected));
    }
}

fn parse(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap()
}

#[test]
fn empty_lists_are_written() {
    let mut out = Vec::new();
    append_part(MediaType::Json, &snapshot([]), Part::State, &mut out);
    let expected = json!({
        "get_tasks": {"tasks": [], "unreachable_tasks": [], "completed_tasks": []},
        "get_executors": {"executors": []},
        "get_frameworks": {"frameworks": [], "completed_frameworks": []},
        "get_agents": {"agents": [], "recovered_agents": []},
    });
    assert_eq!(
        parse(&out),
        json!({"type": "GET_STATE", "get_state": expected})
    );

    let answer = Response {
        r#type: Some(response::Type::GetOperations.into()),
        get_operations: Some(response::GetOperations::default()),
        ..Response::default()
    };
    let expected = json!({"type": "GET_OPERATIONS", "get_operations": {"operations": []}});
    assert_eq!(parse(&write_response(MediaType::Json, &answer)), expected);
}

#[test]
fn other_responses_use_the_default_json_encoding() {
    let answer = Response {
        r#type: Some(response::Type::GetHealth.into()),
        get_health: Some(response::GetHealth { healthy: true }),
        ..Response::default()
    };
    let expected = json!({"type": "GET_HEALTH", "get_health": {"healthy": true}});
    assert_eq!(parse(&write_response(MediaType::Json, &answer)), expected);
}
