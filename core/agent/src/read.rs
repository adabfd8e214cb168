//! Builds the copy of the agent's state for readers.

use std::collections::BTreeMap;

use caprock_model::{ExecutorId, FrameworkId, Resources};
use caprock_proto::mesos::v1::TaskState;

use crate::agent::Agent;
use crate::view::{AgentView, AttachedView, ExecutorState, ExecutorView, FrameworkView};

impl Agent {
    /// Returns a copy of the agent's state. This visits every task, so call it on demand instead of
    /// after each step.
    pub fn view(&self) -> AgentView {
        let frameworks: Vec<FrameworkView> = self
            .frameworks
            .values()
            .map(|framework| self.framework_view(framework))
            .collect();
        let attached = self.attachment.as_ref().and_then(|attachment| {
            let (master_id, since) = attachment.established()?;
            Some(AttachedView {
                link: attachment.link,
                term: attachment.leadership.rank.term,
                master_id: master_id.to_string(),
                since,
            })
        });
        let metrics = self.metrics(attached.is_some());
        let used = used(&frameworks);
        let lent = self
            .lending()
            .map(|it| it.revocable(&(&self.total - &used.unallocated())));
        AgentView {
            agent_id: self.agent_id(),
            info: self.full_info(),
            cluster_id: self.identity.cluster_id.clone(),
            phase: self.phase,
            highest_term: self.fence.highest.term,
            highest_epoch: self.fence.highest.epoch,
            attached,
            started_at: self.started_at,
            recovered_at: self.recovered_at,
            used,
            frameworks,
            completed_frameworks: self.completed.iter().cloned().collect(),
            operations: self.operations_view(),
            drain: self.drain,
            total: &self.total + &lent.unwrap_or_default(),
            metrics,
        }
    }

    /// Returns the known runs of one executor, without copying the others.
    pub fn runs_of(&self, framework: &FrameworkId, executor: &ExecutorId) -> Vec<ExecutorView> {
        let completed = self.completed.iter().filter(|it| it.id == *framework);
        let of_completed = completed.flat_map(|it| &it.completed_executors);
        let live = self.frameworks.get(framework).into_iter();
        let earlier = of_completed.chain(live.flat_map(|it| &it.completed));
        let earlier = earlier.filter(|run| run.id == *executor).cloned();
        let current = self.executor(framework, executor);
        let current = current.map(|found| self.executor_view(framework, found));
        earlier.chain(current).collect()
    }

    fn metrics(&self, registered: bool) -> BTreeMap<&'static str, f64> {
        let mut metrics = BTreeMap::new();
        self.counters.write(&mut metrics);
        let uptime = self.timestamp().since(self.started_at).seconds_f64();
        let recovery = self
            .recovered_at
            .map_or(0.0, |at| at.since(self.started_at).seconds_f64());
        metrics.insert("slave/uptime_secs", uptime);
        metrics.insert("slave/recovery_time_secs", recovery);
        metrics.insert("slave/registered", if registered { 1.0 } else { 0.0 });
        metrics.insert("slave/frameworks_active", self.frameworks.len() as f64);
        for kind in crate::conditions::Kind::ALL {
            let holds = self.health.conditions.holds(kind);
            metrics.insert(kind.metric(), f64::from(u8::from(holds)));
        }
        let unusable = self.ledger.problems().count();
        metrics.insert("agent/volumes_unusable", unusable as f64);
        for name in GAUGES {
            metrics.insert(name, 0.0);
        }
        let executors = || {
            self.frameworks
                .values()
                .flat_map(|found| found.executors.values())
        };
        for executor in executors() {
            if let Some(value) = executor_gauge(executor.state).and_then(|g| metrics.get_mut(g)) {
                *value += 1.0;
            }
            for task in executor.tasks.values() {
                if let Some(value) = task_gauge(task.state).and_then(|g| metrics.get_mut(g)) {
                    *value += 1.0;
                }
            }
        }
        metrics
    }
}

const GAUGES: [&str; 7] = [
    "slave/tasks_staging",
    "slave/tasks_starting",
    "slave/tasks_running",
    "slave/tasks_killing",
    "slave/executors_registering",
    "slave/executors_running",
    "slave/executors_terminating",
];

fn executor_gauge(state: ExecutorState) -> Option<&'static str> {
    match state {
        ExecutorState::Registering => Some("slave/executors_registering"),
        ExecutorState::Running => Some("slave/executors_running"),
        ExecutorState::Terminating => Some("slave/executors_terminating"),
        ExecutorState::Terminated => None,
    }
}

fn task_gauge(state: TaskState) -> Option<&'static str> {
    Some(match state {
        TaskState::TaskStaging => "slave/tasks_staging",
        TaskState::TaskStarting => "slave/tasks_starting",
        TaskState::TaskRunning => "slave/tasks_running",
        TaskState::TaskKilling => "slave/tasks_killing",
        _ => return None,
    })
}

fn used(frameworks: &[FrameworkView]) -> Resources {
    let mut used = Resources::default();
    let executors = frameworks.iter().flat_map(|framework| &framework.executors);
    for executor in executors.filter(|executor| executor.state != ExecutorState::Terminated) {
        used += &executor.resources;
    }
    used
}
