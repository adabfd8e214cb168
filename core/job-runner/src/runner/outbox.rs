//! What the runner asks of the leader, once the records of the current step are written.

use caprock_jobs::Record;
use caprock_jobs::changes::JobChange;
use caprock_leader_api::JobCall;
use caprock_proto::caprock::registry::AcknowledgeTask;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskStatus};

use super::Effects;

#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    pub calls: Vec<Call>,
    pub claims: Vec<JobCall>,
}

impl Outbox {
    /// Kills a task. Its agent may be unknown, and is then empty.
    pub fn kill(&mut self, task: &str, agent: &str) {
        let mut call = call_of(call::Type::Kill);
        call.kill = Some(call::Kill {
            task_id: task.into(),
            agent_id: (!agent.is_empty()).then(|| agent.into()),
            ..call::Kill::default()
        });
        self.calls.push(call);
    }

    /// Acknowledges a status update, if it needs that.
    pub fn acknowledge(&mut self, status: &TaskStatus) {
        let uuid = status.uuid.clone().filter(|uuid| !uuid.is_empty());
        if let (Some(uuid), Some(agent_id)) = (uuid, status.agent_id.clone()) {
            let mut call = call_of(call::Type::Acknowledge);
            call.acknowledge = Some(call::Acknowledge {
                agent_id,
                task_id: status.task_id.clone(),
                uuid,
            });
            self.calls.push(call);
        }
    }

    /// Gives the framework other roles, all of them suppressed.
    pub fn update_framework(&mut self, info: FrameworkInfo) {
        let mut call = call_of(call::Type::UpdateFramework);
        call.update_framework = Some(call::UpdateFramework {
            suppressed_roles: info.roles.clone(),
            framework_info: info,
            ..call::UpdateFramework::default()
        });
        self.calls.push(call);
    }

    /// Completes the effects of a step.
    pub fn take(
        &mut self,
        framework_id: &str,
        records: Vec<Record>,
        changes: Vec<JobChange>,
    ) -> Effects {
        let Self { mut calls, claims } = std::mem::take(self);
        for call in &mut calls {
            call.framework_id = Some(framework_id.into());
        }
        Effects {
            records,
            changes,
            claims,
            calls,
        }
    }
}

impl Effects {
    /// Returns the acknowledgements among the calls. In the write of the records, they complete
    /// their tasks, so that the calls need no commits of their own.
    pub fn acknowledged(&self) -> Vec<AcknowledgeTask> {
        let of_call = |call: &Call| {
            let acknowledge = call.acknowledge.as_ref()?;
            Some(AcknowledgeTask {
                framework_id: call.framework_id.as_ref()?.value.clone(),
                task_id: acknowledge.task_id.value.clone(),
                uuid: acknowledge.uuid.clone(),
            })
        };
        self.calls.iter().filter_map(of_call).collect()
    }
}

fn call_of(kind: call::Type) -> Call {
    Call {
        r#type: Some(kind as i32),
        ..Call::default()
    }
}
