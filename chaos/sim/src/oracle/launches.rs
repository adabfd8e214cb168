//! Property: an accepted launch is not lost. Its tasks are in the log when the response is sent, or
//! their scheduler is notified, and each is eventually started. A leader that has attached an agent
//! has also sent it the launches of earlier leaderships. That is checked at each ping, because a
//! later attachment or kill would hide the loss.

use std::collections::{BTreeMap, BTreeSet};

use caprock_leader::{Effect, Reply, RequestId};
use caprock_model::{AgentId, FrameworkId, TaskId};
use caprock_proto::caprock::session::from_master::Message;
use caprock_proto::caprock::session::order::Order;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskInfo, TaskState};
use caprock_registry::{Framework, LogIndex};

use super::property::LAUNCHES;
use crate::network::PipeId;
use crate::request::Asked;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Launches {
    /// The end of the log when the last leadership began.
    pub inherited: LogIndex,
    /// The agent that was last attached on each connection.
    agents: BTreeMap<PipeId, AgentId>,
    /// The frameworks and tasks that any leader has launched, or has asked an agent about.
    sent: BTreeSet<(FrameworkId, TaskId)>,
}

impl Launches {
    fn note_order(&mut self, order: &Order) {
        match order {
            Order::Launch(it) => self.note_tasks(it.framework.as_ref(), it.task.as_slice()),
            Order::LaunchGroup(it) => {
                let tasks = it.group.as_ref().map(|group| group.tasks.as_slice());
                self.note_tasks(it.framework.as_ref(), tasks.unwrap_or_default());
            }
            Order::Reconcile(it) => {
                for task in &it.tasks {
                    let framework = FrameworkId::from(task.framework_id.as_str());
                    self.sent
                        .insert((framework, TaskId::from(task.task_id.as_str())));
                }
            }
            _ => {}
        }
    }

    fn note_tasks(&mut self, framework: Option<&FrameworkInfo>, tasks: &[TaskInfo]) {
        let Some(id) = framework.and_then(|it| it.id.as_ref()) else {
            return;
        };
        for task in tasks {
            self.sent
                .insert((FrameworkId::from(id), TaskId::from(&task.task_id)));
        }
    }
}

fn has(framework: &Framework, task: &str) -> bool {
    let id = TaskId::from(task);
    framework.tasks.contains_key(&id)
        || framework.unreachable_tasks.contains_key(&id)
        || framework.completed_tasks.iter().any(|over| over.id == id)
}

impl World {
    /// Observes a message that a member sends to an agent.
    pub fn observe_sent(&mut self, member: usize, pipe: PipeId, message: &Message) {
        let is_in_office = self.is_in_office(member);
        let launches = &mut self.oracles.launches;
        match message {
            Message::Attached(it) => {
                launches
                    .agents
                    .insert(pipe, AgentId::from(it.agent_id.as_str()));
            }
            Message::Order(it) => {
                if let Some(order) = &it.order {
                    launches.note_order(order);
                }
            }
            Message::Ping(ping) if ping.attached && is_in_office => {
                if let Some(text) = self.unsent_launch(member, pipe) {
                    self.fail(LAUNCHES, text);
                }
            }
            _ => {}
        }
    }

    fn unsent_launch(&self, member: usize, pipe: PipeId) -> Option<String> {
        let (launches, registry) = (&self.oracles.launches, &self.members[member].registry);
        let agent = registry.agent(launches.agents.get(&pipe)?)?;
        agent.tasks.iter().find_map(|(framework, id)| {
            let task = registry.task(framework, id)?;
            let is_unsent = task.latest_state == TaskState::TaskStaging
                && task.launch_index <= launches.inherited
                && !launches.sent.contains(&(framework.clone(), id.clone()));
            is_unsent.then(|| format!("{id} of {framework} was never sent to {}", agent.id))
        })
    }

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
