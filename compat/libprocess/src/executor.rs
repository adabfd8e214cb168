//! Translates between `MesosExecutorDriver` messages and the executor API.

use caprock_http::Reply;
use caprock_http::limits::Limits;
use caprock_proto::mesos::internal as v0;
use caprock_proto::mesos::v1::executor::{Call, Event, call, event};
use caprock_proto::mesos::v1::task_status::Source;
use caprock_proto::mesos::v1::{AgentId, ExecutorId, FrameworkId};

use crate::Message;

const REREGISTER: &str = "ReregisterExecutorMessage";

/// Reads a message.
///
/// # Errors
/// Returns an error response if the message is invalid.
pub fn read(message: &Message, limits: &Limits) -> Result<Call, Box<Reply>> {
    Ok(match message.name.trim_start_matches("mesos.internal.") {
        "RegisterExecutorMessage" => {
            let old: v0::RegisterExecutorMessage = message.decode(limits)?;
            let subscribe = Some(call::Subscribe::default());
            Call {
                subscribe,
                ..call_of(call::Type::Subscribe, old.framework_id, old.executor_id)
            }
        }
        REREGISTER => {
            let old: v0::ReregisterExecutorMessage = message.decode(limits)?;
            let subscribe = Some(call::Subscribe {
                unacknowledged_tasks: old.tasks,
                unacknowledged_updates: old.updates.into_iter().map(update).collect(),
            });
            Call {
                subscribe,
                ..call_of(call::Type::Subscribe, old.framework_id, old.executor_id)
            }
        }
        "StatusUpdateMessage" => {
            let old = message.decode::<v0::StatusUpdateMessage>(limits)?.update;
            let executor_id = old.executor_id.clone().unwrap_or_default();
            let call = call_of(call::Type::Update, old.framework_id.clone(), executor_id);
            Call {
                update: Some(update(old)),
                ..call
            }
        }
        "ExecutorToFrameworkMessage" => {
            let old: v0::ExecutorToFrameworkMessage = message.decode(limits)?;
            let message = Some(call::Message { data: old.data });
            Call {
                message,
                ..call_of(call::Type::Message, old.framework_id, old.executor_id)
            }
        }
        _ => return Err(message.unknown()),
    })
}

/// Returns whether a message is a driver's response to [`reconnect`].
pub fn returns(message: &Message) -> bool {
    message.name.ends_with(REREGISTER)
}

fn call_of(kind: call::Type, framework_id: FrameworkId, executor_id: ExecutorId) -> Call {
    Call {
        r#type: Some(kind.into()),
        framework_id,
        executor_id,
        ..Call::default()
    }
}

/// Converts a status update, and fills in the status fields that drivers leave to the agent.
fn update(old: v0::StatusUpdate) -> call::Update {
    let mut status = old.status;
    status.uuid = old.uuid;
    status.executor_id = old.executor_id;
    status.set_source(Source::Executor);
    call::Update { status }
}

/// Asks a driver to register again.
pub fn reconnect(agent_id: AgentId) -> Message {
    Message::new(
        "ReconnectExecutorMessage",
        &v0::LostSlaveMessage { agent_id },
    )
}

/// Asks a driver to shut down.
pub fn shutdown() -> Message {
    Message::new("ShutdownExecutorMessage", &())
}

/// Translates an event of the stream that began with `subscribed`, if drivers support its type.
pub fn write(event: Event, subscribed: &event::Subscribed, returns: bool) -> Option<Message> {
    let framework_id = subscribed.framework_info.id.clone().unwrap_or_default();
    let agent_id = subscribed.agent_info.id.clone().unwrap_or_default();
    Some(match event.r#type() {
        event::Type::Subscribed if returns => {
            let agent_info = event.subscribed?.agent_info;
            let again = v0::ExecutorReregisteredMessage {
                agent_id,
                agent_info,
            };
            Message::new("ExecutorReregisteredMessage", &again)
        }
        event::Type::Subscribed => {
            let first = event.subscribed?;
            let registered = v0::ExecutorRegisteredMessage {
                executor_info: first.executor_info,
                framework_id,
                framework_info: first.framework_info,
                agent_id,
                agent_info: first.agent_info,
            };
            Message::new("ExecutorRegisteredMessage", &registered)
        }
        event::Type::Launch => {
            let run = v0::RunTaskMessage {
                // Older drivers require both fields.
                framework_id: Some(framework_id),
                pid: Some(String::new()),
                framework: subscribed.framework_info.clone(),
                task: event.launch?.task,
            };
            Message::new("RunTaskMessage", &run)
        }
        event::Type::Kill => {
            let event::Kill {
                task_id,
                kill_policy,
            } = event.kill?;
            Message::new(
                "KillTaskMessage",
                &v0::KillTaskMessage {
                    framework_id,
                    task_id,
                    kill_policy,
                },
            )
        }
        event::Type::Acknowledged => {
            let event::Acknowledged { task_id, uuid } = event.acknowledged?;
            let message = v0::StatusUpdateAcknowledgementMessage {
                agent_id,
                framework_id,
                task_id,
                uuid,
            };
            Message::new("StatusUpdateAcknowledgementMessage", &message)
        }
        event::Type::Message => {
            let executor_id = subscribed.executor_info.executor_id.clone();
            let data = event.message?.data;
            let message = v0::ExecutorToFrameworkMessage {
                agent_id,
                framework_id,
                executor_id,
                data,
            };
            Message::new("FrameworkToExecutorMessage", &message)
        }
        // A driver cannot run a task group. Shutting it down terminates the tasks instead of
        // leaving them waiting forever.
        event::Type::Shutdown | event::Type::LaunchGroup | event::Type::Error => shutdown(),
        event::Type::Heartbeat | event::Type::Unknown => return None,
    })
}
