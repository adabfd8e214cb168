//! Checks that an executor acts only for itself: by its token, or else by its connection. libmesos'
//! driver and older clients send no token.

use caprock_agent_core::view::{AgentView, ExecutorView};
use caprock_http::reply;
use caprock_http::server::{Dialled, Notes};
use caprock_proto::mesos::v1::executor::Call;
use caprock_proto::mesos::v1::executor::call::Type;
use caprock_tls::Peer;
use http::{Extensions, StatusCode};

use super::{Context, Refusal};
use crate::auth::{self, ExecutorClaims};

/// Returns whether the sender of a request without a token has to prove who it is.
fn needs_proof(extensions: &Extensions) -> bool {
    !extensions.get::<Peer>().is_some_and(Peer::is_open)
}

/// Returns the response to an unreadable call without a token. It names no executor, and so cannot
/// prove to be one.
pub fn unnamed(extensions: &Extensions, unreadable: Refusal) -> Refusal {
    if needs_proof(extensions) {
        auth::unknown_executor(false)
    } else {
        unreadable
    }
}

/// Checks that the sender of a call is the executor that the call names.
pub async fn check(
    context: &Context,
    claims: Option<&ExecutorClaims>,
    extensions: &Extensions,
    call: &Call,
) -> Result<(), Refusal> {
    // A heartbeat has no effect, and Mesos' library names no real executor in it.
    if call.r#type() == Type::Heartbeat {
        return Ok(());
    }
    match claims {
        Some(claims) if is_current(context, claims, call) => Ok(()),
        Some(claims) => check_claims(&*context.view().await?, claims, call),
        None if needs_proof(extensions) => check_connection(context, extensions, call).await,
        None => Ok(()),
    }
}

/// Decides the usual case without the state machine, which would keep calls from sharing a
/// checkpoint.
fn is_current(context: &Context, claims: &ExecutorClaims, call: &Call) -> bool {
    claims.framework == call.framework_id.value
        && claims.executor == call.executor_id.value
        && (context.containerizer).is_live(&claims.container.as_str().into())
}

fn executors(view: &AgentView) -> impl Iterator<Item = &ExecutorView> {
    view.frameworks.iter().flat_map(|found| &found.executors)
}

fn named<'a>(view: &'a AgentView, call: &Call) -> Option<&'a ExecutorView> {
    executors(view).find(|it| {
        it.framework_id.as_str() == call.framework_id.value
            && it.id.as_str() == call.executor_id.value
    })
}

fn check_claims(view: &AgentView, claims: &ExecutorClaims, call: &Call) -> Result<(), Refusal> {
    let (framework, executor) = (&call.framework_id.value, &call.executor_id.value);
    // The state machine tells an unknown executor to shut down.
    let claim = if claims.framework != *framework {
        format!("an 'fid' claim with the framework ID {framework}")
    } else if claims.executor != *executor {
        format!("an 'eid' claim with the executor ID {executor}")
    } else if named(view, call).is_some_and(|it| claims.container != it.container.as_str()) {
        "a 'cid' claim with the correct active ContainerID".to_owned()
    } else {
        return Ok(());
    };
    let text = format!(
        "Authenticated principal '{}' does not contain {claim}",
        claims.executor
    );
    Err(reply::text(StatusCode::FORBIDDEN, text).into())
}

/// The result is noted in the connection, because a driver exits right after its last message, and
/// a closed socket belongs to nobody.
async fn check_connection(
    context: &Context,
    extensions: &Extensions,
    call: &Call,
) -> Result<(), Refusal> {
    let refused = || auth::unknown_executor(false);
    let (Some(peer), Some(Dialled(local)), Some(Notes(notes))) = (
        extensions.get::<Peer>(),
        extensions.get::<Dialled>(),
        extensions.get::<Notes>(),
    ) else {
        return Err(refused());
    };
    let noted = notes.lock().get::<ExecutorClaims>().cloned();
    if (noted.as_ref()).is_some_and(|it| is_current(context, it, call)) {
        return Ok(());
    }
    let view = context.view().await?;
    let run = named(&view, call).ok_or_else(refused)?;
    let claims = ExecutorClaims {
        framework: call.framework_id.value.clone(),
        executor: call.executor_id.value.clone(),
        container: run.container.to_string(),
    };
    if noted.as_ref() == Some(&claims) {
        return Ok(());
    }
    let team = |it: &ExecutorView| it.owner.as_ref().map(|owner| owner.team.clone());
    let has_one_team = executors(&view).all(|it| team(it) == team(run));
    let (containerizer, container) = (context.containerizer.clone(), run.container.clone());
    let ends = (peer.address, *local);
    let find = move || containerizer.has_connection(&container, ends, has_one_team);
    let found = tokio::task::spawn_blocking(find).await;
    let reason = match found.unwrap_or_else(|error| Err(error.into())) {
        Ok(true) => {
            notes.lock().insert(claims);
            return Ok(());
        }
        Ok(false) => "has no token, and does not connect from its container".to_owned(),
        Err(error) => format!("has no token, and its connection cannot be examined: {error}"),
    };
    let reason = format!("the executor '{}' {reason}", run.id);
    context.tls.note_refusal(peer, &reason);
    Err(refused())
}
