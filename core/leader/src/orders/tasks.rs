//! Batches the task orders for one agent in the required sequence: launches, reconciliation
//! queries, then kills.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::{AgentId, Confinement, ExecutorId, FrameworkId, TaskId, team};
use caprock_proto::caprock::session::{Reconcile, TaskReference, order::Order};
use caprock_registry::{Framework, Task};

use super::{kill, send, send_shared};
use crate::agents::Agents;
use crate::context::StepContext;
use crate::shared_order::Kind;

/// A task with its framework.
type Owned = (Arc<Framework>, Arc<Task>);

/// Identifies an executor on the target agent.
type ExecutorKey = (FrameworkId, ExecutorId);

/// Orders that are sent together.
#[derive(Default)]
pub(crate) struct TaskOrders {
    /// The launches by log index. The tasks of a group form one launch.
    launches: BTreeMap<(u64, Option<ExecutorId>), Vec<Owned>>,
    questions: Vec<TaskReference>,
    kills: Vec<Arc<Task>>,
}

impl TaskOrders {
    /// Launches a task. Launches are idempotent at the agent.
    pub fn launch(&mut self, framework: &Arc<Framework>, task: &Arc<Task>) {
        let group = task.group.then(|| task.executor_id.clone());
        let launches = self.launches.entry((task.launch_index, group)).or_default();
        launches.push((Arc::clone(framework), Arc::clone(task)));
        if task.kill.is_some() {
            self.kills.push(Arc::clone(task));
        }
    }

    /// Asks the agent for a task's state.
    pub fn ask(&mut self, framework: &Framework, task: &TaskId) {
        self.questions.push(TaskReference {
            framework_id: framework.id.to_string(),
            task_id: task.to_string(),
            partition_aware: framework.capabilities.partition_aware,
            launch_index: framework.task(task).map_or(0, |task| task.launch_index),
        });
    }

    /// Returns whether one of the launches is for this executor.
    pub fn starts(&self, (framework, executor): &ExecutorKey) -> bool {
        let mut tasks = self.launches.values().flatten().map(|(_, task)| task);
        tasks.any(|task| task.framework_id == *framework && task.executor_id == *executor)
    }

    /// Sends the orders. An executor that is not running is started by the first launch that uses
    /// it.
    pub fn send(
        self,
        cx: &mut StepContext<'_>,
        agents: &Agents,
        agent: &AgentId,
        mut running: BTreeSet<ExecutorKey>,
    ) {
        for ((launch_index, group), tasks) in self.launches {
            if let (Some(_), Some((framework, first))) = (group, tasks.first()) {
                let launch = Kind::LaunchGroup {
                    tasks: tasks.iter().map(|(_, task)| task.info.clone()).collect(),
                    launch_index,
                    new_executor: is_new(first, &mut running),
                    confinement: confinement_of(cx, framework, first),
                };
                send_shared(cx, agents, agent, framework, launch);
                continue;
            }
            for (framework, task) in tasks {
                let launch = Kind::Launch {
                    task: task.info.clone(),
                    launch_index,
                    new_executor: is_new(&task, &mut running),
                    confinement: confinement_of(cx, &framework, &task),
                };
                send_shared(cx, agents, agent, &framework, launch);
            }
        }
        if !self.questions.is_empty() {
            let tasks = self.questions;
            send(cx, agents, agent, Order::Reconcile(Reconcile { tasks }));
        }
        for task in self.kills {
            kill(cx, agents, &task);
        }
    }
}

fn confinement_of(cx: &StepContext<'_>, framework: &Framework, task: &Task) -> Confinement {
    let teams = cx.registry.teams();
    // Most clusters have no teams, and need not decode the labels of each task.
    let labels = (!teams.is_empty()).then(|| task.info.labels()).flatten();
    teams.confinement(team::of_task(&framework.info, labels.as_ref()))
}

/// Returns whether a launch must start its executor, and marks the executor as running for later
/// launches.
fn is_new(task: &Task, running: &mut BTreeSet<ExecutorKey>) -> bool {
    task.is_command || running.insert((task.framework_id.clone(), task.executor_id.clone()))
}
