//! Events for the frameworks and tasks that the log learns from an agent's report or an import.

use caprock_model::{AgentId, FrameworkId};
use caprock_proto::caprock::registry::{AttachAgent, Import};
use caprock_proto::mesos::v1::master::{Event, event};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState, TaskStatus, task_status};

use super::{Maker, of_type};

impl Maker<'_> {
    /// Returns FRAMEWORK_ADDED for those that are new. It must precede the events of their tasks.
    pub(super) fn frameworks_added(&self, infos: &[FrameworkInfo]) -> Vec<Event> {
        let ids = infos.iter().filter_map(|info| info.id.as_ref());
        let new =
            ids.filter(|id| (self.change.before.framework(&FrameworkId::from(*id))).is_none());
        new.flat_map(|id| self.framework(&id.value)).collect()
    }

    /// Returns TASK_ADDED for the new tasks of a report.
    pub(super) fn tasks_reported(&self, report: &AttachAgent) -> Vec<Event> {
        self.tasks_added(report.unknown_tasks.iter().filter_map(|record| {
            let info = record.info.as_ref()?;
            Some((record.framework_id.as_str(), info.task_id.value.as_str()))
        }))
    }

    /// Returns TASK_UPDATED for the tasks that have changed or finished since an agent's import.
    pub(super) fn imported_tasks_replaced(&self, agent: &str) -> Vec<Event> {
        let (before, after) = (&self.change.before, &self.change.after);
        let agent = before.agent(&AgentId::from(agent));
        let imported = agent.filter(|agent| agent.is_imported());
        let tasks = imported.into_iter().flat_map(|agent| agent.tasks.iter());
        let events = tasks.filter_map(|(framework, id)| {
            let old = before.task(framework, id)?;
            let owner = after.agent(&old.agent_id);
            let state = match after.task(framework, id) {
                Some(new) => new.latest_state,
                None if owner.is_some_and(|it| !it.is_reachable()) => TaskState::TaskUnreachable,
                // The terminal state went to the Mesos master, and is not known here.
                None => TaskState::TaskGone,
            };
            let status = TaskStatus {
                task_id: id.to_proto(),
                agent_id: Some(old.agent_id.to_proto()),
                state: state.into(),
                source: Some(task_status::Source::Master.into()),
                message: Some("The task's state has changed since the import".to_owned()),
                ..TaskStatus::default()
            };
            (state != old.latest_state).then(|| Event {
                task_updated: Some(event::TaskUpdated {
                    framework_id: framework.to_proto(),
                    status,
                    state: state.into(),
                }),
                ..of_type(event::Type::TaskUpdated)
            })
        });
        events.collect()
    }

    pub(super) fn import(&self, import: &Import) -> Vec<Event> {
        let mut events = self.frameworks_added(&import.frameworks);
        let reports = import.agents.iter().filter_map(|it| it.report.as_ref());
        let described = reports.clone().filter_map(|report| report.agent.as_ref());
        let lost = import.unreachable_agents.iter().chain(&import.gone_agents);
        let agents = (import.removed_agents.iter())
            .chain(described.map(|agent| &agent.agent_id))
            .chain(lost.map(|agent| &agent.agent_id));
        for agent in agents {
            events.extend(self.imported_tasks_replaced(agent));
            events.extend(self.agent(agent));
        }
        events.extend(reports.flat_map(|report| self.tasks_reported(report)));
        let is_dropped = |id: &&String| {
            let id = FrameworkId::from(id.as_str());
            self.change.after.framework(&id).is_none()
        };
        let dropped = import.removed_frameworks.iter().filter(is_dropped);
        events.extend(dropped.flat_map(|id| self.framework_removed(id)));
        events
    }
}
