//! The scheduler's side of the v1 API: one event stream, and calls on separate requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use caprock_proto::MediaType;
use caprock_proto::caprock::gateway::{SchedulerView, TrackedSubscribe};
use caprock_proto::media::TRACKED_SUBSCRIBE;
use caprock_proto::mesos::v1::scheduler::{Call, Event, OfferConstraints, call};
use caprock_proto::mesos::v1::{
    AgentId, Credential, FrameworkId, FrameworkInfo, OfferId, TaskStatus,
};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use prost::Message;

use crate::http::{ANSWER_TIMEOUT, Http, IDEMPOTENCY_KEY, expect_status, in_time, new_key};
use crate::retry_after::{self, RetryAfter};
use crate::stream::MASTER_SILENCE_MAX;
use crate::{ClientError, EventStream, Masters};

const PATH: &str = "/api/v1/scheduler";
const STREAM_ID: &str = "mesos-stream-id";

/// A framework's scheduler. When the stream ends, subscribe again with the framework ID from the
/// first SUBSCRIBED event to continue as the same framework.
///
/// A call that gets 429 or 503 fails, and the next call of the same type first waits for the time
/// in `Retry-After`. Other types do not wait, so that a rejected REVIVE does not delay a KILL.
#[derive(Debug, Clone)]
pub struct Scheduler {
    http: Http,
    masters: Masters,
    info: FrameworkInfo,
    suppressed_roles: Vec<String>,
    offer_constraints: Option<OfferConstraints>,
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
    address: String,
    id: HeaderValue,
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
            http: Http::default(),
            masters,
            info,
            suppressed_roles: Vec::new(),
            offer_constraints: None,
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
        let by_type = self.retry_after.lock();
        let mut by_type = by_type.unwrap_or_else(PoisonError::into_inner);
        by_type.entry(kind).or_default().clone()
    }

    fn headers(&self) -> HeaderMap {
        let authorization = self.authorization.clone();
        HeaderMap::from_iter(authorization.map(|value| (header::AUTHORIZATION, value)))
    }

    /// Replaces the masters, starting with the next subscription.
    pub fn set_masters(&mut self, masters: Masters) {
        self.masters = masters;
    }

    /// Sets the ID that the master assigned, to resubscribe as the same framework.
    pub fn set_framework_id(&mut self, id: FrameworkId) {
        self.info.id = Some(id);
    }

    /// Returns the framework's ID, once it is known.
    pub fn framework_id(&self) -> Option<&FrameworkId> {
        self.info.id.as_ref()
    }

    /// Sets the roles that receive no offers, starting with the next subscription.
    pub fn set_suppressed_roles(&mut self, roles: Vec<String>) {
        self.suppressed_roles = roles;
    }

    /// Sets the offer constraints for the next subscription.
    pub fn set_offer_constraints(&mut self, constraints: Option<OfferConstraints>) {
        self.offer_constraints = constraints;
    }

    /// Replaces the `FrameworkInfo` for the next subscription, as needed after UPDATE_FRAMEWORK.
    pub fn set_framework_info(&mut self, info: FrameworkInfo) {
        self.info = info;
    }

    /// Opens the event stream at the first master that accepts it.
    ///
    /// # Errors
    /// Fails if no master responds or the request is rejected. A framework with an invalid
    /// `FrameworkInfo` gets a stream with an ERROR event instead.
    pub async fn subscribe(&mut self) -> Result<EventStream<Event>, ClientError> {
        let mut headers = self.headers();
        headers.insert(IDEMPOTENCY_KEY, self.first_key.clone());
        let body = self.subscribe_call();
        self.open(headers, MediaType::Protobuf.as_str(), body).await
    }

    /// Subscribes for a library that hides reconnects from its scheduler. The leader sends the
    /// events that `view` lacks, then a baseline (see `caprock_model::scheduler_view`). With
    /// `resumes`, the stream ends with an ERROR if another scheduler has taken the framework over.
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
        let mut headers = self.headers();
        headers.insert(IDEMPOTENCY_KEY, key);
        let tracked = TrackedSubscribe {
            call: self.subscribe_call(),
            view: Some(view),
            resumes,
        };
        let body = tracked.encode_to_vec().into();
        self.open(headers, TRACKED_SUBSCRIBE, body).await
    }

    fn subscribe_call(&self) -> Bytes {
        let call = Call {
            r#type: Some(call::Type::Subscribe as i32),
            framework_id: self.info.id.clone(),
            subscribe: Some(call::Subscribe {
                framework_info: self.info.clone(),
                suppressed_roles: self.suppressed_roles.clone(),
                offer_constraints: self.offer_constraints.clone(),
            }),
            ..Default::default()
        };
        call.encode_to_vec().into()
    }

    async fn open(
        &mut self,
        mut headers: HeaderMap,
        media: &'static str,
        body: Bytes,
    ) -> Result<EventStream<Event>, ClientError> {
        let protobuf = HeaderValue::from_static(MediaType::Protobuf.as_str());
        headers.insert(header::ACCEPT, protobuf);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
        let retry_after = self.retry_after(call::Type::Subscribe);
        retry_after::wait(retry_after.earliest(self.masters.addresses())).await;
        let tries: Vec<(usize, String)> = self
            .masters
            .in_order()
            .map(|(i, a)| (i, a.to_owned()))
            .collect();
        // This remains if a clone of the scheduler was asked to wait again in the meantime.
        let mut last = ClientError::Unreachable {
            tried: self.masters.addresses().join(", "),
            last: "the masters have asked to retry later".to_owned(),
        };
        for (at, address) in tries {
            if !retry_after.remaining(&address).is_zero() {
                continue;
            }
            match self
                .subscribe_at(&address, headers.clone(), body.clone())
                .await
            {
                Ok(stream) => {
                    self.masters.prefer(at);
                    return Ok(stream);
                }
                // That there is no leader says more than that another master is down.
                Err(e) if e.is_retryable() && last.is_leaderless() => {}
                Err(e) if e.is_retryable() => last = e,
                Err(e) => return Err(e),
            }
        }
        Err(last)
    }

    async fn subscribe_at(
        &mut self,
        address: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<EventStream<Event>, ClientError> {
        let answer = self.http.send(Method::POST, address, PATH, headers, body);
        let answer = in_time(address, ANSWER_TIMEOUT, answer).await?;
        let retry_after = self.retry_after(call::Type::Subscribe);
        retry_after.note(address, &answer.1);
        let (address, response) = answer;
        let response = expect_status(&address, response, &[StatusCode::OK]).await?;
        let id = response.headers().get(STREAM_ID).cloned().ok_or_else(|| {
            let reason = "the stream has no Mesos-Stream-Id header".to_owned();
            ClientError::BadAnswer {
                address: address.clone(),
                reason,
            }
        })?;
        self.stream = Some(Stream {
            address: address.clone(),
            id,
        });
        Ok(EventStream::new(
            address,
            response.into_body(),
            MASTER_SILENCE_MAX,
        ))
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
        call.framework_id = self.info.id.clone();
        headers.insert(STREAM_ID, stream.id.clone());
        let body = Bytes::from(call.encode_to_vec());
        let retry_after = self.retry_after(call.r#type());
        retry_after::wait(retry_after.remaining(&stream.address)).await;
        let answer = self.http.post(&stream.address, PATH, &headers, body);
        let (address, response) = in_time(&stream.address, ANSWER_TIMEOUT, answer).await?;
        retry_after.note(&stream.address, &response);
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
