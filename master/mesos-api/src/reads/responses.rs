//! Encodes the responses of the operator API, and the first event of its stream.

use caprock_master_access::reads::Snapshot;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::master::{Response, event, response};

use super::fields::{self, Field, Fields};
use super::{agents, executors, frameworks, json, tasks};

/// The state, or a part of it, that a call returns.
#[derive(Debug, Clone, Copy)]
pub enum Part {
    State,
    Tasks,
    Executors,
    Frameworks,
    Agents,
}

type Write = fn(&mut Fields<'_, '_>, &Snapshot);

/// Appends the response to GET_STATE, or to a call that returns a part of it.
pub fn append_part(media: MediaType, snapshot: &Snapshot, part: Part, out: &mut Vec<u8>) {
    use response::Type;

    let (kind, field, write): (Type, Field, Write) = match part {
        Part::State => (Type::GetState, ("get_state", 9), state),
        Part::Agents => (Type::GetAgents, ("get_agents", 10), agents::write),
        Part::Frameworks => (
            Type::GetFrameworks,
            ("get_frameworks", 11),
            frameworks::write,
        ),
        Part::Executors => (Type::GetExecutors, ("get_executors", 12), executors::write),
        Part::Tasks => (Type::GetTasks, ("get_tasks", 13), tasks::write),
    };
    fields::append(media, out, (kind.as_str_name(), kind.into()), |response| {
        response.message(field, |it| write(it, snapshot));
    });
}

/// Appends the SUBSCRIBED event of an operator stream.
pub fn append_subscribed(
    media: MediaType,
    snapshot: &Snapshot,
    heartbeat_seconds: f64,
    out: &mut Vec<u8>,
) {
    let kind = event::Type::Subscribed;
    fields::append(media, out, (kind.as_str_name(), kind.into()), |event| {
        event.message(("subscribed", 2), |subscribed| {
            subscribed.message(("get_state", 1), |it| state(it, snapshot));
            subscribed.double(("heartbeat_interval_seconds", 2), heartbeat_seconds);
        });
    });
}

fn state(state: &mut Fields<'_, '_>, snapshot: &Snapshot) {
    state.message(("get_tasks", 1), |it| tasks::write(it, snapshot));
    state.message(("get_executors", 2), |it| executors::write(it, snapshot));
    state.message(("get_frameworks", 3), |it| frameworks::write(it, snapshot));
    state.message(("get_agents", 4), |it| agents::write(it, snapshot));
}

/// Encodes any other response.
pub fn write_response(media: MediaType, answer: &Response) -> Vec<u8> {
    let mut out = Vec::new();
    match &answer.get_operations {
        // As in the state, an empty list is present.
        Some(listed) if media == MediaType::Json => json::append(&mut out, |o| {
            o.field("type", answer.r#type().as_str_name());
            o.object("get_operations", |o| {
                o.field("operations", &listed.operations);
            });
        }),
        _ => caprock_proto::encode(media, answer, &mut out),
    }
    out
}

#[cfg(test)]
mod tests;
