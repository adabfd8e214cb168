//! Property: a drain without a deadline is not ordered while its agent runs a batch task that is
//! not preemptible.

use caprock_leader::Effect;
use caprock_proto::caprock::session::{from_master, order::Order};
use caprock_proto::mesos::v1::TaskState;
use caprock_registry::{Agent, Registry};

use super::property::JOBS;
use crate::world::World;

/// Returns a running task that the drain of this agent must let finish.
fn awaited_task(registry: &Registry, agent: &Agent) -> Option<String> {
    agent.drain.filter(|it| it.deadline.is_none())?;
    registry.job_tasks_on(agent).find_map(|(framework, id)| {
        let task = registry.task(framework, id)?;
        let facts = registry.framework(framework)?.job_task(task)?;
        let is_awaited = task.latest_state == TaskState::TaskRunning
            && facts.eviction_priority.is_none()
            && !(facts.is_instance() || facts.drains_last);
        is_awaited.then(|| id.to_string())
    })
}

fn is_drain_order(message: &from_master::Message) -> bool {
    matches!(message, from_master::Message::Order(it) if matches!(it.order, Some(Order::Drain(_))))
}

impl World {
    pub fn judge_drain_orders(&mut self, member: usize, effects: &[Effect]) {
        let registry = &self.members[member].registry;
        let victim = effects.iter().find_map(|effect| {
            let session = match effect {
                Effect::ToAgent { session, message } if is_drain_order(message) => session,
                _ => return None,
            };
            let mut hosts = self.agents.iter();
            let host = hosts.find(|it| it.links.get(&member) == Some(&session.0))?;
            awaited_task(registry, registry.agent(&host.id.as_str().into())?)
        });
        if let Some(task) = victim {
            self.fail(JOBS, format!("a drain kills the batch task {task}"));
        }
    }
}
