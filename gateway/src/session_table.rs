//! The sessions of a gateway, indexed by the stream ID that their schedulers know.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use caprock_http::outbox::{Outbox, Undelivered};
use caprock_model::offer_delay::Due;
use caprock_proto::MediaType;
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::mesos::v1::scheduler::Event;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::direct::Direct;
use super::in_flight::InFlight;
use super::subscription::{Claim, Subscription};

/// The leader that has a session's stream.
#[derive(Debug, PartialEq, Eq)]
pub struct Upstream {
    pub address: String,
    /// The stream id that this leader knows.
    pub stream_id: String,
    /// The leader's term.
    pub term: u64,
}

#[derive(Debug, Clone)]
enum State {
    Open(Arc<Upstream>),
    /// The leader was lost, and the session is resubscribing.
    Resubscribing,
    Ended,
}

/// Why there is no leader for a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoUpstream {
    /// No leader accepted the stream before the deadline.
    TimedOut,
    /// The stream has ended.
    Ended,
}

/// The state that the calls and the stream of one session share.
#[derive(Debug)]
pub struct SharedSession {
    subscription: Mutex<Subscription>,
    state: watch::Sender<State>,
    /// Wakes the stream when a call may have ended the delay of offers.
    offers_changed: Notify,
    to_scheduler: Outbox,
    media: MediaType,
    /// Whether a TEARDOWN was sent, so that the end of the stream is expected.
    tearing_down: AtomicBool,
    /// Whether the libmesos driver of this session has exited.
    driver_exited: AtomicBool,
    pub in_flight: InFlight,
    /// Set if the session began at this master while it was the leader.
    pub(crate) direct: Option<Direct>,
}

impl SharedSession {
    /// Creates a session that is subscribed at `upstream` and sends events in this media type.
    pub fn new(
        subscription: Subscription,
        upstream: Upstream,
        to_scheduler: Outbox,
        media: MediaType,
    ) -> Self {
        let shared = Self {
            subscription: Mutex::new(subscription),
            state: watch::Sender::new(State::Resubscribing),
            offers_changed: Notify::new(),
            to_scheduler,
            media,
            tearing_down: AtomicBool::new(false),
            driver_exited: AtomicBool::new(false),
            in_flight: InFlight::default(),
            direct: None,
        };
        shared.open(upstream);
        shared
    }

    /// Locks the subscription. The caller must release it soon, since calls and events wait for it.
    pub fn subscription(&self) -> MutexGuard<'_, Subscription> {
        self.subscription.lock()
    }

    /// Changes the subscription in a way that may end the delay of offers.
    pub fn update_offers<T>(&self, update: impl FnOnce(&mut Subscription) -> T) -> T {
        let mut subscription = self.subscription();
        let result = update(&mut subscription);
        if subscription.may_have_due_offers() {
            self.offers_changed.notify_one();
        }
        result
    }

    /// Waits for offers whose delay has ended. No offer is lost if the wait is cancelled.
    pub async fn due_offers(&self) -> Due {
        loop {
            let (due, deadline) = self.subscription().take_due_offers(Instant::now());
            if !due.is_empty() {
                return due;
            }
            let changed = self.offers_changed.notified();
            match deadline {
                Some(deadline) => drop(tokio::time::timeout_at(deadline, changed).await),
                None => changed.await,
            }
        }
    }

    /// Returns the leader that has the stream. While the session is resubscribing, it waits until
    /// the deadline.
    pub async fn upstream(&self, deadline: Instant) -> Result<Arc<Upstream>, NoUpstream> {
        let mut state = self.state.subscribe();
        let settled = state.wait_for(|state| !matches!(state, State::Resubscribing));
        match tokio::time::timeout_at(deadline, settled).await {
            Ok(Ok(state)) => match &*state {
                State::Open(upstream) => Ok(Arc::clone(upstream)),
                State::Resubscribing | State::Ended => Err(NoUpstream::Ended),
            },
            Ok(Err(_)) => Err(NoUpstream::Ended),
            Err(_) => Err(NoUpstream::TimedOut),
        }
    }

    /// Returns whether the leadership of this master in which the session began still lasts.
    pub fn is_direct(&self) -> bool {
        self.direct.as_ref().is_some_and(|it| !it.is_deposed())
    }

    /// Returns the stream that this master opened, as long as its leadership lasts.
    pub(crate) fn direct_upstream(&self) -> Option<(&Direct, Arc<Upstream>)> {
        // The state is read first, because it names another stream only after the deposition.
        let State::Open(upstream) = self.state.borrow().clone() else {
            return None;
        };
        let direct = self.direct.as_ref().filter(|it| !it.is_deposed())?;
        Some((direct, upstream))
    }

    /// Waits until this leader no longer has the stream.
    pub async fn other_than(&self, upstream: &Arc<Upstream>) {
        let mut state = self.state.subscribe();
        let is_other = |state: &State| match state {
            State::Open(now) => !Arc::ptr_eq(now, upstream),
            State::Resubscribing | State::Ended => true,
        };
        // The sender lives as long as this session.
        let _: Result<_, watch::error::RecvError> = state.wait_for(is_other).await;
    }

    /// Records that a leader has accepted launches. Returns false if that leader's stream has since
    /// been lost. Rejections of the launches may have been lost with the stream, and the next
    /// leader reports them only if it receives the call again.
    pub fn confirm(&self, upstream: &Arc<Upstream>, launches: &SchedulerView) -> bool {
        // The lock orders this check with the copy of the view that is sent to the next leader.
        let mut subscription = self.subscription();
        let is_current = match &*self.state.borrow() {
            State::Open(current) => Arc::ptr_eq(current, upstream),
            State::Resubscribing => false,
            State::Ended => true,
        };
        if is_current {
            subscription.view.confirm(launches);
        }
        is_current
    }

    /// Notes that a leader has taken the stream.
    pub fn open(&self, upstream: Upstream) {
        self.subscription().begin_stream(&upstream.stream_id);
        self.state.send_replace(State::Open(Arc::new(upstream)));
    }

    /// Notes that the leader is lost.
    pub fn mark_resubscribing(&self) {
        self.state.send_replace(State::Resubscribing);
    }

    /// Records that the stream has ended.
    pub fn end(&self) {
        self.state.send_replace(State::Ended);
    }

    /// Returns whether the stream has ended.
    pub fn has_ended(&self) -> bool {
        matches!(*self.state.borrow(), State::Ended)
    }

    /// Records that a TEARDOWN is being sent.
    pub fn tear_down(&self) {
        self.tearing_down.store(true, Ordering::Relaxed);
    }

    /// Returns whether a TEARDOWN was sent.
    pub fn is_tearing_down(&self) -> bool {
        self.tearing_down.load(Ordering::Relaxed)
    }

    /// Puts the offers of a call that was not carried out back into the subscription. Offers from a
    /// lost leader are rescinded, because the next leader does not know them.
    pub fn release_claim(&self, claim: Claim) {
        let rescinds = self.update_offers(|it| it.release_claim(claim, Instant::now()));
        for event in rescinds {
            // If the buffer is full, the stream is closed when the leader's next event arrives.
            if self.send_event(&event).is_err() {
                return;
            }
        }
    }

    /// Sends an event that the gateway generated.
    pub fn send_event(&self, event: &Event) -> Result<(), Undelivered> {
        let mut record = Vec::new();
        caprock_proto::encode(self.media, event, &mut record);
        self.send(&record)
    }

    /// Sends an encoded event unchanged.
    pub fn send(&self, record: &[u8]) -> Result<(), Undelivered> {
        self.to_scheduler.send(record)
    }

    /// Waits until fewer than this many events, and few bytes, are queued for the scheduler.
    pub async fn wait_for_reader(&self, events: usize) -> Result<(), Undelivered> {
        self.to_scheduler.wait_for_reader(events).await
    }

    /// Waits while the scheduler's queue is nearly full, at most until the deadline.
    pub async fn wait_for_space(&self, deadline: Instant) {
        self.to_scheduler.wait_for_space(deadline).await;
    }

    /// Records that the session's libmesos driver has exited. The stream of a driver also ends
    /// whenever it is renewed, so its end alone says nothing.
    pub fn note_driver_exit(&self) {
        self.driver_exited.store(true, Ordering::Release);
    }

    pub fn has_driver_exited(&self) -> bool {
        self.driver_exited.load(Ordering::Acquire)
    }

    /// Waits until the scheduler disconnects.
    pub async fn scheduler_left(&self) {
        self.to_scheduler.closed().await;
    }
}

/// All sessions.
#[derive(Debug, Clone, Default)]
pub struct GatewaySessions {
    by_stream_id: Arc<Mutex<BTreeMap<String, Arc<SharedSession>>>>,
}

impl GatewaySessions {
    /// Adds a session.
    pub fn insert(&self, stream_id: String, session: Arc<SharedSession>) {
        self.by_stream_id.lock().insert(stream_id, session);
    }

    /// Returns the session with this stream id.
    pub fn find(&self, stream_id: &str) -> Option<Arc<SharedSession>> {
        self.by_stream_id.lock().get(stream_id).cloned()
    }

    /// Returns whether there is a session with this stream id whose calls are forwarded.
    pub fn is_forwarded(&self, stream_id: &str) -> bool {
        self.by_stream_id
            .lock()
            .get(stream_id)
            .is_some_and(|it| !it.is_direct())
    }

    /// Forgets a session.
    pub fn remove(&self, stream_id: &str) {
        self.by_stream_id.lock().remove(stream_id);
    }

    /// Returns the number of sessions whose calls are forwarded.
    pub fn count_forwarded(&self) -> usize {
        self.by_stream_id
            .lock()
            .values()
            .filter(|it| !it.is_direct())
            .count()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn upstream(term: u64) -> Upstream {
        Upstream {
            address: "m:1".to_owned(),
            stream_id: format!("stream-{term}"),
            term,
        }
    }

    fn session(buffer: usize) -> (SharedSession, caprock_http::Reply) {
        let account = caprock_http::limits::Limits::default().account([127, 0, 0, 1].into());
        let (sender, receiver) = Outbox::open(account, "application/json", buffer);
        let subscription = Subscription::new(caprock_proto::mesos::v1::scheduler::Call::default());
        let session = SharedSession::new(subscription, upstream(1), sender, MediaType::Json);
        (session, receiver)
    }

    #[test]
    fn slow_scheduler_is_distinguished_from_a_disconnected_one() {
        let (session, receiver) = session(2);
        for _ in 0..caprock_http::backlog::capacity(2) {
            assert_eq!(session.send(b"{}"), Ok(()));
        }
        assert_eq!(session.send(b"{}"), Err(Undelivered::TooSlow));
        drop(receiver);
        assert_eq!(session.send(b"{}"), Err(Undelivered::Gone));
    }

    #[tokio::test]
    async fn calls_wait_for_the_next_leader_or_the_end() {
        let (session, _receiver) = session(1);
        let soon = || Instant::now() + Duration::from_millis(50);
        let first = session.upstream(soon()).await.unwrap();
        assert_eq!(*first, upstream(1));
        session.mark_resubscribing();
        session.other_than(&first).await;
        assert_eq!(session.upstream(soon()).await, Err(NoUpstream::TimedOut));
        let deadline = Instant::now() + Duration::from_secs(60);
        let (next, ()) = tokio::join!(session.upstream(deadline), async {
            session.open(upstream(2));
        });
        assert_eq!(*next.unwrap(), upstream(2));
        session.end();
        assert_eq!(session.upstream(soon()).await, Err(NoUpstream::Ended));
    }
}
