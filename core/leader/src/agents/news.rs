//! Changes that frameworks must learn when an agent has attached. They are collected when the
//! attachment is proposed, because its outcome is lost if the proposal times out or the agent
//! reconnects in the meantime.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::{AgentId, ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::registry::AttachAgent;
use caprock_registry::{Agent, Task};

use crate::context::StepContext;
use crate::state::LeaderState;
use crate::tasks::executors::UNKNOWN_STATUS;

/// The changes made by one agent's proposed attachments.
#[derive(Debug, Default)]
pub(crate) struct News {
    returning_tasks: BTreeSet<(FrameworkId, TaskId)>,
    lost_executors: BTreeSet<(FrameworkId, ExecutorId)>,
}

impl News {
    pub fn collect(&mut self, known: Option<&Arc<Agent>>, command: &AttachAgent) {
        if let Some(known) = known.filter(|known| !known.is_reachable()) {
            self.returning_tasks.extend(known.tasks.iter().cloned());
        }
        for key in &command.lost_executors {
            let key = ((&key.framework_id).into(), (&key.executor_id).into());
            self.lost_executors.insert(key);
        }
    }
}

impl LeaderState {
    /// Reports the tasks that have returned, and the executors that exited while the agent had no
    /// leader.
    pub(crate) fn report_news(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        returned: &[Arc<Task>],
    ) {
        let registry = cx.registry;
        let peer = self.agents.peer_mut(agent);
        let news = peer.map(|peer| std::mem::take(&mut peer.news));
        let mut news = news.unwrap_or_default();
        for task in returned {
            let key = (task.framework_id.clone(), task.id.clone());
            news.returning_tasks.remove(&key);
            self.report_return(cx, task);
        }
        for (framework, task) in &news.returning_tasks {
            if let Some(task) = registry.task(framework, task) {
                self.report_return(cx, task);
            }
        }
        let known = registry.agent(agent);
        for (framework, executor) in news.lost_executors {
            if known.is_some_and(|known| known.executor(&framework, &executor).is_none()) {
                let key = (agent.clone(), framework, executor);
                self.task_handler().report_exit(cx, key, UNKNOWN_STATUS);
            }
        }
    }
}
