//! A launch specification for tests.

use caprock_agent_core::{ContainerResources, LaunchSpec};
use caprock_proto::mesos::v1::CommandInfo;

/// Builds the launch of a custom executor that does nothing, in a container of this name.
pub fn launch_spec(container: &str) -> LaunchSpec {
    LaunchSpec {
        owner: None,
        confinement: caprock_model::Confinement::NONE,
        container: container.into(),
        framework_id: "F0".into(),
        is_job: false,
        batch_job: None,
        is_short: false,
        transfers: None,
        executor_id: "e1".into(),
        agent_id: "S0".into(),
        command: CommandInfo {
            value: Some("true".into()),
            ..CommandInfo::default()
        },
        container_info: None,
        resources: ContainerResources::default(),
        user: None,
        checkpoint: false,
        allocation_role: None,
        is_command_task: false,
        shutdown_grace: None,
        pause: None,
        task_id: None,
        parent: None,
        volumes: Vec::new(),
        pod_volumes: Vec::new(),
        pod_container_info: None,
        pod_resources: ContainerResources::default(),
    }
}
