//! Opens a scheduler's stream, for the application or to move it to another master.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use caprock_model::roles_of;
use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use super::PATH;
use crate::ClientError;
use crate::failover::handover::{Opened, STREAM_ID};
use crate::failover::{Failover, Failures, Kind, Request, Retries, unless_retryable};
use crate::http::{ANSWER_TIMEOUT, PROTOBUF, expect_status, in_time};
use crate::retry_after::{self, RetryAfter};

/// Numbers each SUBSCRIBE, so that the leader ignores one that a master delivers late.
const ATTEMPT: &str = "caprock-attempt";

/// The subscriptions of a scheduler and its clones.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// The number of requests.
    attempts: AtomicU64,
    /// The number of streams that the application has asked for.
    pub streams: AtomicU64,
}

/// Everything that a SUBSCRIBE needs, except for its body.
#[derive(Debug, Clone)]
pub(super) struct Subscriber {
    pub failover: Failover,
    pub scheduler_id: String,
    pub counters: Arc<Counters>,
    pub headers: HeaderMap,
    pub retry_after: RetryAfter,
}

impl Subscriber {
    /// Subscribes at the first master that accepts. A request that `moves` a stream never takes the
    /// framework over from another scheduler.
    pub async fn open(&self, body: Bytes, moves: bool) -> Result<Opened, ClientError> {
        retry_after::wait(self.retry_after.earliest(&self.failover.masters.servers())).await;
        let retries = Retries {
            kind: Kind::Subscription,
            retry_after: self.retry_after.clone(),
            ..Retries::default()
        };
        let attempt = |address: String| {
            let request = self.request(body.clone(), moves);
            async move { unless_retryable(self.open_at(&address, &request).await) }
        };
        let opened = self.failover.ask(&retries, attempt).await;
        opened.map_err(Failures::most_specific)?
    }

    fn request(&self, body: Bytes, moves: bool) -> Request<'static> {
        let number = self.counters.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        let suffix = if moves { "~moves" } else { "" };
        let attempt = HeaderValue::try_from(format!("{}~{number}{suffix}", self.scheduler_id));
        let mut headers = self.headers.clone();
        headers.insert(ATTEMPT, attempt.expect("a UUID is visible ASCII"));
        headers.insert(header::ACCEPT, HeaderValue::from_static(PROTOBUF));
        Request {
            method: Method::POST,
            path: PATH,
            headers,
            body,
        }
    }

    async fn open_at(&self, address: &str, request: &Request<'_>) -> Result<Opened, ClientError> {
        let answer = self.failover.send(address, request);
        let answer = in_time(address, ANSWER_TIMEOUT, answer).await?;
        self.retry_after.note(address, &answer.1);
        let (address, response) = answer;
        let response = expect_status(&address, response, &[StatusCode::OK]).await?;
        if !response.headers().contains_key(STREAM_ID) {
            let reason = "the stream has no Mesos-Stream-Id header".to_owned();
            return Err(ClientError::BadAnswer { address, reason });
        }
        Ok((address, response))
    }
}

/// Encodes a SUBSCRIBE with these settings.
pub(super) fn encode(settings: &call::Subscribe) -> Bytes {
    let call = Call {
        r#type: Some(call::Type::Subscribe as i32),
        framework_id: settings.framework_info.id.clone(),
        subscribe: Some(settings.clone()),
        ..Default::default()
    };
    call.to_protobuf().into()
}

/// Applies an accepted call to the settings, so that moving the stream does not undo it. Returns
/// whether the call is one that changes them.
pub(super) fn apply(settings: &mut call::Subscribe, call: &Call) -> bool {
    let named = match (call.r#type(), &call.update_framework) {
        (call::Type::Suppress, _) => call.suppress.as_ref().map(|it| &it.roles),
        (call::Type::Revive, _) => call.revive.as_ref().map(|it| &it.roles),
        (call::Type::UpdateFramework, Some(update)) => {
            *settings = call::Subscribe {
                framework_info: update.framework_info.clone(),
                suppressed_roles: update.suppressed_roles.clone(),
                offer_constraints: update.offer_constraints.clone(),
            };
            return true;
        }
        _ => return false,
    };
    let roles = roles_of(&settings.framework_info);
    let mut roles: Vec<String> = roles.iter().map(|it| it.as_str().to_owned()).collect();
    // A call without roles applies to all of them.
    if let Some(named) = named.filter(|it| !it.is_empty()) {
        roles.retain(|it| named.contains(it));
    }
    settings.suppressed_roles.retain(|it| !roles.contains(it));
    if call.r#type() == call::Type::Suppress {
        settings.suppressed_roles.extend(roles);
    }
    true
}
