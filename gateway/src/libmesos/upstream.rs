//! The v1 requests that are made for a driver.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::ensure;
use bytes::Bytes;
use caprock_http::{Body, Reply, accept, stream};
use caprock_master_api::headers::{self, DRIVER_PROOF, IDEMPOTENCY_KEY, STREAM_ID};
use caprock_proto::Protobuf;
use caprock_proto::caprock::drivers::SchedulerRecord;
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::mesos::v1::scheduler::{Call, Event};
use caprock_tls::{Mode, Peer};
use http::header::{ACCEPT, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::BodyExt;

use crate::session_table::SharedSession;
use crate::tracked::Subscribe;
use crate::{Gateway, hold};

fn request(record: &SchedulerRecord) -> Parts {
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = Method::POST;
    parts.uri = Uri::from_static("/api/v1/scheduler");
    for name in [CONTENT_TYPE, ACCEPT] {
        parts
            .headers
            .insert(name, HeaderValue::from_static(accept::PROTOBUF));
    }
    let proof = HeaderValue::from_bytes(record.proof.as_bytes());
    parts.headers.insert(
        DRIVER_PROOF,
        proof.unwrap_or(HeaderValue::from_static("wrong")),
    );
    if let Ok(address) = record.address.parse::<SocketAddr>() {
        let mode = if record.is_closed {
            Mode::Require
        } else {
            Mode::Allow
        };
        parts
            .extensions
            .insert(Peer::plain(address, address.ip(), mode));
    }
    parts
}

/// Asks the leader to verify the proof. An empty call suffices, because the leader authenticates a
/// call before it parses it.
pub(super) async fn is_authentic(
    gateway: &Gateway,
    record: &SchedulerRecord,
) -> anyhow::Result<bool> {
    let status = gateway.pass(&request(record), Bytes::new()).await.status();
    ensure!(
        matches!(status, StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED),
        "the leader responded with {status}"
    );
    Ok(status == StatusCode::BAD_REQUEST)
}

/// Subscribes for a driver. If `resumes` is set, no other scheduler is evicted.
pub(super) async fn subscribe(
    gateway: &Gateway,
    record: &SchedulerRecord,
    view: SchedulerView,
    resumes: bool,
) -> Reply {
    let mut parts = request(record);
    parts
        .headers
        .extend(HeaderValue::from_str(&record.key).map(|key| (IDEMPOTENCY_KEY, key)));
    let subscribe = Subscribe {
        call: record.subscribe.clone().unwrap_or_default(),
        view: Some(view),
        resumes,
    };
    Box::pin(gateway.subscribe(parts, subscribe)).await
}

/// Returns the gateway's session for a stream, if it is still open.
pub(super) fn session_of(gateway: &Gateway, stream: &Reply) -> Option<Arc<SharedSession>> {
    gateway
        .sessions
        .find(headers::text(stream.headers(), &STREAM_ID)?)
}

/// Returns the next event of a stream, or `None` at its end.
pub(super) async fn next_event(events: &mut Body) -> Option<Box<Event>> {
    let Ok(chunk) = events.frame().await?;
    Event::from_protobuf(&stream::unframe(chunk.data_ref()?))
        .map(Box::new)
        .inspect_err(|error| tracing::warn!(%error, "cannot decode an event from the leader"))
        .ok()
}

/// Makes a call with an idempotency key, which is the same for each attempt.
pub(super) async fn call(
    gateway: &Gateway,
    session: &Arc<SharedSession>,
    record: &SchedulerRecord,
    call: &Call,
    key: &HeaderValue,
) -> Reply {
    let mut parts = request(record);
    parts.headers.insert(IDEMPOTENCY_KEY, key.clone());
    Box::pin(hold::deliver(
        gateway,
        session,
        parts,
        call.to_protobuf().into(),
        call,
    ))
    .await
}

/// Returns whether a request that failed with this status may succeed later.
pub(super) fn is_transient(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
    )
}
