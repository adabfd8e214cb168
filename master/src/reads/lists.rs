//! The JSON form of large responses, in which empty lists are present because clients index into
//! them (Mesos: src/master/readonly_handler.cpp).

use caprock_proto::mesos::v1::master::{Response, response};
use caprock_proto::{MediaType, MesosMessage};

use super::json::{self, Object};

/// Encodes a response of the operator API.
pub fn write_response(media: MediaType, answer: &Response) -> Vec<u8> {
    let mut out = Vec::new();
    append_response(media, answer, &mut out);
    out
}

/// Like [`write_response`], but appends to a buffer.
pub fn append_response(media: MediaType, answer: &Response, out: &mut Vec<u8>) {
    use response::Type;

    let write: fn(&mut Object<'_>, &Response) = match answer.r#type() {
        _ if media == MediaType::Protobuf => return caprock_proto::encode(media, answer, out),
        Type::GetState => |o, it| part(o, "get_state", it.get_state.as_ref(), state),
        Type::GetTasks => |o, it| part(o, "get_tasks", it.get_tasks.as_ref(), tasks),
        Type::GetExecutors => {
            |o, it| part(o, "get_executors", it.get_executors.as_ref(), executors)
        }
        Type::GetFrameworks => {
            |o, it| part(o, "get_frameworks", it.get_frameworks.as_ref(), frameworks)
        }
        Type::GetAgents => |o, it| part(o, "get_agents", it.get_agents.as_ref(), agents),
        Type::GetOperations => {
            |o, it| part(o, "get_operations", it.get_operations.as_ref(), operations)
        }
        _ => return answer.write_json(out),
    };
    json::append(out, |o| {
        o.field("type", answer.r#type().as_str_name());
        write(o, answer);
    });
}

/// Writes the fields of GET_STATE, which is also part of the first event of an operator stream.
pub fn state(o: &mut Object<'_>, state: &response::GetState) {
    if let Some(it) = &state.get_tasks {
        o.object("get_tasks", |o| tasks(o, it));
    }
    if let Some(it) = &state.get_executors {
        o.object("get_executors", |o| executors(o, it));
    }
    if let Some(it) = &state.get_frameworks {
        o.object("get_frameworks", |o| frameworks(o, it));
    }
    if let Some(it) = &state.get_agents {
        o.object("get_agents", |o| agents(o, it));
    }
}

/// Writes an object, which is empty if the message is missing.
fn part<M>(o: &mut Object<'_>, name: &str, message: Option<&M>, write: fn(&mut Object<'_>, &M)) {
    o.object(name, |o| message.into_iter().for_each(|it| write(o, it)));
}

fn tasks(o: &mut Object<'_>, tasks: &response::GetTasks) {
    o.messages("tasks", &tasks.tasks);
    o.messages("unreachable_tasks", &tasks.unreachable_tasks);
    o.messages("completed_tasks", &tasks.completed_tasks);
}

fn executors(o: &mut Object<'_>, executors: &response::GetExecutors) {
    o.messages("executors", &executors.executors);
}

fn frameworks(o: &mut Object<'_>, frameworks: &response::GetFrameworks) {
    o.messages("frameworks", &frameworks.frameworks);
    o.messages("completed_frameworks", &frameworks.completed_frameworks);
}

fn agents(o: &mut Object<'_>, agents: &response::GetAgents) {
    o.messages("agents", &agents.agents);
    o.messages("recovered_agents", &agents.recovered_agents);
}

fn operations(o: &mut Object<'_>, operations: &response::GetOperations) {
    o.messages("operations", &operations.operations);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(answer: &Response) -> serde_json::Value {
        serde_json::from_slice(&write_response(MediaType::Json, answer)).unwrap()
    }

    #[test]
    fn empty_lists_are_written() {
        let answer = Response {
            r#type: Some(response::Type::GetState as i32),
            get_state: Some(response::GetState {
                get_tasks: Some(response::GetTasks::default()),
                get_agents: Some(response::GetAgents::default()),
                ..response::GetState::default()
            }),
            ..Response::default()
        };
        let json = json(&answer);
        assert_eq!(json["type"], "GET_STATE");
        let tasks = &json["get_state"]["get_tasks"];
        for list in ["tasks", "unreachable_tasks", "completed_tasks"] {
            assert_eq!(tasks[list], serde_json::json!([]), "{list}");
        }
        assert_eq!(
            json["get_state"]["get_agents"]["agents"],
            serde_json::json!([])
        );
    }

    #[test]
    fn other_responses_use_the_default_json_encoding() {
        let answer = Response {
            r#type: Some(response::Type::GetHealth as i32),
            get_health: Some(response::GetHealth { healthy: true }),
            ..Response::default()
        };
        let expected = serde_json::json!({"type": "GET_HEALTH", "get_health": {"healthy": true}});
        assert_eq!(json(&answer), expected);
    }
}
