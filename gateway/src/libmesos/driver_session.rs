//! The session of one driver, from its first SUBSCRIBE until it exits. A driver does not
//! resubscribe, so the session does: after reconnecting to the driver, after a long time without a
//! leader, and after a restart.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caprock_http::{Body, reply};
use caprock_leader_api::sessions::driver_key;
use caprock_libprocess::scheduler::{self, FromScheduler};
use caprock_libprocess::{Link, is_gone};
use caprock_master_api::headers;
use caprock_model::scheduler_view::{self, MOVED};
use caprock_process::clock;
use caprock_process::pauses::{Stopwatch, timeout};
use caprock_proto::caprock::drivers::SchedulerRecord;
use caprock_proto::mesos::v1::scheduler::{Call, call, event};
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::offers::{self, HeldOffers};
use super::view::{self, StoredView};
use super::{Drivers, Inbox, Sender, upstream};
use crate::session_table::SharedSession;
use crate::standalone::stand_in::OwnAddress;

/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long to wait for the last calls of a driver that has exited. They arrive on a different
/// connection from the one that closed.
const FINAL_CALLS_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to try to reconnect to a registered driver. It then resumes, or is notified that its
/// framework was removed.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

struct Session {
    drivers: Arc<Drivers>,
    sender: Sender,
    record: SchedulerRecord,
    inbox: Inbox,
    view: Arc<Mutex<StoredView>>,
    /// `Some` while the driver waits for a response to SUBSCRIBE. The value is true if the driver
    /// is reregistering.
    unanswered: Option<bool>,
    /// Whether the next subscription evicts any other scheduler.
    takes_over: bool,
    /// The call in flight and its idempotency key. It is retried on later streams until it is
    /// answered.
    call: Option<(Box<Call>, HeaderValue)>,
}

/// The state that both directions of one subscription share.
struct Stream<'a> {
    link: &'a Link,
    offers: &'a Mutex<HeldOffers>,
    view: Arc<Mutex<StoredView>>,
    session: Arc<SharedSession>,
    subscribed: event::Subscribed,
    master_pid: String,
}

/// How a subscription ended.
enum End {
    /// The session resubscribes.
    Resubscribe,
    TornDown,
    Error(String),
    Unreachable(io::Error),
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Unreachable(error)
    }
}

pub(super) async fn run(
    drivers: Arc<Drivers>,
    sender: Sender,
    record: SchedulerRecord,
    inbox: Inbox,
) {
    let view = StoredView::load(drivers.records.path(&sender.0, view::EXTENSION));
    let mut session = Session {
        view: Arc::new(Mutex::new(view)),
        drivers,
        sender,
        record,
        inbox,
        unanswered: None,
        takes_over: false,
        call: None,
    };
    if session.record.subscribe.is_none() {
        let Some(FromScheduler::Subscribe { call, returns }) = session.inbox.recv().await else {
            return;
        };
        session.begin(*call, returns);
    }
    if let Err(error) = Box::pin(session.serve()).await {
        let from = &session.record.address;
        match session.unanswered {
            Some(_) => tracing::warn!(pid = session.record.pid, %error,
                "cannot connect back to a driver; check its LIBPROCESS_IP"),
            None => tracing::info!(from, %error, "driver disconnected"),
        }
    }
    session
        .drivers
        .records
        .remove(&session.sender.0, &[offers::EXTENSION, view::EXTENSION]);
}

impl Session {
    fn begin(&mut self, subscribe: Call, returns: bool) {
        self.record.subscribe = Some(subscribe);
        self.record.key = driver_key(&self.sender.0.fingerprint(), clock::now());
        if let Some(proof) = self.drivers.proofs.lock().get(&self.sender) {
            self.record.proof.clone_from(proof);
        }
        (self.unanswered, self.takes_over) = (Some(returns), !returns);
    }

    /// Runs subscriptions until the driver or its framework is gone.
    async fn serve(&mut self) -> io::Result<()> {
        let path = self.drivers.records.path(&self.sender.0, offers::EXTENSION);
        let offers = Mutex::new(HeldOffers::load(path));
        loop {
            let link = self.connect().await?;
            let Err(end) = Box::pin(self.subscription(&link, &offers)).await;
            match end {
                End::TornDown => return Ok(()),
                // The driver has just subscribed through this member, so it has not moved to
                // another one. The clock of the member that it used before must be ahead.
                End::Error(text) if text == MOVED && self.unanswered.is_some() => {
                    self.takes_over = true;
                }
                End::Error(text) if text == MOVED => return Ok(()),
                End::Error(text) => return link.send(scheduler::error(text)).await,
                End::Unreachable(error) if is_gone(&error) || self.unanswered.is_some() => {
                    return Err(error);
                }
                End::Unreachable(_) | End::Resubscribe => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn connect(&self) -> io::Result<Link> {
        // A driver that waits for a response retries by itself.
        let limit = self
            .unanswered
            .map_or(RECONNECT_TIMEOUT, |_| Duration::ZERO);
        let waited = Stopwatch::start();
        loop {
            match Link::open(&self.record.master_pid, &self.sender.0).await {
                Err(error) if !is_gone(&error) && waited.elapsed() < limit => {
                    sleep(RETRY_DELAY).await;
                }
                link => return link,
            }
        }
    }

    async fn subscription(
        &mut self,
        link: &Link,
        offers: &Mutex<HeldOffers>,
    ) -> Result<Infallible, End> {
        let (mut events, session, subscribed) = self.subscribe().await?;
        let master_pid = self.record.master_pid.clone();
        let stream = Stream {
            link,
            offers,
            view: Arc::clone(&self.view),
            session,
            subscribed,
            master_pid,
        };
        self.takes_over = false;
        self.store(&stream).await;
        if let Some(returns) = self.unanswered {
            link.send(scheduler::registered(&stream.subscribed, returns))
                .await?;
            self.unanswered = None;
        }
        stream.rescind_previous_offers().await?;
        let Err(end) = tokio::select! {
            ended = stream.pass_events(&mut events) => ended,
            ended = self.pass_calls(&stream, Duration::MAX) => ended,
            error = link.closed() => Err(error.into()),
        };
        if matches!(end, End::Unreachable(_))
            && let Err(last @ End::TornDown) = self.pass_calls(&stream, FINAL_CALLS_TIMEOUT).await
        {
            return Err(last);
        }
        if matches!(end, End::Unreachable(_))
            && let Err(error) = Link::open(&stream.master_pid, &self.sender.0).await
            && is_gone(&error)
        {
            stream.session.note_driver_exit();
        }
        Err(end)
    }

    async fn subscribe(&self) -> Result<(Body, Arc<SharedSession>, event::Subscribed), End> {
        let gateway = &self.drivers.gateway;
        let view = self.view.lock().view.as_proto().clone();
        let answer = upstream::subscribe(gateway, &self.record, view, !self.takes_over).await;
        let own = self.record.master_pid.trim_start_matches("master@");
        let answer = match own.parse::<SocketAddr>() {
            Ok(own) if self.drivers.stands_in => OwnAddress::from(own).in_subscribed(answer),
            _ => answer,
        };
        match answer.status() {
            StatusCode::OK => {}
            StatusCode::UNAUTHORIZED => {
                return Err(End::Error(format!(
                    "Framework at {} is not authenticated",
                    self.record.pid
                )));
            }
            status if upstream::is_transient(status) => return Err(End::Resubscribe),
            _ => return Err(End::Error(reply::into_text(answer).await)),
        }
        let session = upstream::session_of(gateway, &answer);
        let mut events = answer.into_body();
        let first = upstream::next_event(&mut events)
            .await
            .ok_or(End::Resubscribe)?;
        match (first.error, first.subscribed, session) {
            (Some(error), ..) => Err(End::Error(error.message)),
            (None, Some(subscribed), Some(session)) => Ok((events, session, subscribed)),
            _ => Err(End::Resubscribe),
        }
    }

    /// Stores the subscription as changed by later calls.
    async fn store(&mut self, stream: &Stream<'_>) {
        self.record.subscribe = Some(stream.session.subscription().resubscribe());
        self.drivers
            .records
            .store(&self.sender.0, &self.record)
            .await;
    }

    /// Forwards calls in order, until the driver has sent nothing for `silence`.
    async fn pass_calls(
        &mut self,
        stream: &Stream<'_>,
        mut silence: Duration,
    ) -> Result<Infallible, End> {
        loop {
            self.make_call(stream).await?;
            let message = timeout(silence, self.inbox.recv()).await;
            match message.ok().flatten().ok_or(End::Resubscribe)? {
                FromScheduler::Call(call) => {
                    self.view
                        .lock()
                        .begin(scheduler_view::launches(&call, None));
                    self.call = Some((call, headers::new_key()));
                }
                // The driver accepts no more offers, but its failover timeout starts only when it
                // exits.
                FromScheduler::Deactivate => {
                    stream.session.subscription().suppress(&[]);
                    self.store(stream).await;
                    // A new stream releases the driver's offers, unless `stop()` follows.
                    silence = FINAL_CALLS_TIMEOUT;
                }
                // The driver has ignored offers since it lost its master. A new stream produces new
                // ones.
                FromScheduler::Subscribe {
                    call,
                    returns: true,
                } => {
                    self.begin(*call, true);
                    return Err(End::Resubscribe);
                }
                FromScheduler::Subscribe { .. } => {
                    stream
                        .link
                        .send(scheduler::registered(&stream.subscribed, false))
                        .await?;
                }
                _ => {}
            }
        }
    }

    async fn make_call(&mut self, stream: &Stream<'_>) -> Result<(), End> {
        while let Some((call, key)) = &self.call {
            let accepted = call.accept.iter().flat_map(|it| &it.offer_ids);
            stream
                .offers
                .lock()
                .remove(accepted.chain(call.decline.iter().flat_map(|it| &it.offer_ids)));
            let answer = upstream::call(
                &self.drivers.gateway,
                &stream.session,
                &self.record,
                call,
                key,
            )
            .await;
            let (kind, status) = (call.r#type(), answer.status());
            if !status.is_success() && stream.session.has_ended() {
                // The events may contain the reason. Otherwise the call is retried on the next
                // stream.
                sleep(RETRY_DELAY).await;
                return Err(End::Resubscribe);
            }
            if upstream::is_transient(status) {
                sleep(RETRY_DELAY).await;
                continue;
            }
            // A driver does not see the HTTP response, so it expects status updates even if the
            // call was rejected.
            let launches = scheduler_view::launches(call, None);
            self.view.lock().view.confirm(&launches);
            self.call = None;
            match (kind, status.is_success()) {
                (call::Type::Teardown, true) => return Err(End::TornDown),
                (call::Type::Suppress | call::Type::Revive | call::Type::UpdateFramework, true) => {
                    let now = Some(stream.session.subscription().resubscribe());
                    if now != self.record.subscribe {
                        self.store(stream).await;
                    }
                }
                (_, true) => {}
                (call::Type::UpdateFramework, false) => {
                    return Err(End::Error(reply::into_text(answer).await));
                }
                (_, false) => {
                    let text = reply::into_text(answer).await;
                    let framework = &stream.subscribed.framework_id.value;
                    tracing::warn!(
                        framework,
                        ?kind,
                        text,
                        "the leader rejected a driver's call"
                    );
                }
            }
        }
        Ok(())
    }
}

impl Stream<'_> {
    async fn rescind_previous_offers(&self) -> io::Result<()> {
        let previous = self.offers.lock().all();
        for offer_id in previous.clone() {
            self.link
                .send(scheduler::rescind(&event::Rescind { offer_id }))
                .await?;
        }
        self.offers.lock().remove(previous.iter());
        Ok(())
    }

    async fn pass_events(&self, events: &mut Body) -> Result<Infallible, End> {
        while let Some(event) = upstream::next_event(events).await {
            if let Some(error) = event.error {
                return Err(End::Error(error.message));
            }
            let offers = event.offers.iter().flat_map(|it| &it.offers);
            self.offers.lock().add(offers.map(|offer| &offer.id));
            let rescinded = event.rescind.clone().map(|it| it.offer_id);
            let framework_id = self.subscribed.framework_id.clone();
            let message = scheduler::write((*event).clone(), framework_id, &self.master_pid);
            if let Some(message) = message {
                self.link.send(message).await?;
            }
            self.view.lock().note_delivered(*event);
            self.offers.lock().remove(rescinded.iter());
        }
        Err(End::Resubscribe)
    }
}
