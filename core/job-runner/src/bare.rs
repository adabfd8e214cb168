//! The job runner without a leader or agents, for benchmarks and simulations of the queue. Claims
//! are granted on a private supply, as in a dry run.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_allocator::{Booked, Holder, Quota, RoleUsage};
use caprock_leader_api::{ClaimRefusal, JobCall, Stock, Supply};
use caprock_model::{AgentId, Millis, Resources};
use caprock_proto::mesos::v1::{AgentInfo, TaskState, TaskStatus};

use crate::runner::{Booking, Jobs};
use crate::task;

/// The jobs, and the resources of their running tasks.
#[derive(Debug)]
pub struct BareQueue {
    pub jobs: Jobs,
    pub supply: Supply,
    running: BTreeMap<String, (AgentId, Resources)>,
}

impl BareQueue {
    /// Gives jobs this many idle agents.
    pub fn new(jobs: Jobs, now: Millis, agents: usize, each: &Resources) -> Self {
        let idle = |_| Stock::idle(AgentInfo::default(), "agent:5051", each.clone());
        Self::with_agents(jobs, now, (0..agents).map(idle))
    }

    /// Gives jobs these idle agents. Their IDs are `a000000`, `a000001`, and so on.
    pub fn with_agents(mut jobs: Jobs, now: Millis, agents: impl Iterator<Item = Stock>) -> Self {
        let mut supply = Supply::default();
        for (number, stock) in agents.enumerate() {
            supply.total += &stock.total.quantities();
            supply.free += &stock.total.charged();
            supply.set_stock(&format!("a{number:06}").into(), Some(stock));
        }
        jobs.reconcile(now, Vec::new());
        Self {
            jobs,
            supply,
            running: BTreeMap::new(),
        }
    }

    /// Sets the quota of a role that has no tasks yet.
    pub fn set_quota(&mut self, role: &str, quota: Quota) {
        let usage = RoleUsage {
            quota: Some(quota),
            ..RoleUsage::default()
        };
        self.supply.roles.insert_mut(role.into(), usage);
    }

    /// Gives the runner's framework these roles, which otherwise takes a round.
    pub fn subscribe(&mut self, roles: &[&str]) {
        (self.jobs.roles).set_subscribed(roles.iter().map(|it| (*it).to_owned()));
    }

    /// Returns the agent of a running task.
    pub fn agent_of(&self, task: &str) -> Option<&AgentId> {
        self.running.get(task).map(|(agent, _)| agent)
    }

    /// Returns the plan of the next round.
    pub fn plan(&mut self, now: Millis) -> Vec<Booking> {
        self.jobs.set_supply(Arc::new(self.supply.clone()));
        self.jobs.bookings(now)
    }

    /// Returns what the leader would keep from frameworks.
    pub fn withheld(&self) -> BTreeMap<AgentId, Vec<Booked>> {
        self.jobs.queue.booked()
    }

    /// Runs one round, and returns the IDs of the tasks that it starts.
    ///
    /// # Errors
    /// The leader would have refused a claim.
    pub fn place(&mut self, now: Millis) -> Result<Vec<String>, ClaimRefusal> {
        self.jobs.set_supply(Arc::new(self.supply.clone()));
        self.jobs.tick(now);
        let mut started = Vec::new();
        for call in self.jobs.take_effects().claims {
            if let JobCall::Claim(claim) = &call {
                self.supply.grant(claim)?;
            }
            for info in call.tasks() {
                let id = &info.task_id.value;
                let place = (AgentId::from(&info.agent_id), task::resources_of(info));
                self.running.insert(id.clone(), place);
                self.report(now, id, TaskState::TaskRunning);
                started.push(id.clone());
            }
        }
        Ok(started)
    }

    /// Lets a task succeed.
    pub fn finish(&mut self, now: Millis, task: &str) {
        if let Some((agent, resources)) = self.running.remove(task) {
            self.supply.change(&agent, &resources, Holder::Jobs, false);
            self.report(now, task, TaskState::TaskFinished);
        }
    }

    fn report(&mut self, now: Millis, task: &str, state: TaskState) {
        let status = TaskStatus {
            task_id: task.into(),
            state: state.into(),
            ..TaskStatus::default()
        };
        self.jobs.update(now, &status);
    }
}
