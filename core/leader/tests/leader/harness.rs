//! Helpers that drive a leader without an I/O shell.

pub use caprock_core_testing::LeaderRig as Harness;
pub use caprock_core_testing::leader::Scheduler;
use caprock_leader::AgentSessionId;
use caprock_model::Resources;
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::{
    CommandInfo, FrameworkInfo, Offer, Resource, TaskId, TaskInfo, framework_info,
};

pub const AGENT: &str = "cpus:4;mem:1024;disk:100;ports:[1-10]";

/// Creates an agent, and a scheduler that holds an offer for it.
pub fn pair(
    capabilities: &[framework_info::capability::Type],
) -> (Harness, AgentSessionId, Scheduler) {
    let mut harness = Harness::new();
    let agent = harness.agent(AGENT);
    let scheduler = harness.subscribe(framework_info(capabilities));
    harness.pass(2);
    (harness, agent, scheduler)
}

pub fn framework_info(capabilities: &[framework_info::capability::Type]) -> FrameworkInfo {
    FrameworkInfo {
        user: "user".to_owned(),
        name: "test".to_owned(),
        failover_timeout: Some(60.0),
        capabilities: capabilities
            .iter()
            .map(|kind| framework_info::Capability {
                r#type: Some(*kind as i32),
            })
            .collect(),
        ..FrameworkInfo::default()
    }
}

pub fn resources(text: &str) -> Vec<Resource> {
    Resources::parse(text, "*").unwrap().to_protos()
}

pub fn task(id: &str, offer: &Offer, wanted: &str) -> TaskInfo {
    TaskInfo {
        name: id.to_owned(),
        task_id: TaskId {
            value: id.to_owned(),
        },
        agent_id: offer.agent_id.clone(),
        resources: resources(wanted),
        command: Some(CommandInfo {
            value: Some("true".to_owned()),
            ..CommandInfo::default()
        }),
        ..TaskInfo::default()
    }
}

pub fn launch(tasks: Vec<TaskInfo>) -> Operation {
    Operation {
        r#type: Some(operation::Type::Launch as i32),
        launch: Some(operation::Launch { task_infos: tasks }),
        ..Operation::default()
    }
}
