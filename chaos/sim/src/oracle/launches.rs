//! Property: an accepted launch is not lost. Its tasks are in the log when the response is sent, or
//! their scheduler is notified, and each is eventually started.

use caprock_leader::{Effect, Reply, RequestId};
use caprock_model::{FrameworkId, TaskId};
use caprock_registry::Framework;

use super::property::LAUNCHES;
use crate::request::Asked;
use crate::world::World;

fn has(framework: &Framework, task: &str) -> bool {
    let id = TaskId::from(task);
    framework.tasks.contains_key(&id)
        || framework.unreachable_tasks.contains_key(&id)
        || framework.completed_tasks.iter().any(|over| over.id == id)
}

impl World {
    /// Records the tasks for which a step sends updates.
    pub fn note_notifications(&mut self, effects: &[Effect]) {
        self.reported.clear();
        for effect in effects {
            if let Effect::Event { event, .. } = effect
                && let Some(update) = &event.update
            {
                self.reported.insert(update.status.task_id.value.clone());
            }
        }
    }

    pub fn judge_accept(&mut self, member: usize, request: RequestId, reply: &Reply) {
        let asked = self.requests.get(&request).map(|known| &known.asked);
        let (Some(Asked::Accept { framework, tasks }), Reply::Accepted) = (asked, reply) else {
            return;
        };
        let state = &self.members[member];
        let framework = FrameworkId::from(framework.as_str());
        let Some(found) = state.registry.framework(&framework) else {
            return;
        };
        let connected = state.leader.view().connected_frameworks;
        if !connected.contains_key(&framework) {
            return;
        }
        let reported = |task: &str| self.reported.contains(task);
        let lost = tasks
            .iter()
            .find(|(task, _)| !has(found, task) && !reported(task));
        if let Some((task, _)) = lost {
            let text = format!("{task} of {framework} was accepted but is not in the log");
            self.fail(LAUNCHES, text);
        }
    }

    /// Checks that every launch that the leader accepted was started.
    pub fn judge_launches(&mut self) {
        for number in self.case.frameworks.clone() {
            let framework = &self.frameworks[number];
            let Some(id) = framework.id.clone() else {
                continue;
            };
            let lost = framework.tasks.iter().find(|(task, state)| {
                let checkpoint = framework.info.checkpoint();
                let harmed = self.oracles.harm.may_lose(&state.agent, checkpoint);
                let excused = !state.accepted || state.rejected || harmed;
                // The agent may have reported that the task could not start, or that it was killed
                // before starting.
                let answered = || self.oracles.updates.has_received(&id, task);
                !excused && !self.was_started(&id, task) && !answered()
            });
            if let Some((task, state)) = lost {
                let text = format!("{task} of {id} was never started: {state:?}");
                return self.fail(LAUNCHES, text);
            }
        }
    }
}
