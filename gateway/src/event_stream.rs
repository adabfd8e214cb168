//! A scheduler's stream through a gateway. Each record is read whole from the leader and sent as
//! one chunk. When the connection to the leader is lost the stream stays open: the session
//! resubscribes with the scheduler's view, and the leader sends the events that were missed. A
//! session that begins at the leader itself receives its first events in memory.
//!
//! A session that is far ahead of its scheduler takes no more events, so they wait at the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_http::completion::Completion;
use caprock_http::outbox::{Outbox, Undelivered};
use caprock_http::{Reply, backlog};
use caprock_master_api::headers::{
    self, DRIVER_PROOF, FRAMEWORK_REMOVED, SCHEDULER_LEFT, STREAM_ID, SUBSCRIBE_ERROR, TERM,
};
use caprock_process::clock;
use caprock_process::pauses::Stopwatch;
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::mesos::v1::scheduler::{Event, event};
use caprock_proto::{MediaType, recordio};
use futures::{FutureExt, StreamExt};
use http::StatusCode;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http_body_util::BodyExt;
use tokio::time::{Instant, MissedTickBehavior};

use super::direct::{Direct, DirectStream};
use super::forward::{Attempt, RETRY, Responded};
use super::outage::Silence;
use super::response::{RECORD_BYTES_MAX, pass_on};
use super::session_table::{SharedSession, Upstream};
use super::subscription::{EventKind, Subscription};
use super::tracked::{self, Opened, Subscribe};
use super::{Gateway, delayed_offers};
use crate::faults::{self, Fault};

/// The interval of the gateway's own heartbeats while there is no leader, which is the same as in
/// Mesos.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// A view with fewer tasks is sent whole, which takes less time than a rejected summary would.
const SUMMARIZED_FROM: usize = 500;
/// How long the leader has to take note of a scheduler that has left.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(2);

struct Session {
    gateway: Gateway,
    /// The scheduler's request, without its body.
    parts: Parts,
    /// Whether baseline events are forwarded, because the client tracks its own view and needs
    /// them.
    passes_baselines: bool,
    event_media: MediaType,
    /// The stream ID that the scheduler knows.
    stream_id: String,
    shared: Arc<SharedSession>,
    /// When the scheduler was sent the last HEARTBEAT.
    heartbeat_at: Instant,
    silence: Silence,
    completion: Completion,
}

/// How the connection to one leader ended.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// The leader closed the stream cleanly, without an ERROR.
    Closed,
    /// The leader was lost.
    Lost,
    /// The scheduler's stream has ended.
    Finished,
    /// This process stops or has found no leader, so the scheduler must subscribe again.
    Abandoned,
}

/// Starts a session with the leader's response to SUBSCRIBE. A response that is not an event stream
/// is passed to the client.
pub fn begin(gateway: &Gateway, parts: Parts, subscribe: Subscribe, opened: Opened) -> Reply {
    let is_ok = opened.answer.response.status() == StatusCode::OK;
    let Some((event_media, upstream)) = stream_of(&opened.answer).filter(|_| is_ok) else {
        return pass_on(opened.answer.response);
    };
    let (mut session, reply) =
        Session::open(gateway, parts, subscribe, upstream, event_media, None);
    tokio::spawn(async move {
        let end = session.follow(opened, None).await;
        session.resume_after(end).await;
    });
    reply
}

/// Starts a session with a stream that this master has opened as the leader.
pub fn begin_direct(
    gateway: &Gateway,
    parts: Parts,
    subscribe: Subscribe,
    stream: DirectStream,
) -> Reply {
    let upstream = Upstream {
        // The address is missing or wrong only if the leadership has ended, and the stream with it.
        address: gateway.leader.now().unwrap_or_default(),
        stream_id: stream.stream_id.clone(),
        term: stream.term,
    };
    let (media, direct) = (stream.media, Some(Direct::new(&stream)));
    let (mut session, reply) = Session::open(gateway, parts, subscribe, upstream, media, direct);
    tokio::spawn(async move {
        let end = session.relay_direct(stream).await;
        Box::pin(session.resume_after(end)).await;
    });
    reply
}

fn stream_of(answer: &Responded) -> Option<(MediaType, Upstream)> {
    let found = answer.response.headers();
    let media = MediaType::from_content_type(caprock_http::accept::content_type(found)?)?;
    let upstream = Upstream {
        address: answer.leader.clone(),
        stream_id: headers::text(found, &STREAM_ID)?.to_owned(),
        term: headers::term(found).unwrap_or_default(),
    };
    Some((media, upstream))
}

impl Session {
    /// Registers a session, and returns it with the response that carries its events.
    fn open(
        gateway: &Gateway,
        parts: Parts,
        subscribe: Subscribe,
        upstream: Upstream,
        event_media: MediaType,
        direct: Option<Direct>,
    ) -> (Self, Reply) {
        let stream_id = upstream.stream_id.clone();
        let (to_scheduler, mut reply) = Outbox::open(
            gateway.settings.limits.account_of(&parts.extensions),
            event_media.as_str(),
            gateway.settings.event_buffer,
        );
        let passes_baselines = subscribe.view.is_some();
        let mut subscription = Subscription::new(subscribe.call);
        subscription.view = subscribe.view.unwrap_or_default().into();
        let mut shared = SharedSession::new(subscription, upstream, to_scheduler, event_media);
        shared.direct = direct;
        let shared = Arc::new(shared);
        let known = Arc::clone(&shared);
        gateway.sessions.insert(stream_id.clone(), known);
        if let Ok(value) = HeaderValue::from_str(&stream_id) {
            reply.headers_mut().insert(STREAM_ID, value);
        }
        let completion = tracked::completion_of(&parts, &mut reply);
        let session = Self {
            gateway: gateway.clone(),
            parts,
            passes_baselines,
            event_media,
            stream_id,
            shared,
            heartbeat_at: Instant::now(),
            silence: Silence::new(clock::now()),
            completion,
        };
        (session, reply)
    }

    /// Follows one subscription to its end. `resumed` is how the previous one ended.
    async fn follow(&mut self, mut opened: Opened, resumed: Option<End>) -> End {
        if !opened.is_tracked {
            tracked::reconcile(&self.gateway, &self.shared, self.parts.clone());
        }
        let end = self.relay(&mut opened.answer, resumed).await;
        // The leader's stream stays open until the report has arrived.
        if end == End::Finished && self.has_scheduler_left() {
            Box::pin(self.report_departure(&opened.answer)).await;
        }
        end
    }

    /// Returns whether the scheduler has ended its stream by itself.
    fn has_scheduler_left(&self) -> bool {
        if self.parts.headers.contains_key(DRIVER_PROOF) {
            return self.shared.has_driver_exited();
        }
        self.shared.scheduler_left().now_or_never().is_some()
            && !self.gateway.is_stopping()
            && !self.silence.explains_disconnect(clock::now())
    }

    /// Reports to the leader that the scheduler has left. Without the report, the leader assumes
    /// that this process has failed, and keeps the framework for the reconnect grace.
    async fn report_departure(&self, answer: &Responded) {
        let mut parts = self.parts.clone();
        let stream_id = answer.response.headers().get(STREAM_ID).cloned();
        parts.headers.extend(stream_id.map(|id| (STREAM_ID, id)));
        let marker = HeaderValue::from_static("1");
        parts.headers.insert(SCHEDULER_LEFT, marker);
        let forwarder = &self.gateway.forwarder;
        let report = forwarder.attempt(&answer.leader, &parts, Bytes::new(), None);
        let outcome = tokio::time::timeout(DEPARTURE_TIMEOUT, report).await;
        if !matches!(outcome, Ok(Attempt::Responded(_))) {
            tracing::debug!(stream = %self.stream_id, "cannot report that a scheduler has left");
        }
    }

    /// Resumes the stream at one leader after another, until the scheduler's stream ends.
    async fn resume_after(mut self, mut end: End) {
        loop {
            let torn_down = end == End::Closed && self.shared.is_tearing_down();
            if end == End::Finished || torn_down {
                self.completion.confirm();
                break;
            }
            let is_abandoned = end == End::Abandoned || self.gateway.is_stopping();
            if is_abandoned || faults::is(Fault::StreamsEndWithLeaders) {
                break;
            }
            self.shared.mark_resubscribing();
            tracing::info!(stream = %self.stream_id, ?end, "the leader's stream ended");
            // Rescind before the next leader makes new offers. ACCEPT calls that the scheduler
            // sends before it reads this are held.
            if !self.rescind_offers().await {
                break;
            }
            end = match self.resubscribe().await {
                Ok(next) => self.follow(next, Some(end)).await,
                Err(last) => last,
            };
        }
        self.shared.end();
        self.gateway.sessions.remove(&self.stream_id);
    }

    /// Returns false if the scheduler has left or stopped reading.
    async fn rescind_offers(&self) -> bool {
        let rescinds = self.shared.subscription().rescind_all(Instant::now());
        // The resubscription waits for this, so a slow scheduler gets no longer than a call would.
        let deadline = Instant::now() + self.gateway.settings.hold;
        for event in &rescinds {
            if !self.is_delivered(self.shared.send_event(event)) {
                return false;
            }
            // In a large cluster, a scheduler can have more offers than its queue holds events.
            self.shared.wait_for_space(deadline).await;
        }
        true
    }

    /// Forwards events until the leader or the scheduler ends the stream. `resumed` is how the
    /// previous subscription ended.
    async fn relay(&mut self, answer: &mut Responded, resumed: Option<End>) -> End {
        let code = headers::text(answer.response.headers(), &SUBSCRIBE_ERROR);
        let code = code.map(str::to_owned);
        let body = answer.response.body_mut();
        let mut decoder = recordio::Decoder::new(RECORD_BYTES_MAX);
        let mut first = resumed.is_some();
        loop {
            let frame = tokio::select! {
                () = self.shared.scheduler_left() => return End::Finished,
                () = self.gateway.closed() => return End::Abandoned,
                () = self.gateway.leader.other_than(&answer.leader) => return End::Lost,
                due = self.shared.due_offers() => {
                    let (gateway, parts) = (&self.gateway, &self.parts);
                    let sent = delayed_offers::release(gateway, &self.shared, parts, due);
                    if !self.is_delivered(sent) {
                        return End::Finished;
                    }
                    continue;
                }
                frame = body.frame() => frame,
            };
            match frame {
                Some(Ok(frame)) => decoder.feed(frame.data_ref().map_or(&[][..], |data| data)),
                Some(Err(_)) => return End::Lost,
                None => return End::Closed,
            }
            loop {
                let record = match decoder.next() {
                    Ok(Some(record)) => record,
                    Ok(None) => break,
                    Err(error) => {
                        tracing::warn!(%error, "invalid RecordIO from the leader");
                        return End::Lost;
                    }
                };
                let leader_lost = self.gateway.leader.other_than(&answer.leader);
                if let Some(end) = self.wait_for_scheduler(leader_lost).await {
                    return end;
                }
                let admitted = delayed_offers::admit(&self.shared, self.event_media, record);
                let Some((kind, record)) = admitted else {
                    continue;
                };
                let continues = if first {
                    self.forward_first_event(kind, &record, &resumed, code.as_deref())
                } else {
                    self.forward_event(kind, &record)
                };
                if !continues {
                    return End::Finished;
                }
                first = false;
            }
        }
    }

    /// Forwards the events of this master until its leadership or the stream ends. The leader's own
    /// reasons to close a stream, such as a slow reader, are final.
    async fn relay_direct(&mut self, mut stream: DirectStream) -> End {
        let shared = Arc::clone(&self.shared);
        let relay = async {
            while let Some(event) = stream.events.next().await {
                let deposed = async {
                    while shared.is_direct() {
                        tokio::time::sleep(RETRY).await;
                    }
                };
                match self.wait_for_scheduler(deposed).await {
                    None => {}
                    Some(End::Lost) => break,
                    Some(end) => return end,
                }
                let mut record = Vec::new();
                caprock_proto::encode(self.event_media, &*event, &mut record);
                let kind = self.shared.subscription().note_event(event);
                if !self.forward_event(kind, &record) {
                    return End::Finished;
                }
            }
            if self.gateway.is_stopping() {
                End::Abandoned
            } else if self.shared.is_direct() {
                End::Finished
            } else {
                End::Lost
            }
        };
        tokio::select! {
            biased;
            () = shared.scheduler_left() => End::Finished,
            end = relay => end,
        }
    }

    /// Waits while the session is far ahead of the scheduler. The wait must not delay a
    /// resubscription, so it ends with the leader. The next one replaces the remaining events.
    async fn wait_for_scheduler(&self, leader_lost: impl Future<Output = ()>) -> Option<End> {
        // The other half of the queue is for the events of a failover.
        let ahead = backlog::capacity(self.gateway.settings.event_buffer) / 2;
        tokio::select! {
            biased;
            waited = self.shared.wait_for_reader(ahead) => {
                (!self.is_delivered(waited)).then_some(End::Finished)
            }
            () = leader_lost => Some(End::Lost),
        }
    }

    /// Forwards one event, and returns false if it is the last.
    fn forward_event(&mut self, kind: EventKind, record: &[u8]) -> bool {
        match kind {
            EventKind::Resumed => return true,
            EventKind::Baseline if !self.passes_baselines => return true,
            EventKind::Heartbeat => {
                self.heartbeat_at = Instant::now();
                self.silence.note_heartbeat(clock::now());
            }
            _ => {}
        }
        self.send(record) && kind != EventKind::Error
    }

    /// Handles the first event of a resumed subscription.
    fn forward_first_event(
        &mut self,
        kind: EventKind,
        record: &Bytes,
        resumed: &Option<End>,
        code: Option<&str>,
    ) -> bool {
        let is_removed = code == Some(FRAMEWORK_REMOVED);
        match kind {
            EventKind::Resumed => true,
            // The removal is expected: the stream was closed cleanly, or the scheduler sent
            // TEARDOWN.
            EventKind::Error
                if is_removed
                    && (*resumed == Some(End::Closed) || self.shared.is_tearing_down()) =>
            {
                false
            }
            EventKind::Error => {
                self.send(record);
                false
            }
            EventKind::Baseline if !self.passes_baselines => true,
            _ => self.send(record),
        }
    }

    fn send(&self, record: &[u8]) -> bool {
        self.is_delivered(self.shared.send(record))
    }

    fn is_delivered(&self, sent: Result<(), Undelivered>) -> bool {
        if sent == Err(Undelivered::TooSlow) {
            tracing::warn!(
                stream = %self.stream_id,
                buffered_events = self.gateway.settings.event_buffer,
                "scheduler is not reading its events; closing its stream"
            );
        }
        sent.is_ok()
    }

    /// Subscribes at the current leader. Otherwise it returns how the scheduler's stream ends.
    async fn resubscribe(&mut self) -> Result<Opened, End> {
        let call = self.shared.subscription().resubscribe();
        let settings = &self.gateway.settings;
        let direct = self.shared.direct.as_ref();
        let longest = direct.map_or(Duration::MAX, |it| {
            it.longest_wait(&call).max(settings.hold)
        });
        let (limit, waited) = (settings.stream_wait.min(longest), Stopwatch::start());
        let is_subscribed = self.shared.subscription().is_subscribed();
        let mut subscribe = Subscribe {
            call,
            view: Some(self.view(SUMMARIZED_FROM)),
            resumes: true,
        };
        let mut heartbeat = tokio::time::interval_at(self.heartbeat_at + HEARTBEAT, HEARTBEAT);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let mark = self.gateway.leader.mark();
            let deadline = Instant::now() + limit.saturating_sub(waited.elapsed());
            let mut attempt = Box::pin(self.try_subscribe(deadline, &subscribe));
            let answered = loop {
                tokio::select! {
                    answered = &mut attempt => break answered,
                    () = self.shared.scheduler_left() => return Err(End::Finished),
                    () = self.gateway.closed() => return Err(End::Abandoned),
                    _ = heartbeat.tick(), if is_subscribed => {
                        let event = Event {
                            r#type: Some(event::Type::Heartbeat as i32),
                            ..Event::default()
                        };
                        if !self.is_delivered(self.shared.send_event(&event)) {
                            return Err(End::Finished);
                        }
                    }
                }
            };
            drop(attempt);
            match answered {
                Ok(answered) => return Ok(answered),
                Err(Refused::Final) => return Err(End::Finished),
                Err(Refused::Summary) => subscribe.view = Some(self.view(usize::MAX)),
                Err(Refused::TryAgain) if waited.elapsed() < limit => {
                    mark.changed_or(Duration::from_millis(50)).await;
                }
                Err(Refused::TryAgain) => {
                    tracing::warn!(stream = %self.stream_id, "timed out waiting for a leader");
                    return Err(End::Abandoned);
                }
            }
        }
    }

    /// Returns the scheduler's view, as a summary if it has at least this many tasks.
    fn view(&self, summarized_from: usize) -> SchedulerView {
        let view = &self.shared.subscription().view;
        let is_large = view.as_proto().tasks.len() >= summarized_from;
        is_large
            .then(|| view.summary())
            .flatten()
            .unwrap_or_else(|| view.as_proto().clone())
    }

    async fn try_subscribe(
        &self,
        deadline: Instant,
        subscribe: &Subscribe,
    ) -> Result<Opened, Refused> {
        let mut parts = self.parts.clone();
        parts.headers.remove(STREAM_ID);
        parts.headers.remove(TERM);
        parts.headers.insert(
            header::ACCEPT,
            HeaderValue::from_static(self.event_media.as_str()),
        );
        let opened = tracked::open(&self.gateway, parts, subscribe, deadline).await;
        let opened = opened.map_err(|_| Refused::TryAgain)?;
        match (opened.answer.response.status(), stream_of(&opened.answer)) {
            (StatusCode::OK, Some((media, upstream))) if media == self.event_media => {
                self.shared.open(upstream);
                Ok(opened)
            }
            (StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS, _) => {
                Err(Refused::TryAgain)
            }
            (status, _) if subscribe.is_summarized() => {
                tracing::info!(stream = %self.stream_id, %status, "sending the whole view");
                Err(Refused::Summary)
            }
            (status, _) => {
                tracing::warn!(stream = %self.stream_id, %status, "resubscription rejected");
                Err(Refused::Final)
            }
        }
    }
}

/// Why resubscribing failed.
enum Refused {
    TryAgain,
    /// The summary does not match, or the leader is too old for summaries.
    Summary,
    Final,
}
