//! Calls that read the state.

use caprock_http::{Reply, accept};
use caprock_proto::mesos::v1::master::{Response, call, response};

use super::{Context, of_type, state_read};
use crate::reads::{self, Question, Snapshot};

/// Handles GET_STATE, and the calls that return a part of it.
pub(super) async fn read(context: &Context<'_>, kind: call::Type) -> Reply {
    let (media, acls) = (context.media, std::sync::Arc::clone(&context.api.acls));
    let principal = context.principal.clone();
    let question = Question {
        kind: format!("{kind:?} {media:?}"),
        details: acls.reloads().to_string(),
        principal: context.principal.clone(),
        zip: accept::allows_gzip(context.headers),
    };
    let write = move |snapshot: Snapshot, out: &mut Vec<u8>| {
        // The response is cached, so its teams must not be older than its state.
        let viewer = acls.viewer(principal.as_deref());
        let answer = build(&snapshot.seen_by(viewer), kind);
        reads::append_response(media, &answer, out);
        Ok(())
    };
    state_read::answer(context.api, question, media.as_str(), write).await
}

fn build(snapshot: &Snapshot, kind: call::Type) -> Response {
    let mut answer = of_type(response_type(kind));
    match kind {
        call::Type::GetState => answer.get_state = Some(reads::state(snapshot)),
        call::Type::GetAgents => answer.get_agents = Some(reads::agents(snapshot)),
        call::Type::GetFrameworks => answer.get_frameworks = Some(reads::frameworks(snapshot)),
        call::Type::GetExecutors => answer.get_executors = Some(reads::executors(snapshot)),
        call::Type::GetTasks => answer.get_tasks = Some(reads::tasks(snapshot)),
        _ => {}
    }
    answer
}

fn response_type(kind: call::Type) -> response::Type {
    match kind {
        call::Type::GetState => response::Type::GetState,
        call::Type::GetAgents => response::Type::GetAgents,
        call::Type::GetFrameworks => response::Type::GetFrameworks,
        call::Type::GetExecutors => response::Type::GetExecutors,
        call::Type::GetTasks => response::Type::GetTasks,
        call::Type::GetOperations => response::Type::GetOperations,
        _ => response::Type::Unknown,
    }
}
