//! Sessions of schedulers that subscribed at this master while it was the leader.
//!
//! As long as that leadership lasts, the master passes calls to its own state machine, and the
//! session receives the events in memory. The session only keeps its records: the offers, the view
//! and the subscription. When the leadership ends, it continues like any other session, and the
//! calls that were interrupted are sent to the next leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caprock_http::server::Pipeline;
use caprock_http::{Reply, call as request_call};
use caprock_master_api::headers::{self, IDEMPOTENCY_KEY, STREAM_ID};
use caprock_model::scheduler_view;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call};
use futures::stream::BoxStream;
use http::HeaderValue;
use http::request::Parts;
use tokio::sync::watch;

use super::forward::ForwardError;
use super::hold::{self, Begun};
use super::in_flight::InFlight;
use super::session_table::{SharedSession, Upstream};
use super::subscription::Subscription;
use super::tracked::Subscribe;
use super::{Gateway, event_stream, remove_internal_headers, unavailable};

/// A longer grace does not keep a scheduler at an isolated master for longer, where it cannot work.
const AWAITED_GRACE_MAX: Duration = Duration::from_secs(30);

/// A stream that this master has opened as the leader.
pub struct DirectStream {
    pub stream_id: String,
    pub term: u64,
    /// The media type in which the scheduler receives events.
    pub media: MediaType,
    pub events: BoxStream<'static, Arc<Event>>,
    /// Set when the leadership ends, before the stream is closed because of that.
    pub is_deposed: Arc<AtomicBool>,
    /// The minimum time that the next leader gives a framework to resubscribe.
    pub reconnect_grace: Duration,
}

impl std::fmt::Debug for DirectStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DirectStream")
            .field("stream_id", &self.stream_id)
            .finish_non_exhaustive()
    }
}

/// The way that a scheduler's call takes at the leader.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most calls are direct")]
pub enum CallRoute {
    /// The call goes to this master's state machine, and its session records it.
    Direct(DirectCall),
    /// The call's session has outlived the leadership in which it began, so the call is forwarded.
    Forward,
    /// The call belongs to no session, so the state machine rejects it.
    NoSession,
}

/// The state of a session that began at this master.
#[derive(Debug)]
pub(crate) struct Direct {
    is_deposed: Arc<AtomicBool>,
    reconnect_grace: Duration,
    /// The positions of the pipelined calls that are neither answered nor forwarded yet.
    undecided: watch::Sender<BTreeSet<u64>>,
}

impl Direct {
    pub fn new(stream: &DirectStream) -> Self {
        Self {
            is_deposed: Arc::clone(&stream.is_deposed),
            reconnect_grace: stream.reconnect_grace,
            undecided: watch::Sender::default(),
        }
    }

    /// Returns whether the leadership in which the session began has ended.
    pub fn is_deposed(&self) -> bool {
        self.is_deposed.load(Ordering::Acquire)
    }

    /// Returns the longest time that the stream may wait for a leader. If this master is isolated,
    /// the others elect a leader, which removes the framework unless it resubscribes. The stream
    /// must end early enough for the scheduler to do that at another master.
    pub fn longest_wait(&self, subscribe: &Call) -> Duration {
        let subscribe = subscribe.subscribe.as_ref();
        let seconds = subscribe.map_or(0.0, |it| it.framework_info.failover_timeout());
        let timeout = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
        timeout.max(self.reconnect_grace.min(AWAITED_GRACE_MAX)) / 3 * 2
    }

    /// Waits until no call before this position is undecided.
    pub async fn decided_before(&self, position: u64) {
        let mut undecided = self.undecided.subscribe();
        let decided = undecided.wait_for(|now| now.first().is_none_or(|it| *it >= position));
        // The sender lives as long as `self`.
        drop(decided.await);
    }

    fn append(&self) -> u64 {
        let mut position = 0;
        self.undecided.send_if_modified(|undecided| {
            position = undecided.last().map_or(0, |last| last + 1);
            undecided.insert(position);
            false
        });
        position
    }

    fn remove(&self, position: u64) {
        let is_awaited = || self.undecided.receiver_count() > 0;
        self.undecided
            .send_if_modified(|undecided| undecided.remove(&position) && is_awaited());
    }
}

/// A pipelined call's position among the undecided ones. Interrupted calls are forwarded in this
/// order.
#[derive(Debug)]
struct Position {
    session: Arc<SharedSession>,
    number: u64,
}

impl Drop for Position {
    fn drop(&mut self) {
        if let Some(direct) = &self.session.direct {
            direct.remove(self.number);
        }
    }
}

/// A call that this master's state machine handles.
#[derive(Debug)]
pub struct DirectCall {
    gateway: Gateway,
    session: Arc<SharedSession>,
    upstream: Arc<Upstream>,
    begun: Begun,
    /// The call, if it changes the subscription.
    change: Option<Box<Call>>,
    key: Option<HeaderValue>,
    position: Option<Position>,
}

impl Gateway {
    /// Opens a session for a stream of this master, and returns the response to its SUBSCRIBE.
    pub fn keep_open(&self, mut parts: Parts, subscribe: Subscribe, stream: DirectStream) -> Reply {
        remove_internal_headers(&mut parts.headers);
        event_stream::begin_direct(self, parts, subscribe, stream)
    }

    /// Finds the way for a call that a scheduler has sent to this master while it leads.
    pub async fn route(&self, parts: &Parts, call: &Call) -> CallRoute {
        let stream_id = headers::text(&parts.headers, &STREAM_ID);
        let Some(session) = stream_id.and_then(|id| self.sessions.find(id)) else {
            return CallRoute::NoSession;
        };
        let is_pipelined = InFlight::takes(call) && parts.extensions.get::<Pipeline>().is_some();
        if is_pipelined {
            // Earlier calls were forwarded if the leadership was in doubt for a moment.
            session.in_flight.wait_until_empty().await;
        }
        let Some((direct, upstream)) = session.direct_upstream() else {
            return CallRoute::Forward;
        };
        let position = is_pipelined.then(|| Position {
            session: Arc::clone(&session),
            number: direct.append(),
        });
        let needs_key =
            call.r#type() == call::Type::Accept && !parts.headers.contains_key(IDEMPOTENCY_KEY);
        CallRoute::Direct(DirectCall {
            gateway: self.clone(),
            begun: Begun::new(&session, call),
            change: Subscription::is_changed_by(call).then(|| Box::new(call.clone())),
            key: needs_key.then(headers::next_key),
            session,
            upstream,
            position,
        })
    }
}

impl DirectCall {
    /// Returns the idempotency key that was generated for an ACCEPT without one. It tells the next
    /// leader whether the call was committed.
    pub fn generated_key(&self) -> Option<&str> {
        self.key.as_ref()?.to_str().ok()
    }

    /// Records the state machine's response, which is `None` if it could not decide the call. Such
    /// a call is forwarded. Returns the response for the scheduler.
    pub async fn finish(self, parts: Parts, body: Bytes, reply: Option<Reply>) -> Reply {
        let Some(reply) = reply else {
            return Box::pin(self.forward(parts, body, true)).await;
        };
        let launches = &self.begun.launches;
        if reply.status().is_success() {
            if !scheduler_view::is_empty(launches)
                && !self.session.confirm(&self.upstream, launches)
            {
                return Box::pin(self.forward(parts, body, true)).await;
            }
            if let Some(change) = &self.change {
                self.session.subscription().note_call(change);
            }
        } else if self.session.is_direct() {
            self.begun.undo();
        } else {
            // A later leadership of this master does not know the stream.
            return Box::pin(self.forward(parts, body, false)).await;
        }
        reply
    }

    async fn forward(self, mut parts: Parts, body: Bytes, maybe_applied: bool) -> Reply {
        let (gateway, session) = (&self.gateway, &self.session);
        if gateway.is_stopping() {
            return unavailable(&ForwardError::NoLeader);
        }
        let limits = &gateway.settings.limits;
        let decoded = request_call::media_type(&parts.headers)
            .and_then(|media| request_call::decode::<Call>(media, &body, limits));
        let call = match decoded {
            Ok(call) => call,
            // The call has been decoded before, so the memory limit is the cause.
            Err(refused) => {
                self.begun.undo();
                return hold::mask_uncertain_rejection(*refused, maybe_applied);
            }
        };
        remove_internal_headers(&mut parts.headers);
        let key = self.key.map(|key| (IDEMPOTENCY_KEY, key));
        parts.headers.extend(key);
        let mut held = hold::prepare(gateway, session, parts, body, &call, self.begun);
        held.maybe_applied = maybe_applied;
        if let (Some(position), Some(direct)) = (self.position, &session.direct) {
            direct.decided_before(position.number).await;
            held.ticket = Some(session.in_flight.enter(&call).await);
        }
        held.run().await
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;
    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    fn direct() -> Direct {
        Direct {
            is_deposed: Arc::default(),
            reconnect_grace: Duration::from_secs(600),
            undecided: watch::Sender::default(),
        }
    }

    #[test]
    fn interrupted_call_waits_for_all_earlier_ones() {
        let direct = direct();
        let [first, second, third] = [(); 3].map(|()| direct.append());
        assert!(direct.decided_before(first).now_or_never().is_some());
        let mut turn = Box::pin(direct.decided_before(third));
        assert!((&mut turn).now_or_never().is_none());
        direct.remove(second);
        assert!((&mut turn).now_or_never().is_none());
        direct.remove(first);
        assert!(turn.now_or_never().is_some());
        assert!(direct.append() > third);
    }

    #[test]
    fn stream_ends_before_another_leader_can_remove_its_framework() {
        for (timeout, seconds) in [(-1.0, 20), (0.0, 20), (45.0, 30), (1e300, u64::MAX / 3 * 2)] {
            let info = json!({"user": "u", "name": "n", "failover_timeout": timeout});
            let call = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}});
            let wait = direct().longest_wait(&Call::from_json_value(&call).unwrap());
            assert_eq!(wait.as_secs(), seconds, "{timeout}");
        }
    }
}
