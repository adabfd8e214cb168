//! `POST /api/v1/scheduler`: decodes a call, notes which parts of it the ACLs deny, and passes it
//! to the leader's state machine (Mesos: src/master/http.cpp `Master::Http::scheduler`).

mod attempt;
pub mod queue_notice;
mod stream;

use std::sync::Arc;

use bytes::Bytes;
use caprock_gateway::direct::{CallRoute, DirectCall};
use caprock_gateway::{Gateway, tracked};
use caprock_http::limits::Limits;
use caprock_http::server::Pipeline;
use caprock_http::tally::{Place, Tally};
use caprock_http::{Reply, accept, body, call as request_call, reply};
use caprock_leader::{Caller, Reply as LeaderReply, SubscribeError};
use caprock_master_access::admission::{Admission, Arrival};
use caprock_master_access::leadership::{self, Proof};
use caprock_master_access::revocation::Tenure;
use caprock_master_access::{Acls, Authenticator};
use caprock_master_api::headers::{
    self, FORWARDED_BY, FRAMEWORK_REMOVED, RESUMES, SCHEDULER_LEFT, STREAM_ID, SUBSCRIBE_ERROR,
    TERM, VOUCHED_ACCEPT,
};
use caprock_master_driver::framework_metrics::FrameworkMetrics;
use caprock_master_driver::{Answer, DriverHandle, EventStream, answer};
use caprock_master_state::audit::Requester;
use caprock_master_state::config::{FollowerMode, MasterConfig};
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_master_state::published::Published;
use caprock_master_state::requests::{RequestBody, Requests};
use caprock_model::{FrameworkId, TaskId};
use caprock_proto::call::ApiCall;
use caprock_proto::caprock::gateway::VouchedAccept;
use caprock_proto::media::{SUMMARIZED_SUBSCRIBE, TRACKED_SUBSCRIBE};
use caprock_proto::mesos::v1::TaskInfo;
use caprock_proto::mesos::v1::offer::operation;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::{MediaType, Protobuf, footprint};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::HeaderValue;
use http::request::Parts;
use http::{HeaderMap, StatusCode};

use queue_notice::QueueNotice;
use stream::Counted;

/// The parts that the scheduler API uses.
#[derive(Debug)]
pub struct SchedulerApi {
    pub config: Arc<MasterConfig>,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub driver: DriverHandle,
    pub gateway: Gateway,
    pub acls: Arc<Acls>,
    pub authenticator: Arc<Authenticator>,
    pub admission: Arc<Admission>,
    pub framework_metrics: Arc<FrameworkMetrics>,
    pub requests: Arc<Requests>,
    /// The calls in flight, by principal and framework ID.
    pub open_calls: Tally<(Option<String>, String)>,
}

type OpenCall = Place<(Option<String>, String)>;

/// Handles one request.
pub fn handle(
    api: &Arc<SchedulerApi>,
    principal: Option<String>,
    parts: Parts,
    body: RequestBody,
) -> BoxFuture<'_, Result<Reply, Box<Reply>>> {
    Box::pin(read_and_pass(api, principal, parts, body))
}

async fn read_and_pass(
    api: &Arc<SchedulerApi>,
    principal: Option<String>,
    mut parts: Parts,
    body: RequestBody,
) -> Result<Reply, Box<Reply>> {
    // The stream ID is the proof, as for any call: it would also suffice for a TEARDOWN.
    if parts.headers.contains_key(SCHEDULER_LEFT)
        && let Some(stream_id) = headers::text(&parts.headers, &STREAM_ID)
    {
        let noted = api.driver.scheduler_left(stream_id.to_owned());
        noted.boxed().await;
        return Ok(reply::empty(StatusCode::ACCEPTED));
    }
    let (call, from_body, body) = read(&parts.headers, body, &api.config.limits).await?;
    let mut caller = caller(principal, &parts.headers, from_body)?;
    caller.is_by_opening = (api.authenticator).is_by_opening(caller.principal.as_deref(), &parts);
    let place = admit(api, &caller, &call)?;
    let principal = caller.principal.as_deref();
    let arrival = (api.admission).arrive(&api.published.registry(), principal, &call)?;
    // The calls behind a delayed one are read too, so that they count towards the limit's capacity.
    let must_wait = |pipeline: &&Pipeline| arrival.is_delayed() || pipeline.has_deferred();
    let pipeline = parts.extensions.get::<Pipeline>().filter(must_wait);
    let Some(pipeline) = pipeline.filter(|_| may_be_deferred(&call)).cloned() else {
        return pass_to_leader(api, caller, parts, body, call, (place, arrival)).await;
    };
    let (api, requester) = (Arc::clone(api), Requester::current());
    let deferred = pipeline.defer(move |pipeline| {
        parts.extensions.insert(pipeline);
        let answer = requester.resume(async move {
            let answer = pass_to_leader(&api, caller, parts, body, call, (place, arrival));
            answer.await.unwrap_or_else(|refused| *refused)
        });
        answer.boxed()
    });
    Ok(deferred.boxed().await)
}

/// Returns whether the response to a call is 202 or an error.
fn may_be_deferred(call: &Call) -> bool {
    !matches!(
        call.r#type(),
        call::Type::Subscribe | call::Type::ReconcileOperations | call::Type::UpdateFramework
    )
}

/// Reads the call, and the extra data in Caprock's own media types: the offers that a gateway
/// vouches for, or the scheduler's view. Returns the body too. The call is boxed because each
/// future that passes it on would otherwise reserve space for it.
async fn read<B>(
    headers: &HeaderMap,
    body: B,
    limits: &Limits,
) -> Result<(Box<Call>, Caller, Bytes), Box<Reply>>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    if let Some(TRACKED_SUBSCRIBE | SUMMARIZED_SUBSCRIBE) = accept::content_type(headers) {
        let bytes = body::read(headers, body, limits).await?;
        let subscribe = tracked::decode(&bytes, limits)?;
        let caller = Caller {
            view: subscribe.view.map(Arc::new),
            resumes: subscribe.resumes,
            ..Caller::default()
        };
        return Ok((Box::new(subscribe.call), caller, bytes));
    }
    let from_gateway =
        headers.contains_key(FORWARDED_BY) && accept::content_type(headers) == Some(VOUCHED_ACCEPT);
    if !from_gateway {
        let media = request_call::media_type(headers)?;
        let bytes = body::read(headers, body, limits).await?;
        let call = request_call::decode(media, &bytes, limits)?;
        return Ok((Box::new(call), Caller::default(), bytes));
    }
    let bytes = body::read(headers, body, limits).await?;
    let bad = |text: String| Box::new(reply::bad_request(text));
    let mut memory = limits.memory();
    memory.grow(footprint::of_vouched_accept(&bytes).saturating_add(bytes.len()))?;
    let accept =
        VouchedAccept::from_protobuf(&bytes[..]).map_err(|error| bad(error.to_string()))?;
    let mut call = accept.call.ok_or_else(|| bad("no call".to_owned()))?;
    call.drop_other_payloads();
    let caller = Caller {
        previous_offers: accept.offers,
        ..Caller::default()
    };
    Ok((Box::new(call), caller, bytes))
}

/// Identifies the caller. Only other members and gateways may name a term.
fn caller(
    principal: Option<String>,
    headers: &HeaderMap,
    from_body: Caller,
) -> Result<Caller, Box<Reply>> {
    let lossy = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let idempotency_key = headers::idempotency_key(headers)?.map(str::to_owned);
    let forwarded = headers.contains_key(FORWARDED_BY);
    let term = headers::term(headers).filter(|_| forwarded);
    Ok(Caller {
        principal,
        stream_id: headers.get(STREAM_ID).map(lossy),
        term,
        idempotency_key,
        through_gateway: forwarded,
        resumes: from_body.resumes || (forwarded && headers.contains_key(RESUMES)),
        ..from_body
    })
}

async fn pass_to_leader(
    api: &SchedulerApi,
    mut caller: Caller,
    parts: Parts,
    body: Bytes,
    mut call: Box<Call>,
    (place, arrival): (OpenCall, Arrival),
) -> Result<Reply, Box<Reply>> {
    let kind = call.r#type();
    let media = answer_media(kind, &parts.headers)?;
    let pipeline = parts.extensions.get::<Pipeline>();
    if let Some(pipeline) = pipeline
        && relies_on_earlier_calls(api, &call)
    {
        pipeline.settled().await;
    }
    let slot = (place, api.admission.turn(arrival).await?);
    // A deposed leader would report tasks that it does not know as lost.
    let is_read = matches!(
        kind,
        call::Type::Reconcile | call::Type::ReconcileOperations
    );
    if is_read && !leadership::proves(&api.store, Proof::Quorum).await {
        drop(slot);
        return match acts_as_gateway(api, &caller) {
            true => Ok(api.gateway.forward_scheduler(parts, body).boxed().await),
            false => Err(leadership::not_leader()),
        };
    }
    if let Some(metric) = metric_of(kind) {
        api.requests.received(metric);
    }
    api.framework_metrics.count_call(&call);
    authorize(api, &parts, &mut call, &mut caller)?;
    if kind == call::Type::Subscribe && call.subscribe.is_some() {
        caller.attempt = attempt::number(&parts.headers)?;
        caller.delay = attempt::delay(&parts.headers).filter(|_| caller.through_gateway);
        return Ok(subscribe(api, caller, parts, call, media, slot)
            .boxed()
            .await);
    }
    let route = match acts_as_gateway(api, &caller) {
        true => api.gateway.route(&parts, &call).await,
        false => CallRoute::NoSession,
    };
    let direct = match route {
        CallRoute::Direct(direct) => Some(direct),
        CallRoute::NoSession => None,
        CallRoute::Forward => {
            drop(slot);
            return Ok(api.gateway.forward_scheduler(parts, body).boxed().await);
        }
    };
    if let Some(key) = direct.as_ref().and_then(|direct| direct.generated_key()) {
        (caller.idempotency_key, caller.has_unique_key) = (Some(key.to_owned()), true);
    }
    let is_ordered = matches!(kind, call::Type::Accept | call::Type::Revive);
    let pipeline = pipeline.filter(|_| is_ordered || kind == call::Type::Acknowledge);
    let pipeline = pipeline.cloned();
    let queued = api.driver.submit(caller, call).await;
    if let Some(notice) = parts.extensions.get::<QueueNotice>().filter(|_| is_ordered) {
        notice.send();
    }
    let direct = direct.map(|direct| (direct, parts, body));
    let answer = spawn_reply(queued, slot, direct);
    Ok(match pipeline {
        Some(pipeline) => pipeline.answer_later(answer).await,
        None => answer.await,
    })
}

/// Returns the media type of the response. Most calls get only a status and an optional text.
fn answer_media(kind: call::Type, headers: &HeaderMap) -> Result<MediaType, Box<Reply>> {
    Ok(match kind {
        call::Type::Subscribe | call::Type::ReconcileOperations => {
            request_call::answer_media(headers)?
        }
        _ => MediaType::Json,
    })
}

/// Waits for the leader's answer in a separate task, so that `slot` is held for as long as the
/// leader works on the call, whatever the client does. `direct` forwards an undecided call.
fn spawn_reply(
    queued: BoxFuture<'static, Answer>,
    slot: impl Send + 'static,
    direct: Option<(DirectCall, Parts, Bytes)>,
) -> impl Future<Output = Reply> {
    let task = tokio::spawn(async move {
        let answer = queued.await;
        drop(slot);
        let Answer::Reply(verdict) = answer else {
            return reply::status_line(StatusCode::INTERNAL_SERVER_ERROR);
        };
        let Some((direct, parts, body)) = direct else {
            return answer::reply(verdict);
        };
        let is_decided = !matches!(verdict, LeaderReply::Unavailable(_));
        let reply = is_decided.then(|| answer::reply(verdict));
        direct.finish(parts, body, reply).await
    });
    let failed = |error| reply::unfinished(&error);
    async move { task.await.unwrap_or_else(failed) }
}

/// Returns whether this master keeps the caller's stream and calls when its leadership ends.
fn acts_as_gateway(api: &SchedulerApi, caller: &Caller) -> bool {
    api.config.follower_mode == FollowerMode::Gateway && !caller.through_gateway
}

/// Opens a stream. `slot` is held until the leader has replied.
async fn subscribe(
    api: &SchedulerApi,
    mut caller: Caller,
    mut parts: Parts,
    call: Box<Call>,
    media: MediaType,
    slot: impl Send,
) -> Reply {
    let kept = acts_as_gateway(api, &caller).then(|| tracked::Subscribe {
        call: Call::clone(&call),
        view: caller.view.as_deref().cloned(),
        resumes: caller.resumes,
    });
    let kept = kept.filter(|kept| !kept.is_summarized());
    if let Some(kept) = &kept {
        kept.set_key(&mut parts);
        let key = headers::text(&parts.headers, &headers::IDEMPOTENCY_KEY);
        caller.idempotency_key = key.map(str::to_owned);
        // The leader answers a view with the baseline that the session needs.
        caller.view.get_or_insert_default();
    }
    let framework_id = call.framework_id.map(|id| id.value);
    let framework_id = framework_id.filter(|id| !id.is_empty());
    let subscribe = call.subscribe.unwrap_or_default();
    let tenure = Tenure {
        authenticator: Arc::clone(&api.authenticator),
        acls: Arc::clone(&api.acls),
        published: Arc::clone(&api.published),
        principal: caller.principal.clone(),
        entrance: api.authenticator.entrance(&parts),
    };
    let answer = api.driver.subscribe(caller, framework_id, subscribe).await;
    drop(slot);
    match (answer, kept) {
        (Answer::Reply(LeaderReply::Unavailable(_)), Some(kept)) => {
            api.gateway.repeat_subscribe(parts, kept).await
        }
        (Answer::Reply(verdict), _) => answer::reply(verdict),
        (Answer::Stream(events), kept) => streaming(api, parts, kept, events, media, tenure),
    }
}

/// Returns whether earlier calls must be committed first. The leader processes calls in order, but
/// a task ID can be reused only after the acknowledgement of its terminal update is committed.
fn relies_on_earlier_calls(api: &SchedulerApi, call: &Call) -> bool {
    match (call.r#type(), &call.accept, &call.framework_id) {
        (call::Type::Acknowledge | call::Type::Revive, ..) => false,
        (call::Type::Accept, Some(accept), Some(id)) => {
            let (registry, framework) = (api.published.registry(), FrameworkId::from(id));
            let is_new = |task: &TaskInfo| {
                registry
                    .task(&framework, &TaskId::from(&task.task_id))
                    .is_none()
            };
            !accept.operations.iter().all(|operation| {
                let mut tasks = operation
                    .launch
                    .iter()
                    .flat_map(|launch| &launch.task_infos);
                operation.r#type() == operation::Type::Launch && tasks.all(is_new)
            })
        }
        _ => true,
    }
}

/// Counts a call against the limits until it is answered. A known framework may always resubscribe.
fn admit(api: &SchedulerApi, caller: &Caller, call: &Call) -> Result<OpenCall, Box<Reply>> {
    let too_many = |text| Box::new(reply::too_many(text));
    let id = call.framework_id.as_ref().map_or("", |id| &id.value);
    if call.r#type() == call::Type::Subscribe
        && api.published.open().scheduler_streams >= api.config.max_scheduler_streams
        && api
            .published
            .registry()
            .framework(&FrameworkId::from(id))
            .is_none()
    {
        return Err(too_many("Too many frameworks (--max-scheduler-streams)"));
    }
    let key = (caller.principal.clone(), id.to_owned());
    let place = api.open_calls.take(key, api.config.max_calls_per_framework);
    place.ok_or_else(|| too_many("Too many concurrent calls (--max-calls-per-framework)"))
}

/// Applies the ACLs to a call, and notes how its scheduler gets in.
fn authorize(
    api: &SchedulerApi,
    parts: &Parts,
    call: &mut Call,
    caller: &mut Caller,
) -> Result<(), Box<Reply>> {
    let (registry, is_open) = (api.published.registry(), headers::is_open(parts));
    let authorized = (api.acls).authorize_call(&registry, is_open, call, caller);
    authorized.map_err(|error| Box::new(reply::text(StatusCode::FORBIDDEN, error.0)))?;
    let (authenticator, principal) = (&api.authenticator, caller.principal.as_deref());
    let info = call.subscribe.as_ref().map(|it| &it.framework_info);
    if let Some(opened_as) = principal.filter(|_| caller.is_by_opening)
        && let Some(claimed) = info.and_then(|it| it.principal.as_deref())
        && !authenticator.may_claim(opened_as, claimed)
    {
        caller.denied_subscription = Some(format!(
            "The principal '{claimed}' has its own credentials or opening, and this scheduler is \
             admitted as '{opened_as}': authenticate, or open its source with --as {claimed}"
        ));
    }
    // A framework that has tasks has made one of these calls to this leader.
    if matches!(call.r#type(), call::Type::Subscribe | call::Type::Accept)
        && caller.denied_subscription.is_none()
        && let Some(id) = &call.framework_id
    {
        let scheduler = authenticator.scheduler(principal, parts);
        (authenticator.callers).note_scheduler(&registry, FrameworkId::from(id), scheduler);
    }
    Ok(())
}

/// Builds the response with a scheduler's event stream, and the headers that gateways need.
/// If `kept` is set, the gateway keeps the stream open when the leadership ends.
fn streaming(
    api: &SchedulerApi,
    parts: Parts,
    kept: Option<tracked::Subscribe>,
    events: EventStream,
    media: MediaType,
    tenure: Tenure,
) -> Reply {
    let stream_id = HeaderValue::from_str(&events.stream_id).expect("a UUID is visible ASCII");
    let error = events.error;
    let term = api.store.current_leadership().leading_term();
    let config = &api.config;
    let events = Counted::new(events, &api.framework_metrics, tenure, &parts.headers);
    let mut reply = match kept.filter(|_| error.is_none()) {
        Some(kept) => {
            let term = term.unwrap_or_default();
            let stream = stream::direct(&api.published.config(), events, media, term);
            api.gateway.keep_open(parts, kept, stream)
        }
        None => stream::open(config, &api.gateway, &parts, events, media),
    };
    let headers = reply.headers_mut();
    headers.insert(STREAM_ID, stream_id);
    if let Some(error) = error {
        let code = subscribe_error_code(error);
        headers.insert(SUBSCRIBE_ERROR, HeaderValue::from_static(code));
    }
    // A deposed leader sends no term, and the driver closes the stream.
    if let Some(term) = term {
        headers.insert(TERM, HeaderValue::from(term));
    }
    reply
}

/// Returns the name of Mesos' metric for a call (Mesos: src/master/metrics.cpp).
fn metric_of(kind: call::Type) -> Option<&'static str> {
    match kind {
        call::Type::Subscribe => Some("master/messages_register_framework"),
        call::Type::Teardown => Some("master/messages_unregister_framework"),
        call::Type::Accept => Some("master/messages_launch_tasks"),
        call::Type::Decline => Some("master/messages_decline_offers"),
        call::Type::Revive => Some("master/messages_revive_offers"),
        call::Type::Suppress => Some("master/messages_suppress_offers"),
        call::Type::Kill => Some("master/messages_kill_task"),
        call::Type::Acknowledge => Some("master/messages_status_update_acknowledgement"),
        call::Type::AcknowledgeOperationStatus => {
            Some("master/messages_operation_status_update_acknowledgement")
        }
        call::Type::Reconcile => Some("master/messages_reconcile_tasks"),
        call::Type::ReconcileOperations => Some("master/messages_reconcile_operations"),
        call::Type::Message => Some("master/messages_framework_to_executor"),
        call::Type::Request => Some("master/messages_resource_request"),
        call::Type::Unknown
        | call::Type::Shutdown
        | call::Type::UpdateFramework
        | call::Type::AcceptInverseOffers
        | call::Type::DeclineInverseOffers => None,
    }
}

/// Returns the value of [`SUBSCRIBE_ERROR`].
fn subscribe_error_code(error: SubscribeError) -> &'static str {
    match error {
        SubscribeError::FrameworkRemoved => FRAMEWORK_REMOVED,
        SubscribeError::FailedOver => "failed-over",
        SubscribeError::Invalid => "invalid",
    }
}
