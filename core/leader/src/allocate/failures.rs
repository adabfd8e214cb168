//! Throttles crash loops. A failed task's resources are free within milliseconds, so a scheduler
//! that relaunches it immediately would flood the log. If a task fails right after its launch, its
//! framework is not offered that agent until the next allocation interval, as in Mesos. Other
//! frameworks are not delayed.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::RecordedUpdate;
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::task_status::Source;

use super::Allocation;
use crate::context::StepContext;
use crate::log_age::LogAge;

/// The throttled frameworks, keyed by the agent on which their task failed.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    by_agent: BTreeMap<AgentId, BTreeSet<FrameworkId>>,
}

impl Failures {
    fn note(&mut self, framework: FrameworkId, agent: AgentId) {
        self.by_agent.entry(agent).or_default().insert(framework);
    }

    /// Returns the frameworks that are throttled on this agent.
    pub fn on(&self, agent: &AgentId) -> Option<&BTreeSet<FrameworkId>> {
        self.by_agent.get(agent)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&FrameworkId, &AgentId)> {
        let by_agent = self.by_agent.iter();
        by_agent.flat_map(|(agent, frameworks)| frameworks.iter().map(move |one| (one, agent)))
    }

    /// Lifts all throttling, and returns the agents that it applied to.
    pub fn lift(&mut self) -> impl Iterator<Item = AgentId> + use<> {
        std::mem::take(&mut self.by_agent).into_keys()
    }
}

impl Allocation {
    /// Records a terminal task, and throttles its framework if the task failed right after its
    /// launch.
    pub fn note_end(&mut self, cx: &StepContext<'_>, ages: &LogAge, update: &RecordedUpdate) {
        let failed = matches!(
            update.latest_state(),
            TaskState::TaskFailed
                | TaskState::TaskError
                | TaskState::TaskDropped
                | TaskState::TaskLost
        );
        let Some(status) = update.status.as_ref().filter(|_| failed) else {
            return;
        };
        // A status from the master means that the agent was lost, not that the task failed.
        if status.source == Some(Source::Master.into()) {
            return;
        }
        let framework = FrameworkId::from(update.framework_id.as_str());
        let Some(task) = (cx.registry).task(&framework, &TaskId::from(&status.task_id)) else {
            return;
        };
        let interval = cx.config.allocation_interval;
        let launched_at = ages.election().launched_at(task);
        if cx.timestamp().since(launched_at) < interval {
            let agent = AgentId::from(update.agent_id.as_str());
            self.failures.note(framework, agent);
        }
    }
}
