//! SUBSCRIBE with the scheduler's view, so that the leader sends the events that were missed
//! during a reconnect. See [`caprock_model::scheduler_view`].

use std::sync::Arc;

use caprock_http::completion::Completion;
use caprock_http::limits::Limits;
use caprock_http::{Reply, accept, reply};
use caprock_master_api::headers::{self, IDEMPOTENCY_KEY, RESUMES};
use caprock_proto::caprock::gateway::{SchedulerView, TrackedSubscribe};
use caprock_proto::media::{SUMMARIZED_SUBSCRIBE, TRACKED_SUBSCRIBE};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::{MediaType, Protobuf};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use tokio::time::Instant;

use super::forward::{self, ForwardError, Responded, RetryPolicy};
use super::session_table::SharedSession;
use super::{Gateway, hold};

/// Upper bound on the memory that one encoded byte of a view takes when it is decoded.
const DECODED_BYTES_PER_BYTE: usize = 32;

/// A decoded `TrackedSubscribe`.
#[derive(Debug)]
pub struct Subscribe {
    pub call: Call,
    /// The scheduler's view, or `None` if the client tracks none and must not receive baselines.
    pub view: Option<SchedulerView>,
    /// The call continues an earlier stream, and must not evict a newer scheduler.
    pub resumes: bool,
}

impl Subscribe {
    /// Gives the request the key that identifies its stream at every leader.
    ///
    /// Client libraries use one key for all their subscriptions, so a resumed stream could evict a
    /// newer one with the same key. The client's key is kept only where it is needed: to repeat
    /// the first subscription, and for a client that resumes streams itself.
    pub fn set_key(&self, parts: &mut Parts) {
        let headers = &mut parts.headers;
        if !headers.contains_key(IDEMPOTENCY_KEY) {
            parts.extensions.insert(SentNoKey);
        }
        let subscribe = self.call.subscribe.as_ref();
        let id = subscribe.and_then(|it| it.framework_info.id.as_ref());
        let needs_own_key = self.view.is_some() || id.is_none_or(|id| id.value.is_empty());
        match headers::idempotency_key(headers) {
            Ok(Some(_)) if needs_own_key => {}
            Ok(_) => drop(headers.insert(IDEMPOTENCY_KEY, headers::new_key())),
            // The leader rejects the invalid key.
            Err(_) => {}
        }
    }

    /// Returns whether the view is only a summary.
    pub fn is_summarized(&self) -> bool {
        self.view
            .as_ref()
            .is_some_and(|view| view.running.is_some())
    }
}

/// Marks a SUBSCRIBE whose idempotency key was added by this process.
#[derive(Debug, Clone, Copy)]
struct SentNoKey;

/// Returns the completion of the stream that answers this SUBSCRIBE.
///
/// A Mesos master exits when it stops leading, so its streams break off, and mesos-rxjava
/// resubscribes only then. Released Rust clients and gateways expect a final chunk in every case.
/// They are recognized by their idempotency key.
pub fn completion_of(request: &Parts, stream: &mut Reply) -> Completion {
    let completion = Completion::default();
    if !request.headers.contains_key(IDEMPOTENCY_KEY)
        || request.extensions.get::<SentNoKey>().is_some()
    {
        completion.require_for(stream);
    }
    completion
}

/// Decodes a request body.
///
/// # Errors
/// Returns an error response if the body is malformed or too large.
pub fn decode(body: &[u8], limits: &Limits) -> Result<Subscribe, Box<Reply>> {
    let invalid = |why: &str| Box::new(reply::bad_request(format!("Invalid subscription: {why}")));
    let mut memory = limits.memory();
    memory.grow(body.len().saturating_mul(DECODED_BYTES_PER_BYTE))?;
    let tracked =
        TrackedSubscribe::from_protobuf(body).map_err(|error| invalid(&error.to_string()))?;
    let call: Call = caprock_http::call::decode(MediaType::Protobuf, &tracked.call, limits)?;
    if call.r#type() != call::Type::Subscribe {
        return Err(invalid("the call is not a SUBSCRIBE"));
    }
    Ok(Subscribe {
        call,
        view: Some(tracked.view.unwrap_or_default()),
        resumes: tracked.resumes,
    })
}

/// The leader's response to a SUBSCRIBE.
#[derive(Debug)]
pub struct Opened {
    pub answer: Responded,
    /// The leader received the view.
    pub is_tracked: bool,
}

/// Subscribes at the current leader. If the leader is too old for views, or the view is too large,
/// it subscribes without one. The rejection of a summary is returned to the caller.
pub async fn open(
    gateway: &Gateway,
    mut parts: Parts,
    subscribe: &Subscribe,
    deadline: Instant,
) -> Result<Opened, ForwardError> {
    let retry = RetryPolicy {
        deadline,
        repeatable: true,
    };
    let (forwarder, leader) = (&gateway.forwarder, &gateway.leader);
    let tracked = TrackedSubscribe {
        call: subscribe.call.to_protobuf().into(),
        view: subscribe.view.clone(),
        resumes: subscribe.resumes,
    };
    if subscribe.resumes {
        parts.headers.insert(RESUMES, HeaderValue::from_static("1"));
    }
    let media = HeaderValue::from_static(match subscribe.is_summarized() {
        true => SUMMARIZED_SUBSCRIBE,
        false => TRACKED_SUBSCRIBE,
    });
    parts.headers.insert(CONTENT_TYPE, media);
    let body = tracked.to_protobuf().into();
    let mut answer = forward::send_with_retries(forwarder, leader, retry, &parts, body).await?;
    let is_tracked = !matches!(
        answer.response.status(),
        StatusCode::UNSUPPORTED_MEDIA_TYPE | StatusCode::PAYLOAD_TOO_LARGE
    );
    if !is_tracked && !subscribe.is_summarized() {
        let media = HeaderValue::from_static(accept::PROTOBUF);
        parts.headers.insert(CONTENT_TYPE, media);
        answer = forward::send_with_retries(forwarder, leader, retry, &parts, tracked.call).await?;
    }
    Ok(Opened { answer, is_tracked })
}

/// Reconciles on behalf of a scheduler whose view the leader did not receive.
pub fn reconcile(gateway: &Gateway, session: &Arc<SharedSession>, parts: Parts) {
    let calls = session.subscription().reconciliation();
    let (gateway, session) = (gateway.clone(), Arc::clone(session));
    tokio::spawn(async move {
        for call in calls {
            let status = hold::deliver_own(&gateway, &session, parts.clone(), &call).await;
            if !status.is_success() {
                return tracing::warn!(%status, "failed to reconcile a resumed stream");
            }
        }
    });
}
