//! The gateway forwards requests to the leader, holds them while there is none, and keeps
//! schedulers' event streams open across failovers. It runs inside every master, and as the process
//! `caprock gateway`.
//!
//! ```text
//!   scheduler ──► follower: session ──► leader of term 7 (dies)
//!                      │  holds the stream, rescinds dead offers
//!                      └───────────────► leader of term 8: SUBSCRIBE with the same id
//! ```
//!
//! Reading order: `leader`, `forward`, `batch`, `response`, `event_stream`, `session_table`,
//! `subscription`, `hold`, `delayed_offers`, [`tracked`], `in_flight`; then `standalone` and
//! `access` for the process. [`direct`] keeps the streams that a master opens while it leads,
//! [`libmesos`] serves schedulers that use the older protocol, [`relay`] streams requests for
//! agents, and [`zookeeper`] supports discovery through `zk://`.

mod access;
mod batch;
mod blocking;
mod delayed_offers;
pub mod direct;
mod event_stream;
mod faults;
mod former_leader;
mod forward;
mod hold;
mod in_flight;
mod leader;
pub mod libmesos;
mod outage;
pub mod relay;
mod response;
mod session_table;
mod shutdown;
mod small_call;
mod standalone;
mod subscription;
pub mod tracked;
pub mod zookeeper;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_http::limits::Limits;
use caprock_http::server::Pipeline;
use caprock_http::{Reply, reply};
use caprock_master_api::headers::{
    self, DELAY_MS, DRIVER_PROOF, IDEMPOTENCY_KEY, RESUMES, STREAM_ID, TERM, VOUCHED_ACCEPT,
};
use caprock_master_api::no_leader;
use caprock_process::open_files::{self, Rank};
use caprock_proto::MediaType;
use caprock_proto::media::TRACKED_SUBSCRIBE;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_tls::Connector;
use caprock_tls::client::StreamedBody;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::sync::watch;
use tokio::time::Instant;

pub use leader::LeaderAddress;
pub use small_call::SmallCall;
pub use standalone::{GatewayConfig, run};

use batch::Batchable;
use forward::{Attempt, ForwardError, Forwarder, Responded, RetryPolicy};
use in_flight::InFlight;
use outage::Delayed;
use session_table::GatewaySessions;
use tracked::Subscribe;

/// The `Retry-After` value of a 503 response.
const RETRY_AFTER_SECONDS: &str = "1";

/// Settings of a gateway.
#[derive(Debug, Clone)]
pub struct GatewaySettings {
    /// The name in the `Caprock-Forwarded-By` header, which prevents forwarding loops.
    pub name: String,
    /// How long a request waits for a leader before it fails with 503.
    pub hold: Duration,
    /// How long a scheduler's stream waits for the next leader.
    pub stream_wait: Duration,
    /// The number of events buffered for a slow scheduler before it is disconnected.
    pub event_buffer: usize,
    pub limits: Limits,
}

/// Forwards requests to the current leader.
#[derive(Debug, Clone)]
pub struct Gateway {
    settings: Arc<GatewaySettings>,
    forwarder: Forwarder,
    leader: LeaderAddress,
    sessions: GatewaySessions,
    phase: watch::Sender<shutdown::Phase>,
}

impl Gateway {
    /// Creates a gateway that forwards to the address in `leader`.
    pub fn new(settings: GatewaySettings, leader: LeaderAddress, link: Connector) -> Self {
        Self {
            forwarder: Forwarder::new(&settings.name, link),
            settings: Arc::new(settings),
            leader,
            sessions: GatewaySessions::default(),
            phase: watch::Sender::default(),
        }
    }

    /// Returns the number of scheduler streams that are forwarded.
    pub fn session_count(&self) -> usize {
        self.sessions.count_forwarded()
    }

    /// Returns whether the request belongs to a stream that this gateway forwards. The gateway
    /// keeps its streams when its own member becomes the leader.
    pub fn holds_stream_of(&self, headers: &HeaderMap) -> bool {
        headers::text(headers, &STREAM_ID)
            .is_some_and(|stream_id| self.sessions.is_forwarded(stream_id))
    }

    /// Forwards a request that is not a scheduler call. All attempts carry the same idempotency
    /// key, so a change is applied only once.
    pub async fn forward(&self, mut parts: Parts, body: Bytes) -> Reply {
        earlier_requests(&parts).await;
        remove_internal_headers(&mut parts.headers);
        ensure_key(&mut parts.headers);
        // Other calls may have large or endless responses.
        if SmallCall::of(&mut parts, &body, &self.settings.limits).is_some_and(SmallCall::is_change)
        {
            parts.extensions.insert(Batchable);
        }
        if let Some(immediate) = blocking::without_wait(&parts) {
            if let Some(answer) = Box::pin(blocking::attempt(self, &parts)).await {
                return answer;
            }
            parts.uri = immediate;
        }
        let retry = RetryPolicy {
            deadline: Instant::now() + self.settings.hold,
            repeatable: true,
        };
        let (forwarder, leader) = (&self.forwarder, &self.leader);
        match forward::send_with_retries(forwarder, leader, retry, &parts, body).await {
            Ok(answer) => self.pass_on(answer),
            Err(error) => unavailable(&error),
        }
    }

    /// Forwards a request whose body is too large to keep, so that only its client can repeat it.
    pub async fn forward_stream(&self, mut parts: Parts, body: StreamedBody) -> Reply {
        earlier_requests(&parts).await;
        remove_internal_headers(&mut parts.headers);
        let Some(leader) = self.leader.by(Instant::now() + self.settings.hold).await else {
            return unavailable(&ForwardError::NoLeader);
        };
        let attempt = tokio::select! {
            attempt = self.forwarder.stream(&leader, &parts, body) => attempt,
            () = self.leader.other_than(&leader) => {
                Attempt::Broken(format!("{leader} is no longer the leader"))
            }
        };
        match attempt {
            Attempt::Responded(response) => self.pass_on(Responded { leader, response }),
            Attempt::NotProcessed => unavailable(&ForwardError::NoLeader),
            Attempt::Broken(error) => unavailable(&ForwardError::Broken(error)),
        }
    }

    /// Forwards a scheduler's request: SUBSCRIBE begins a session, other calls belong to one.
    pub async fn forward_scheduler(&self, mut parts: Parts, body: Bytes) -> Reply {
        remove_internal_headers(&mut parts.headers);
        if headers::text(&parts.headers, &CONTENT_TYPE) == Some(VOUCHED_ACCEPT) {
            return reply::status_line(StatusCode::UNSUPPORTED_MEDIA_TYPE);
        }
        let content_type = caprock_http::accept::content_type(&parts.headers);
        if content_type == Some(TRACKED_SUBSCRIBE) {
            earlier_requests(&parts).await;
            return match tracked::decode(&body, &self.settings.limits) {
                Ok(subscribe) => self.subscribe(parts, subscribe).await,
                Err(refused) => *refused,
            };
        }
        let media = content_type.and_then(MediaType::from_content_type);
        let decode =
            |media| caprock_http::call::decode::<Call>(media, &body, &self.settings.limits);
        let call = match media.map(decode) {
            Some(Ok(call)) => call,
            Some(Err(refused)) if refused.status() != StatusCode::BAD_REQUEST => {
                return *refused;
            }
            // The leader produces the error message for a malformed call.
            _ => return self.pass(&parts, body).await,
        };
        let session = headers::text(&parts.headers, &STREAM_ID)
            .and_then(|stream_id| self.sessions.find(stream_id));
        if let Some(session) = &session
            && InFlight::takes(&call)
            && let Some(pipeline) = parts.extensions.remove::<Pipeline>()
        {
            // This master may have delayed earlier calls while it was the leader.
            if pipeline.has_deferred() {
                pipeline.settled().await;
            }
            let answer = hold::begin(self, session, parts, body, call).await;
            return pipeline.answer_later(answer).await;
        }
        earlier_requests(&parts).await;
        if call.r#type() == call::Type::Subscribe {
            let subscribe = Subscribe {
                call,
                view: None,
                resumes: false,
            };
            return self.subscribe(parts, subscribe).await;
        }
        match session {
            Some(session) => hold::deliver(self, &session, parts, body, &call).await,
            None => self.pass(&parts, body).await,
        }
    }

    /// Forwards a scheduler call that belongs to no session, so that the leader reports the error.
    /// It is not retried once it may have been processed.
    async fn pass(&self, parts: &Parts, body: Bytes) -> Reply {
        let retry = RetryPolicy {
            deadline: Instant::now() + self.settings.hold,
            repeatable: false,
        };
        let (forwarder, leader) = (&self.forwarder, &self.leader);
        match forward::send_with_retries(forwarder, leader, retry, parts, body).await {
            Ok(answer) => self.pass_on(answer),
            Err(error) => unavailable(&error),
        }
    }

    /// Repeats a SUBSCRIBE that this master could not complete as the leader. `parts` has the key
    /// of the first attempt.
    pub async fn repeat_subscribe(&self, mut parts: Parts, subscribe: Subscribe) -> Reply {
        remove_internal_headers(&mut parts.headers);
        self.subscribe(parts, subscribe).await
    }

    /// Opens a session. The key determines the ID of a new framework, so the call can be retried.
    async fn subscribe(&self, mut parts: Parts, subscribe: Subscribe) -> Reply {
        if self.is_stopping() {
            return unavailable(&ForwardError::NoLeader);
        }
        subscribe.set_key(&mut parts);
        let deadline = Instant::now() + self.settings.hold;
        let mut request = parts.clone();
        if let Some(delayed) = Delayed::now() {
            request.extensions.insert(delayed);
        }
        match tracked::open(self, request, &subscribe, deadline).await {
            Ok(opened) => event_stream::begin(self, parts, subscribe, opened),
            Err(error) => unavailable(&error),
        }
    }
}

/// Waits for earlier requests on the same connection, which this one could otherwise overtake.
async fn earlier_requests(parts: &Parts) {
    if let Some(pipeline) = parts.extensions.get::<Pipeline>() {
        pipeline.settled().await;
    }
}

/// Gives a request an idempotency key unless it has one, so that it can be sent more than once.
fn ensure_key(headers: &mut HeaderMap) {
    let key = headers.entry(IDEMPOTENCY_KEY);
    key.or_insert_with(headers::next_key);
}

fn remove_internal_headers(headers: &mut HeaderMap) {
    for name in [TERM, RESUMES, DELAY_MS, DRIVER_PROOF] {
        headers.remove(name);
    }
}

fn unavailable(error: &ForwardError) -> Reply {
    let text = |text| reply::text(StatusCode::SERVICE_UNAVAILABLE, text);
    let mut reply = match error {
        ForwardError::NoLeader if !open_files::has_room_for(Rank::Client) => {
            text(open_files::refusal())
        }
        ForwardError::NoLeader => no_leader(),
        ForwardError::Broken(error) => {
            tracing::info!(%error, "no response from the leader to a forwarded request");
            text("The leader did not answer; the request may have been carried out".to_owned())
        }
    };
    let headers = reply.headers_mut();
    headers.insert(RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_SECONDS));
    reply
}
