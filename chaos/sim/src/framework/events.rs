//! How schedulers handle events and responses.

use std::sync::Arc;

use caprock_leader::Reply;
use caprock_model::marks;
use caprock_model::scheduler_view::SUMMARY_DIFFERS;
use caprock_proto::mesos::v1::scheduler::{self, call, event};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use crate::network::End;
use crate::oracle::property;
use crate::request::Asked;
use crate::world::World;

impl World {
    pub fn deliver_to_scheduler(
        &mut self,
        number: usize,
        stream: u64,
        event: &Arc<scheduler::Event>,
    ) {
        let framework = &mut self.frameworks[number];
        // Ignore events from an old stream.
        if framework.stream != Some(stream) {
            return;
        }
        // Events can arrive after the response to TEARDOWN. They do not concern the next framework.
        let is_late = framework.id.is_none() && event.subscribed.is_none();
        marks::reach_if(
            "event_arrives_after_teardown",
            is_late && framework.transparent.is_some(),
        );
        if let Some(transparent) = &mut framework.transparent
            && framework.id.is_some()
        {
            transparent.note_event(event);
        }
        match event.r#type() {
            event::Type::Subscribed => {
                let subscribed = event.subscribed.as_ref();
                let id = subscribed.map(|subscribed| subscribed.framework_id.value.clone());
                let id = id.unwrap_or_default();
                let previous = framework.id.replace(id.clone());
                framework.offers.clear();
                if previous.as_ref().is_some_and(|previous| *previous != id) {
                    let text = format!("framework {number} was {previous:?} and is {id}");
                    self.fail(property::ANSWERS, text);
                }
            }
            event::Type::Offers => {
                let offers = event.offers.as_ref().map(|offers| &offers.offers[..]);
                for offer in offers.unwrap_or_default() {
                    framework
                        .offers
                        .insert(offer.id.value.clone(), offer.clone());
                }
            }
            event::Type::Rescind => {
                if let Some(rescind) = &event.rescind {
                    framework.offers.remove(&rescind.offer_id.value);
                }
            }
            event::Type::Update => {
                if let Some(update) = &event.update {
                    self.task_updated(number, &update.status);
                }
            }
            event::Type::UpdateOperationStatus => self.operation_updated(number, event),
            event::Type::Error => {
                let text = event.error.as_ref().map_or("", |error| &error.message);
                if text == "Framework has been removed" {
                    framework.restart_with_new_id();
                }
                self.judge_stream_error(number, text);
            }
            _ => {}
        }
    }

    fn task_updated(&mut self, number: usize, status: &TaskStatus) {
        let framework = &mut self.frameworks[number];
        let state = status.state();
        if let Some(task) = framework.tasks.get_mut(&status.task_id.value) {
            let lost = matches!(state, TaskState::TaskUnknown | TaskState::TaskUnreachable);
            task.over = caprock_model::task::is_terminal(state) || lost;
            task.rejected |= status.uuid.is_none() && task.over;
        }
        self.observe_received(number, status);
        let willing = self.frameworks[number].profile.acknowledges;
        let (Some(uuid), Some(agent_id)) = (&status.uuid, &status.agent_id) else {
            return;
        };
        if self.quiet || self.rngs.frameworks.chance(willing) {
            let acknowledge = call::Acknowledge {
                agent_id: agent_id.clone(),
                task_id: status.task_id.clone(),
                uuid: uuid.clone(),
            };
            self.frameworks[number].last_acknowledged = Some(acknowledge.clone());
            let call = scheduler::Call {
                acknowledge: Some(acknowledge),
                ..scheduler::Call::default()
            };
            self.scheduler_calls(number, call::Type::Acknowledge, call);
        }
    }

    fn operation_updated(&mut self, number: usize, event: &scheduler::Event) {
        let update = event.update_operation_status.as_ref();
        let Some(status) = update.map(|update| &update.status) else {
            return;
        };
        let (Some(uuid), Some(operation_id)) = (&status.uuid, &status.operation_id) else {
            return;
        };
        let acknowledge = call::AcknowledgeOperationStatus {
            agent_id: status.agent_id.clone(),
            uuid: uuid.value.clone(),
            operation_id: operation_id.clone(),
            ..call::AcknowledgeOperationStatus::default()
        };
        let call = scheduler::Call {
            acknowledge_operation_status: Some(acknowledge),
            ..scheduler::Call::default()
        };
        self.scheduler_calls(number, call::Type::AcknowledgeOperationStatus, call);
    }

    /// Handles a call that was answered or timed out.
    pub fn scheduler_answered(&mut self, number: usize, asked: Asked, reply: Option<Reply>) {
        let framework = &mut self.frameworks[number];
        match (asked, reply) {
            (Asked::Subscribe(pipe), Some(Reply::Stream(_))) => {
                self.subscribed(number, pipe);
            }
            (Asked::Subscribe(pipe), reply) => {
                if framework.subscribing == Some(pipe) {
                    framework.subscribing = None;
                }
                let differs = reply == Some(Reply::Conflict(SUMMARY_DIFFERS.to_owned()));
                if let Some(transparent) = &mut framework.transparent {
                    transparent.needs_whole_view |= differs;
                }
                self.close_pipe(pipe, End::Client);
                if let Some(reply) = reply
                    && !differs
                    && !matches!(reply, Reply::Unavailable(_) | Reply::NoSpace(_))
                {
                    self.fail(
                        property::ANSWERS,
                        format!("SUBSCRIBE is answered {reply:?}"),
                    );
                }
            }
            (Asked::Teardown { framework: id }, Some(Reply::Accepted))
                if framework.id.as_ref() == Some(&id) =>
            {
                framework.restart_with_new_id();
            }
            (Asked::Accept { tasks, .. }, Some(Reply::Accepted)) => {
                for (task, _) in tasks {
                    if let Some(known) = framework.tasks.get_mut(&task) {
                        known.accepted = true;
                    }
                }
            }
            _ => {}
        }
    }

    /// Handles the start of the stream that the scheduler was waiting for.
    fn subscribed(&mut self, number: usize, pipe: u64) {
        let framework = &mut self.frameworks[number];
        if framework.subscribing != Some(pipe) {
            return;
        }
        framework.subscribing = None;
        if let Some(previous) = framework.stream.replace(pipe) {
            self.close_pipe(previous, End::Client);
        }
    }

    /// Handles a stream that the leader closed or that broke.
    pub fn stream_ended(&mut self, number: usize, pipe: u64) {
        let framework = &mut self.frameworks[number];
        if framework.stream == Some(pipe) {
            framework.stream = None;
            framework.offers.clear();
        }
        if framework.subscribing == Some(pipe) {
            framework.subscribing = None;
        }
    }
}
