//! Requests that came to a member that does not lead: forwarded to the leader, held while
//! there is none; streams of schedulers outlive the leader that they began with.
//!
//! ```text
//!   scheduler ──► follower: session ──► leader of term 7 (dies)
//!                      │  holds the stream, rescinds dead offers
//!                      └───────────────► leader of term 8: SUBSCRIBE with the same id
//! ```
//!
//! Reading order: `leader`, `forward`, `passed_on`, `session`, `sessions`, `subscription`, `hold`,
//! `tracked`, `in_flight`, `standalone`; `libmesos` for schedulers that speak the older protocol.

mod access;
mod forward;
mod hold;
mod in_flight;
mod leader;
pub mod libmesos;
pub mod relay;
mod response;
mod session;
mod sessions;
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
use caprock_master_api::NO_LEADER;
use caprock_master_api::headers::{
    self, DRIVER_PROOF, IDEMPOTENCY_KEY, RESUMES, STREAM_ID, TERM, VOUCHED_ACCEPT,
};
use caprock_process::open_files::{self, Rank};
use caprock_proto::MediaType;
use caprock_proto::media::TRACKED_SUBSCRIBE;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_tls::Connector;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::time::Instant;

pub use leader::LeaderAddress;
pub use standalone::{GatewayConfig, run};

use forward::{Forwarder, NoAnswer, Patience};
use in_flight::InFlight;
use response::pass_on;
use sessions::GatewaySessions;
use tracked::Subscribe;

/// When a client that got no leader should try again.
const RETRY_AFTER_SECONDS: &str = "1";

/// Settings of a gateway.
#[derive(Debug, Clone)]
pub struct GatewaySettings {
    /// Named in the header that stops requests from going round in circles.
    pub name: String,
    /// How long a request waits for a leader before it is answered 503.
    pub hold: Duration,
    /// How long a scheduler's stream waits for the next leader.
    pub stream_wait: Duration,
    /// Events kept for a scheduler that reads slowly before it is cut off.
    pub event_buffer: usize,
    pub limits: Limits,
}

/// Forwards requests to whoever leads.
#[derive(Debug, Clone)]
pub struct Gateway {
    settings: Arc<GatewaySettings>,
    forwarder: Forwarder,
    leader: LeaderAddress,
    sessions: GatewaySessions,
}

impl Gateway {
    /// A gateway that follows this leader.
    pub fn new(settings: GatewaySettings, leader: LeaderAddress, link: Connector) -> Self {
        Self {
            forwarder: Forwarder::new(&settings.name, link),
            settings: Arc::new(settings),
            leader,
            sessions: GatewaySessions::default(),
        }
    }

    /// Open streams of schedulers.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Whether the request belongs to a stream that this gateway holds. That stays so when
    /// its own member becomes the leader.
    pub fn holds_stream_of(&self, headers: &HeaderMap) -> bool {
        headers::text(headers, &STREAM_ID)
            .is_some_and(|stream_id| self.sessions.contains(stream_id))
    }

    /// Forwards any request but a scheduler's: an operator's call, or a question. All attempts
    /// carry one key, under which the log carries a change out once.
    pub async fn forward(&self, mut parts: Parts, body: Bytes) -> Reply {
        earlier_requests(&parts).await;
        remove_what_members_say(&mut parts.headers);
        let key = parts.headers.entry(IDEMPOTENCY_KEY);
        key.or_insert_with(headers::new_key);
        let patience = Patience {
            deadline: Instant::now() + self.settings.hold,
            repeatable: true,
        };
        let (forwarder, leader) = (&self.forwarder, &self.leader);
        match forward::until_answered(forwarder, leader, patience, &parts, body).await {
            Ok(answer) => pass_on(answer.response),
            Err(error) => unavailable(&error),
        }
    }

    /// Forwards a scheduler's request: SUBSCRIBE begins a session, other calls belong to one.
    pub async fn forward_scheduler(&self, mut parts: Parts, body: Bytes) -> Reply {
        remove_what_members_say(&mut parts.headers);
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
            // The leader says what is wrong with it.
            _ => return self.pass(&parts, body).await,
        };
        let session = headers::text(&parts.headers, &STREAM_ID)
            .and_then(|stream_id| self.sessions.find(stream_id));
        if let Some(session) = &session
            && InFlight::takes(&call)
            && let Some(pipeline) = parts.extensions.remove::<Pipeline>()
        {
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
            Some(session) => hold::carry(self, &session, parts, body, &call).await,
            None => self.pass(&parts, body).await,
        }
    }

    /// Forwards a scheduler's call that belongs to no session: only the leader knows what is
    /// wrong with it. It is not sent again once it may have been taken.
    async fn pass(&self, parts: &Parts, body: Bytes) -> Reply {
        let patience = Patience {
            deadline: Instant::now() + self.settings.hold,
            repeatable: false,
        };
        let (forwarder, leader) = (&self.forwarder, &self.leader);
        match forward::until_answered(forwarder, leader, patience, parts, body).await {
            Ok(answer) => pass_on(answer.response),
            Err(error) => unavailable(&error),
        }
    }

    /// Opens a session. The key determines the ID of a new framework, so the call can be retried.
    async fn subscribe(&self, mut parts: Parts, subscribe: Subscribe) -> Reply {
        let key = parts.headers.entry(IDEMPOTENCY_KEY);
        key.or_insert_with(headers::new_key);
        let deadline = Instant::now() + self.settings.hold;
        match tracked::open(self, parts.clone(), &subscribe, deadline).await {
            Ok(opened) => session::begin(self, parts, subscribe, opened),
            Err(error) => unavailable(&error),
        }
    }
}

/// Waits for those of the same connection: on the way to the leader, requests overtake each other.
async fn earlier_requests(parts: &Parts) {
    if let Some(pipeline) = parts.extensions.get::<Pipeline>() {
        pipeline.settled().await;
    }
}

fn remove_what_members_say(headers: &mut HeaderMap) {
    for name in [TERM, RESUMES, DRIVER_PROOF] {
        headers.remove(name);
    }
}

fn unavailable(error: &NoAnswer) -> Reply {
    let text = match error {
        NoAnswer::NoLeader if !open_files::has_room_for(Rank::Client) => open_files::refusal(),
        NoAnswer::NoLeader => NO_LEADER.to_owned(),
        NoAnswer::Broken(error) => {
            tracing::info!(%error, "the leader did not answer a forwarded request");
            "The leader did not answer; the request may have been carried out".to_owned()
        }
    };
    let mut reply = reply::text(StatusCode::SERVICE_UNAVAILABLE, text);
    let headers = reply.headers_mut();
    headers.insert(RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_SECONDS));
    reply
}
