//! `POST /api/v1/executor`. The checks follow Mesos' order (Mesos: src/slave/http.cpp
//! `Http::executor`). The state machine performs those that need the agent's state.

use caprock_agent_core::Reply as Answer;
use caprock_http::account::Account;
use caprock_http::outbox::Outbox;
use caprock_http::server::Pipeline;
use caprock_http::{Reply, call, reply};
use caprock_model::validate;
use caprock_proto::mesos::v1::executor::Call;
use caprock_proto::mesos::v1::executor::call::Type;
use http::{Request, StatusCode};
use hyper::body::Incoming;

use super::{Context, Refusal, executor_identity, recovering};
use crate::auth::Caller;
use crate::inbox::EventStream;
use crate::libmesos;

/// Handles one call.
pub async fn handle(context: &Context, caller: Caller, request: Request<Incoming>) -> Reply {
    // libmesos drivers send no tokens. If a caller presents one, its claims are checked below.
    if caprock_libprocess::is_message(&request) && !matches!(caller, Caller::Executor(_)) {
        let (context, limits) = (context.clone(), context.config.limits.clone());
        let take = |letter| libmesos::take(context, letter);
        return caprock_libprocess::receive(request, limits, take).await;
    }
    respond(context, caller, request)
        .await
        .unwrap_or_else(|refused| *refused)
}

async fn respond(
    context: &Context,
    caller: Caller,
    request: Request<Incoming>,
) -> Result<Reply, Refusal> {
    if !context.is_recovered() {
        return Err(recovering().into());
    }
    let extensions = request.extensions().clone();
    let pipeline = extensions.get::<Pipeline>().cloned();
    let account = context.config.limits.account_of(&extensions);
    let claims = match &caller {
        Caller::Executor(claims) => Some(claims),
        Caller::Operator(_) => None,
    };
    let (headers, call) = match call::post::<Call, _>(request, &context.config.limits).await {
        Err(error) if claims.is_none() => {
            return Err(executor_identity::unnamed(&extensions, error));
        }
        read => read?,
    };
    executor_identity::check(context, claims, &extensions, &call).await?;
    validate::executor_call(&call).map_err(|message| {
        reply::bad_request(format!("Failed to validate Executor::Call: {message}"))
    })?;
    match call.r#type() {
        Type::Subscribe => {
            let media = call::answer_media(&headers)?;
            subscribe(context, account, call, media).await
        }
        Type::Heartbeat => Ok(reply::empty(StatusCode::ACCEPTED)),
        Type::Unknown => Ok(reply::status_line(StatusCode::NOT_IMPLEMENTED)),
        Type::Update | Type::Message => {
            let answer = context.inbox.submit(call, None).await;
            let answer = async { answer.await.map_or_else(|_| recovering(), plain) };
            Ok(match pipeline {
                Some(pipeline) => pipeline.answer_later(answer).await,
                None => answer.await,
            })
        }
    }
}

async fn subscribe(
    context: &Context,
    account: Account,
    call: Call,
    media: caprock_proto::MediaType,
) -> Result<Reply, Refusal> {
    // The response's content type is the media type of the records, not that of the framing.
    let limit = context.config.executor_event_buffer;
    let (outbox, opened) = Outbox::open(account, media.as_str(), limit);
    let events = EventStream { media, outbox };
    match context
        .inbox
        .call(call, Some(events))
        .await
        .ok_or_else(recovering)?
    {
        Answer::Stream(_) => Ok(opened),
        other => Ok(plain(other)),
    }
}

fn plain(answer: Answer) -> Reply {
    match answer {
        Answer::Accepted | Answer::Stream(_) => reply::empty(StatusCode::ACCEPTED),
        Answer::BadRequest(text) => reply::bad_request(text),
        Answer::Forbidden(text) => reply::text(StatusCode::FORBIDDEN, text),
        Answer::Unavailable(text) => reply::text(StatusCode::SERVICE_UNAVAILABLE, text),
    }
}
