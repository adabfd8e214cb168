//! Delivers a scheduler's call to the leader that has its stream. The call is held while there is
//! no leader, and retried at the next one if the response is lost.
//!
//! All attempts carry the same idempotency key. Idempotent calls are simply repeated. An ACCEPT is
//! applied once, because its key is committed with its launches. Mesos delivers a MESSAGE at most
//! once, so it is not retried once it may have been processed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_http::{Reply, accept, reply};
use caprock_master_api::headers::{IDEMPOTENCY_KEY, STREAM_ID, TERM, VOUCHED_ACCEPT};
use caprock_model::scheduler_view;
use caprock_proto::Protobuf;
use caprock_proto::caprock::gateway::{SchedulerView, VouchedAccept};
use caprock_proto::mesos::v1::Offer;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::batch::Batchable;
use super::forward::{Attempt, ForwardError, LeaderResponse, RETRY};
use super::in_flight::Ticket;
use super::response::pass_on;
use super::session_table::{NoUpstream, SharedSession, Upstream};
use super::subscription::{Claim, Subscription};
use super::{Gateway, ensure_key, unavailable};

/// How long a busy leader may take to close a stream that it no longer knows.
const STALE_WAIT: Duration = Duration::from_secs(1);

/// What to do after an attempt.
enum Next {
    Answer(LeaderResponse),
    /// The call may have been processed and must not be retried.
    MaybeApplied,
    Retry,
}

/// What a session has recorded for a call that is not answered yet.
#[derive(Debug)]
pub struct Begun {
    session: Arc<SharedSession>,
    claim: Claim,
    /// The tasks and operations that the call creates.
    pub launches: SchedulerView,
}

impl Begun {
    /// Records a call before its first attempt.
    pub fn new(session: &Arc<SharedSession>, call: &Call) -> Self {
        let kind = call.r#type();
        if kind == call::Type::Teardown {
            session.tear_down();
        }
        if !matches!(kind, call::Type::Accept | call::Type::Decline) {
            return Self {
                session: Arc::clone(session),
                claim: Claim::default(),
                launches: SchedulerView::default(),
            };
        }
        let claim = session.update_offers(|it| it.claim(call, Instant::now()));
        let launches = scheduler_view::launches(call, claim.agent());
        session.subscription().view.begin(&launches);
        Self {
            session: Arc::clone(session),
            claim,
            launches,
        }
    }

    /// Records that the scheduler receives an error for the call.
    pub fn undo(mut self) {
        self.session.subscription().view.withdraw(&self.launches);
        self.session.release_claim(std::mem::take(&mut self.claim));
    }
}

/// New offers may wait for this call, and a call also ends when its client disconnects.
impl Drop for Begun {
    fn drop(&mut self) {
        if self.claim.agent().is_some() {
            let finish = |it: &mut Subscription| it.finish_claim(&self.claim, Instant::now());
            self.session.update_offers(finish);
        }
    }
}

/// A call on its way to the leader.
pub struct Held<'a> {
    gateway: &'a Gateway,
    session: &'a SharedSession,
    parts: Parts,
    body: Bytes,
    call: &'a Call,
    kind: call::Type,
    begun: Begun,
    /// Whether an earlier attempt may have been processed.
    pub maybe_applied: bool,
    /// The call's position among the pipelined calls of the scheduler.
    pub ticket: Option<Ticket>,
}

/// Delivers a call to the leader and returns its response.
pub async fn deliver(
    gateway: &Gateway,
    session: &Arc<SharedSession>,
    parts: Parts,
    body: Bytes,
    call: &Call,
) -> Reply {
    let begun = Begun::new(session, call);
    prepare(gateway, session, parts, body, call, begun)
        .run()
        .await
}

/// Delivers a call that the gateway makes for a scheduler, with the credentials of its SUBSCRIBE.
pub async fn deliver_own(
    gateway: &Gateway,
    session: &Arc<SharedSession>,
    mut subscribe: Parts,
    call: &Call,
) -> StatusCode {
    subscribe.headers.remove(IDEMPOTENCY_KEY);
    let media = HeaderValue::from_static(accept::PROTOBUF);
    subscribe.headers.insert(CONTENT_TYPE, media);
    let body = call.to_protobuf().into();
    let answer = deliver(gateway, session, subscribe, body, call).await;
    answer.status()
}

/// Prepares the delivery of a call that the session has recorded.
pub fn prepare<'a>(
    gateway: &'a Gateway,
    session: &'a SharedSession,
    mut parts: Parts,
    body: Bytes,
    call: &'a Call,
    begun: Begun,
) -> Held<'a> {
    ensure_key(&mut parts.headers);
    let kind = call.r#type();
    // A MESSAGE is not retried, so it is sent alone and is not lost if a batch fails.
    if kind != call::Type::Message {
        parts.extensions.insert(Batchable);
    }
    Held {
        gateway,
        session,
        parts,
        body,
        call,
        kind,
        begun,
        maybe_applied: false,
        ticket: None,
    }
}

/// Delivers a call like `deliver`, but in the background, and returns a future of the response.
pub async fn begin(
    gateway: &Gateway,
    session: &Arc<SharedSession>,
    parts: Parts,
    body: Bytes,
    call: Call,
) -> impl Future<Output = Reply> + use<> {
    if let Some(direct) = &session.direct {
        direct.decided_before(u64::MAX).await;
    }
    let ticket = session.in_flight.enter(&call).await;
    let (gateway, session) = (gateway.clone(), Arc::clone(session));
    let delivery = tokio::spawn(async move {
        let begun = Begun::new(&session, &call);
        let mut held = prepare(&gateway, &session, parts, body, &call, begun);
        held.ticket = Some(ticket);
        held.run().await
    });
    async {
        delivery
            .await
            .unwrap_or_else(|error| unavailable(&ForwardError::Broken(error.to_string())))
    }
}

impl Held<'_> {
    /// Sends the call until it is answered, or no leader appears in time.
    pub async fn run(mut self) -> Reply {
        let deadline = Instant::now() + self.gateway.settings.hold;
        loop {
            let upstream = match self.session.upstream(deadline).await {
                Ok(upstream) => upstream,
                Err(NoUpstream::TimedOut) => return self.give_up(),
                Err(NoUpstream::Ended) => return self.after_stream_end().await,
            };
            if let Some(ticket) = &mut self.ticket {
                tokio::select! {
                    biased;
                    () = ticket.turn(&upstream.stream_id) => {}
                    () = self.session.other_than(&upstream) => continue,
                }
            }
            let attempt = tokio::select! {
                attempt = self.attempt(&upstream) => attempt,
                () = self.session.other_than(&upstream) => {
                    Attempt::Broken(format!("{} is no longer the leader", upstream.address))
                }
            };
            if let Some(ticket) = &self.ticket {
                ticket.note_queued(None);
            }
            match self.next_step(&upstream, attempt).await {
                Next::Answer(response) => return self.finish(response),
                Next::MaybeApplied => return reply::empty(StatusCode::ACCEPTED),
                Next::Retry if Instant::now() >= deadline => return self.give_up(),
                Next::Retry => {
                    // The gateway is usually about to detect that the stream is broken.
                    let changed = self.session.other_than(&upstream);
                    drop(tokio::time::timeout(RETRY, changed).await);
                }
            }
        }
    }

    async fn attempt(&self, upstream: &Upstream) -> Attempt {
        let mut parts = self.parts.clone();
        let headers = &mut parts.headers;
        headers.insert(TERM, HeaderValue::from(upstream.term));
        if let Ok(value) = HeaderValue::from_str(&upstream.stream_id) {
            headers.insert(STREAM_ID, value);
        }
        let vouched: Vec<Offer> = self
            .begun
            .claim
            .made_before(&upstream.stream_id)
            .cloned()
            .collect();
        let body = if self.kind == call::Type::Accept && !vouched.is_empty() {
            let media = HeaderValue::from_static(VOUCHED_ACCEPT);
            headers.insert(CONTENT_TYPE, media);
            let accept = VouchedAccept {
                call: Some(self.call.clone()),
                offers: vouched,
            };
            Bytes::from(accept.to_protobuf())
        } else {
            self.body.clone()
        };
        let forwarder = &self.gateway.forwarder;
        let (queued, is_queued) = oneshot::channel();
        let report = async {
            if let Some(ticket) = &self.ticket
                && is_queued.await.is_ok()
            {
                ticket.note_queued(Some(&upstream.stream_id));
            }
            std::future::pending::<Attempt>().await
        };
        tokio::select! {
            attempt = forwarder.attempt(&upstream.address, &parts, body, Some(queued)) => attempt,
            never = report => never,
        }
    }

    async fn next_step(&mut self, upstream: &Arc<Upstream>, attempt: Attempt) -> Next {
        let response = match attempt {
            Attempt::Responded(response) => response,
            Attempt::NotProcessed => return Next::Retry,
            Attempt::Broken(error) => {
                tracing::debug!(%error, kind = ?self.kind, "forwarding a call failed");
                self.maybe_applied = true;
                return match self.kind {
                    call::Type::Message => Next::MaybeApplied,
                    _ => Next::Retry,
                };
            }
        };
        match response.status() {
            StatusCode::SERVICE_UNAVAILABLE => {
                self.maybe_applied = true;
                Next::Retry
            }
            // The leader may have closed the stream without this gateway having noticed yet.
            StatusCode::FORBIDDEN | StatusCode::BAD_REQUEST
                if self.is_stale(upstream, response.status()).await =>
            {
                Next::Retry
            }
            status
                if status.is_success()
                    && !scheduler_view::is_empty(&self.begun.launches)
                    && !self.session.confirm(upstream, &self.begun.launches) =>
            {
                self.maybe_applied = true;
                Next::Retry
            }
            _ => Next::Answer(response),
        }
    }

    async fn is_stale(&self, upstream: &Arc<Upstream>, status: StatusCode) -> bool {
        let wait = match status {
            StatusCode::FORBIDDEN => STALE_WAIT,
            _ => Duration::ZERO,
        };
        let changed = self.session.other_than(upstream);
        tokio::time::timeout(wait, changed).await.is_ok()
    }

    fn finish(self, response: LeaderResponse) -> Reply {
        if response.status().is_success() {
            self.session.subscription().note_call(self.call);
        } else {
            self.begun.undo();
        }
        mask_uncertain_rejection(pass_on(response), self.maybe_applied)
    }

    fn give_up(self) -> Reply {
        self.begun.undo();
        unavailable(&ForwardError::NoLeader)
    }

    /// Responds to a call whose stream has ended. Either the call itself ended the stream, or the
    /// leader reports the error.
    async fn after_stream_end(self) -> Reply {
        if self.kind == call::Type::Teardown && self.maybe_applied {
            return reply::empty(StatusCode::ACCEPTED);
        }
        mask_uncertain_rejection(
            self.gateway.pass(&self.parts, self.body).await,
            self.maybe_applied,
        )
    }
}

/// Turns a 4xx response into 503 if an earlier attempt may have been processed, because 4xx means
/// that nothing was done.
pub fn mask_uncertain_rejection(reply: Reply, maybe_applied: bool) -> Reply {
    if !(maybe_applied && reply.status().is_client_error()) {
        return reply;
    }
    let status = reply.status();
    unavailable(&ForwardError::Broken(format!(
        "the retry was rejected with {status}"
    )))
}
