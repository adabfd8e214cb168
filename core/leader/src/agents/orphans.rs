//! Adopts tasks that are running on agents but missing from the log, for example after an old
//! snapshot is restored. They are added to the log and reported. Mesos lets the tasks of an unknown
//! framework run forever (Master::recoverFramework); Caprock gives the scheduler a deadline to
//! subscribe.

use caprock_model::log_line::LogLine;
use caprock_model::task::is_terminal;
use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::AttachAgent;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_registry::{Framework, Registry};

use crate::context::StepContext;
use crate::event;
use crate::frameworks::grace::failover_timeout;
use crate::metrics;
use crate::state::LeaderState;
use crate::tasks::status::status_of;

/// The maximum number of tasks listed in one log message.
const NAMED: usize = 5;

/// Returns the reported tasks of which the log has no record.
pub(crate) fn unlisted(registry: &Registry, command: &AttachAgent) -> Vec<(FrameworkId, TaskId)> {
    let key = |task: &caprock_proto::caprock::registry::TaskRecord| {
        let framework = FrameworkId::from(task.framework_id.as_str());
        let id = TaskId::from(&task.info.as_ref()?.task_id);
        let known = registry.framework(&framework);
        let returns = known.is_some_and(|known| known.unreachable_tasks.contains_key(&id));
        let was_imported = registry.task(&framework, &id).is_some_and(|task| {
            let agent = registry.agent(&task.agent_id);
            agent.is_some_and(|agent| agent.is_imported())
        });
        (!returns && !was_imported).then_some((framework, id))
    };
    command.unknown_tasks.iter().filter_map(key).collect()
}

impl LeaderState {
    /// Reports newly adopted tasks to operators and connected frameworks. A framework may
    /// previously have been told that such a task was lost.
    pub(crate) fn report_adopted(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        unlisted: &[(FrameworkId, TaskId)],
    ) {
        let registry = cx.registry;
        let taken: Vec<_> = unlisted
            .iter()
            .filter_map(|(framework, task)| registry.task(framework, task))
            .filter(|task| task.agent_id == *agent)
            .collect();
        if taken.is_empty() {
            return;
        }
        let named = taken.iter().take(NAMED);
        let names: Vec<String> = named
            .map(|task| format!("{} of {}", task.id, task.framework_id))
            .collect();
        cx.log(
            LogLine::warn("agent reported tasks that are not in the log")
                .agent(agent)
                .count(taken.len())
                .detail(names.join(", ") + if taken.len() > NAMED { ", ..." } else { "" }),
        );
        cx.metrics.add(metrics::TASKS_TAKEN_UP, taken.len() as f64);
        for task in taken {
            // The agent sends the terminal update itself.
            if is_terminal(task.latest_state) {
                continue;
            }
            let reason = Reason::AgentReregistered;
            let message = "The agent runs this task, which the master did not know";
            let status = status_of(task, task.latest_state, reason, message, cx.timestamp());
            self.sessions
                .send(cx, &task.framework_id, event::update(status));
        }
    }

    /// Starts the deadline for a framework that is known only from agent reports. If its scheduler
    /// does not subscribe in time, the framework and its tasks are removed. The deadline is not
    /// replicated, so it restarts under the next leader. During a migration from Mesos there is no
    /// deadline, and after a restore an operator decides.
    pub(crate) fn await_scheduler(&mut self, cx: &mut StepContext<'_>, framework: &Framework) {
        let id = &framework.id;
        if cx.registry.is_migrating() || cx.registry.keeps_framework(framework) {
            self.awaited.remove(id);
            return;
        }
        if let Some(until) = self.awaited.get(id) {
            if cx.now >= *until {
                self.propose_disconnect(cx, id, cx.now);
                self.propose_expiry(cx, id, cx.now);
            }
            return;
        }
        let timeout = failover_timeout(framework).max(cx.config.orphan_grace);
        cx.log(
            LogLine::warn("framework is known only from agent reports")
                .framework(id)
                .count(framework.tasks.size())
                .detail(format!(
                    "the tasks of {} will be killed unless it subscribes within {timeout}",
                    framework.info.name
                )),
        );
        self.awaited.insert(id.clone(), cx.now + timeout);
    }
}
