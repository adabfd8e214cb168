//! The scheduler's side of the v1 API: one event stream, and calls on separate requests.

mod offers;
mod subscribe;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use caprock_proto::Protobuf;
use caprock_proto::caprock::gateway::{SchedulerView, TrackedSubscribe};
use caprock_proto::media::TRACKED_SUBSCRIBE;
use caprock_proto::mesos::v1::scheduler::{Call, Event, OfferConstraints, call};
use caprock_proto::mesos::v1::{
    AgentId, Credential, FrameworkId, FrameworkInfo, OfferId, TaskStatus,
};
use futures::FutureExt;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::failover::handover::{Handover, Position, STREAM_ID};
use crate::http::{
    ANSWER_TIMEOUT, Http, IDEMPOTENCY_KEY, PROTOBUF, expect_status, in_time, new_key,
};
use crate::retry_after::{self, RetryAfter};
use crate::stream::MASTER_SILENCE_MAX;
use crate::{ClientError, EventStream, Failover, Masters};
use offers::OpenOffers;
use subscribe::{Counters, Subscriber};

const PATH: &str = "/api/v1/scheduler";

/// A framework's scheduler. When the stream ends, subscribe again with the framework ID from the
/// first SUBSCRIBED event to continue as the same framework.
///
/// If its master falls silent, the stream moves to another one, and so do the calls in flight. It
/// then rescinds the unused offers, and continues with another SUBSCRIBED event: reconcile then.
///
/// A call that gets 429 or 503 fails, and the next call of the same type first waits for the time
/// in `Retry-After`. Other types do not wait, so that a rejected REVIVE does not delay a KILL.
#[derive(Debug, Clone)]
pub struct Scheduler {
    failover: Failover,
    /// The content of the next SUBSCRIBE that the application asks for.
    settings: call::Subscribe,
    counters: Arc<Counters>,
    stream: Option<Stream>,
    /// The idempotency key of the first SUBSCRIBE, so that a retry does not create a second
    /// framework.
    first_key: HeaderValue,
    /// Number of attempts to resume a tracked subscription.
    resumptions: u64,
    /// The credentials for masters that authenticate frameworks.
    authorization: Option<HeaderValue>,
    retry_after: Arc<Mutex<BTreeMap<call::Type, RetryAfter>>>,
}

#[derive(Debug, Clone)]
struct Stream {
    position: watch::Receiver<Position>,
    /// The content of the SUBSCRIBE that would move this stream.
    settings: Arc<Mutex<call::Subscribe>>,
    offers: Arc<OpenOffers>,
}

/// The idempotency key that all attempts of one call share.
#[derive(Debug, Clone)]
pub struct CallKey(HeaderValue);

impl CallKey {
    /// Generates a unique key.
    #[expect(
        clippy::new_without_default,
        reason = "two defaults would not be equal"
    )]
    pub fn new() -> Self {
        CallKey(new_key())
    }
}

impl Scheduler {
    /// Creates a scheduler that is not subscribed yet.
    pub fn new(masters: Masters, info: FrameworkInfo) -> Self {
        Scheduler {
            failover: Failover::new(masters, Http::default()),
            settings: call::Subscribe {
                framework_info: info,
                ..Default::default()
            },
            counters: Arc::default(),
            stream: None,
            first_key: new_key(),
            resumptions: 0,
            authorization: None,
            retry_after: Arc::default(),
        }
    }

    /// Sends principal and secret with each request, as HTTP basic authentication.
    pub fn set_credential(&mut self, credential: &Credential) {
        let secret = credential.secret.as_deref().unwrap_or_default();
        self.authorization = Some(crate::credentials::basic(&credential.principal, secret));
    }

    fn retry_after(&self, kind: call::Type) -> RetryAfter {
        self.retry_after.lock().entry(kind).or_default().clone()
    }

    fn headers(&self) -> HeaderMap {
        let authorization = self.authorization.clone();
        HeaderMap::from_iter(authorization.map(|value| (header::AUTHORIZATION, value)))
    }

    /// Replaces the masters, starting with the next subscription.
    pub fn set_masters(&mut self, masters: Masters) {
        // An equal list keeps what was learned, such as which master is lost.
        if self.failover.masters != masters {
            self.failover.masters = masters;
        }
    }

    /// Like [`Self::set_masters`], for the result of a new lookup of the same cluster. The members
    /// that were learned stay known, because the lookup may name only a master that has just
    /// failed. Returns the list that is now in use.
    pub fn refresh_masters(&mut self, masters: Masters) -> &Masters {
        let current = &mut self.failover.masters;
        if *current != masters {
            let learned = current.members().directory.learned().clone();
            let first = masters.first();
            masters.members().directory.restore(learned, first);
            *current = masters;
        }
        current
    }

    /// Sets the ID that the master assigned, to resubscribe as the same framework.
    pub fn set_framework_id(&mut self, id: FrameworkId) {
        if let Some(stream) = &self.stream {
            stream.settings.lock().framework_info.id = Some(id.clone());
        }
        self.settings.framework_info.id = Some(id);
    }

    /// Returns the framework's ID, once it is known.
    pub fn framework_id(&self) -> Option<&FrameworkId> {
        self.settings.framework_info.id.as_ref()
    }

    /// Sets the roles that receive no offers, starting with the next subscription.
    pub fn set_suppressed_roles(&mut self, roles: Vec<String>) {
        self.settings.suppressed_roles = roles;
    }

    /// Sets the offer constraints for the next subscription.
    pub fn set_offer_constraints(&mut self, constraints: Option<OfferConstraints>) {
        self.settings.offer_constraints = constraints;
    }

    /// Replaces the `FrameworkInfo` for the next subscription, as needed after UPDATE_FRAMEWORK.
    pub fn set_framework_info(&mut self, info: FrameworkInfo) {
        self.settings.framework_info = info;
    }

    /// Opens the event stream at the first master that accepts it.
    ///
    /// # Errors
    /// Fails if no master responds or the request is rejected. A framework with an invalid
    /// `FrameworkInfo` gets a stream with an ERROR event instead.
    pub async fn subscribe(&mut self) -> Result<EventStream<Event>, ClientError> {
        let number = self.counters.streams.fetch_add(1, Ordering::Relaxed) + 1;
        let subscriber = self.subscriber(self.first_key.clone(), PROTOBUF);
        let body = subscribe::encode(&self.settings);
        let opened = subscriber.open(body, false).await?;
        let settings = Arc::new(Mutex::new(self.settings.clone()));
        let current = Arc::clone(&settings);
        let (source, handover) = Handover::start(self.failover.clone(), opened, move || {
            let (subscriber, body) = (subscriber.clone(), subscribe::encode(&current.lock()));
            // A stream that the application has replaced must not evict its replacement.
            let is_newest = subscriber.counters.streams.load(Ordering::Relaxed) == number;
            Box::pin(async move {
                match is_newest {
                    true => subscriber.open(body, true).await,
                    false => Err(ClientError::NotSubscribed),
                }
            })
        });
        let position = handover.position.clone();
        let offers = Arc::new(OpenOffers::default());
        self.stream = Some(Stream {
            position,
            settings,
            offers: Arc::clone(&offers),
        });
        Ok(EventStream::movable(source, handover, Some(offers)))
    }

    /// Subscribes for a library that hides reconnects from its scheduler. The leader sends the
    /// events that `view` lacks, then a baseline (see `caprock_model::scheduler_view`). With
    /// `resumes`, the stream ends with an ERROR if another scheduler has taken the framework over.
    ///
    /// This stream does not move by itself, because that needs a current view. Call this again when
    /// [`Failover::lost`] reports its master, and only then drop the old stream.
    ///
    /// # Errors
    /// Fails like [`Scheduler::subscribe`]. A master that does not support views responds with 415.
    pub async fn subscribe_tracked(
        &mut self,
        view: SchedulerView,
        resumes: bool,
    ) -> Result<EventStream<Event>, ClientError> {
        self.resumptions += u64::from(resumes);
        // The format of this key tells the leader which of two streams of the same scheduler is
        // newer.
        let id = String::from_utf8_lossy(self.first_key.as_bytes());
        let key = format!("driver-{id}~{:020}", self.resumptions);
        let key = HeaderValue::from_str(&key).expect("a key is visible ASCII");
        let tracked = TrackedSubscribe {
            call: subscribe::encode(&self.settings),
            view: Some(view),
            resumes,
        };
        self.counters.streams.fetch_add(1, Ordering::Relaxed);
        let subscriber = self.subscriber(key, TRACKED_SUBSCRIBE);
        let body = tracked.to_protobuf().into();
        let opened = subscriber.open(body, resumes).await?;
        self.stream = Some(Stream {
            position: watch::channel(Position::of(&opened)).1,
            settings: Arc::default(),
            offers: Arc::default(),
        });
        let (address, body) = (opened.0, opened.1.into_body());
        Ok(EventStream::new(address, body, MASTER_SILENCE_MAX))
    }

    /// Returns this scheduler's way to the masters.
    pub fn failover(&self) -> &Failover {
        &self.failover
    }

    fn subscriber(&self, key: HeaderValue, media: &'static str) -> Subscriber {
        let mut headers = self.headers();
        headers.insert(IDEMPOTENCY_KEY, key);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
        Subscriber {
            failover: self.failover.clone(),
            scheduler_id: String::from_utf8_lossy(self.first_key.as_bytes()).into_owned(),
            counters: Arc::clone(&self.counters),
            headers,
            retry_after: self.retry_after(call::Type::Subscribe),
        }
    }

    /// Sends a call, filling in the framework ID. Returns when the master has accepted it, which
    /// for launches and other changes means that it is durable.
    ///
    /// # Errors
    /// Fails if the scheduler is not subscribed, the master rejects the call, or the connection
    /// breaks. In the last case the call may have been accepted.
    pub async fn call(&self, call: Call) -> Result<(), ClientError> {
        self.send(call, self.headers()).await
    }

    /// Sends a call like `call`, but is safe to retry, even after resubscribing: calls with the
    /// same key are executed once.
    ///
    /// # Errors
    /// Fails like [`Scheduler::call`].
    pub async fn call_once(&self, call: Call, key: &CallKey) -> Result<(), ClientError> {
        let mut headers = self.headers();
        headers.insert(IDEMPOTENCY_KEY, key.0.clone());
        self.send(call, headers).await
    }

    async fn send(&self, mut call: Call, mut headers: HeaderMap) -> Result<(), ClientError> {
        let stream = self.stream.as_ref().ok_or(ClientError::NotSubscribed)?;
        call.framework_id = self.settings.framework_info.id.clone();
        // Of the calls that are repeated after a move, only ACCEPT could take effect twice.
        if call.accept.is_some() {
            headers.entry(IDEMPOTENCY_KEY).or_insert_with(new_key);
        }
        stream.offers.note_call(&call);
        let mut position = stream.position.clone();
        loop {
            let at = position.borrow().clone();
            let moved = position.wait_for(|it| it.stream_id != at.stream_id);
            let result = tokio::select! {
                biased;
                result = self.send_at(&at, &call, headers.clone()).boxed() => result,
                true = moved.map(|it| it.is_ok()) => Err(ClientError::Broken {
                    address: at.address.clone(),
                    reason: "the stream has moved to another master".to_owned(),
                }),
            };
            let may_need_repeating = match &result {
                // A move that is in progress subscribes with the previous settings.
                Ok(()) => subscribe::apply(&mut stream.settings.lock(), &call),
                // A MESSAGE may be lost, but must not be delivered twice.
                Err(it) => it.is_stream_lost() || (it.is_retryable() && call.message.is_none()),
            };
            if !may_need_repeating {
                return result;
            }
            let settled = position.wait_for(|it| !it.is_moving);
            let has_moved = settled.map(|it| it.is_ok_and(|it| it.stream_id != at.stream_id));
            if tokio::time::timeout(ANSWER_TIMEOUT, has_moved).await != Ok(true) {
                return result;
            }
        }
    }

    async fn send_at(
        &self,
        at: &Position,
        call: &Call,
        mut headers: HeaderMap,
    ) -> Result<(), ClientError> {
        let id = at.stream_id.clone().ok_or(ClientError::NotSubscribed)?;
        headers.insert(STREAM_ID, id);
        let body = Bytes::from(call.to_protobuf());
        let retry_after = self.retry_after(call.r#type());
        retry_after::wait(retry_after.remaining(&at.address)).await;
        let answer = self.failover.http.post(&at.address, PATH, &headers, body);
        let (address, response) = in_time(&at.address, ANSWER_TIMEOUT, answer).await?;
        retry_after.note(&at.address, &response);
        let accepted = [StatusCode::ACCEPTED, StatusCode::OK];
        let response = expect_status(&address, response, &accepted).await?;
        crate::http::body_of(&address, response).await.map(|_| ())
    }

    /// Acknowledges a status update; one without uuid needs no acknowledgement.
    pub async fn acknowledge(&self, status: &TaskStatus) -> Result<(), ClientError> {
        let (Some(uuid), Some(agent_id)) = (status.uuid.clone(), status.agent_id.clone()) else {
            return Ok(());
        };
        let acknowledge = call::Acknowledge {
            agent_id,
            task_id: status.task_id.clone(),
            uuid,
        };
        self.call(Call {
            r#type: Some(call::Type::Acknowledge as i32),
            acknowledge: Some(acknowledge),
            ..Default::default()
        })
        .await
    }

    /// Declines offers.
    pub async fn decline(
        &self,
        offer_ids: Vec<OfferId>,
        refuse_seconds: Option<f64>,
    ) -> Result<(), ClientError> {
        let filters = refuse_seconds.map(|s| caprock_proto::mesos::v1::Filters {
            refuse_seconds: Some(s),
        });
        self.call(Call {
            r#type: Some(call::Type::Decline as i32),
            decline: Some(call::Decline { offer_ids, filters }),
            ..Default::default()
        })
        .await
    }

    /// Kills a task.
    pub async fn kill(&self, task_id: &str, agent_id: Option<AgentId>) -> Result<(), ClientError> {
        let kill = call::Kill {
            task_id: task_id.into(),
            agent_id,
            kill_policy: None,
        };
        self.call(Call {
            r#type: Some(call::Type::Kill as i32),
            kill: Some(kill),
            ..Default::default()
        })
        .await
    }

    /// Removes the framework permanently and kills all its tasks.
    pub async fn teardown(&self) -> Result<(), ClientError> {
        self.call(Call {
            r#type: Some(call::Type::Teardown as i32),
            ..Default::default()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use caprock_quorum::directory::Membership;

    use super::*;

    #[test]
    fn refreshed_masters_keep_the_learned_members() {
        let masters: Masters = "a:1".parse().unwrap();
        let learned = Membership {
            cluster_id: "cluster".to_owned(),
            addresses: ["a:1", "b:1", "c:1"].map(str::to_owned).to_vec(),
        };
        masters.members().directory.restore(learned, "a:1");
        let mut scheduler = Scheduler::new(masters, FrameworkInfo::default());
        let mut refresh = |list: &str| scheduler.refresh_masters(list.parse().unwrap()).known();
        assert_eq!(refresh("b:1"), ["b:1", "a:1", "c:1"]);
        assert_eq!(refresh("d:1"), ["d:1", "a:1", "b:1", "c:1"]);
        assert_eq!(refresh("c:1"), ["c:1", "a:1", "b:1"]);
    }
}
