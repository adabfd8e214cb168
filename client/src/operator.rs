//! The operator's side of the v1 API: calls to any master.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::master::{Call, Event, Response, call};
use http::header::{ACCEPT, CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use crate::agent::Download;
use crate::failover::handover::{Handover, Opened};
use crate::failover::{Kind, Request, Retries, unless_retryable};
use crate::http::{
    ANSWER_TIMEOUT, Http, IDEMPOTENCY_KEY, JSON, PROTOBUF, body_of, expect_status, in_time, new_key,
};
use crate::{ClientError, EventStream, Failover, Masters};

const PATH: &str = "/api/v1";
/// A master that copies the files of many tasks is silent while it tries their dead agents.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns whether a path describes the master that answers it, rather than the cluster.
fn is_about_one_master(path: &str) -> bool {
    const OWN: [&str; 8] = [
        "flags", "health", "log", "logging", "metrics", "ready", "system", "version",
    ];
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let endpoint = path.trim_start_matches("/master").split('/').nth(1);
    let mut parameters = query.split('&').filter_map(|it| it.split('=').next());
    endpoint.is_some_and(|it| OWN.contains(&it)) || parameters.any(|it| it == "local")
}

fn headers_for(media: &'static str) -> HeaderMap {
    let media = HeaderValue::from_static(media);
    HeaderMap::from_iter([(CONTENT_TYPE, media.clone()), (ACCEPT, media)])
}

fn request_of(call: &Call) -> Request<'static> {
    // All attempts share one key, so a change whose response was lost is applied once.
    let mut headers = headers_for(PROTOBUF);
    headers.insert(IDEMPOTENCY_KEY, new_key());
    Request {
        method: Method::POST,
        path: PATH,
        headers,
        body: Bytes::from(call.to_protobuf()),
    }
}

/// An operator's client.
#[derive(Debug, Clone)]
pub struct Operator {
    failover: Failover,
    timeout: Duration,
    is_local: bool,
    age_ms: Arc<AtomicU64>,
}

impl Operator {
    /// Creates a client that waits up to `timeout` for a leader. It retries a request that gets 429
    /// or 503 after the time in `Retry-After`, unless that is beyond the timeout.
    pub fn new(masters: Masters, timeout: Duration) -> Self {
        Operator {
            failover: Failover::new(masters, Http::default()),
            timeout,
            is_local: false,
            age_ms: Arc::default(),
        }
    }

    /// Makes GET requests and the call GET_STATE read the last known state of the master that
    /// answers, which needs no leader.
    #[must_use]
    pub fn last_known(mut self) -> Self {
        self.is_local = true;
        self
    }

    /// Returns the age of the state in the latest response that has reported one.
    pub fn state_age(&self) -> Duration {
        Duration::from_millis(self.age_ms.load(Ordering::Relaxed))
    }

    /// Sends a call that has no arguments, such as GET_AGENTS.
    pub async fn get(&self, kind: call::Type) -> Result<Response, ClientError> {
        self.call(Call {
            r#type: Some(kind as i32),
            ..Default::default()
        })
        .await
    }

    /// Sends a call to the first master that answers it. The response is empty for a
    /// call without result.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the call is rejected.
    pub async fn call(&self, call: Call) -> Result<Response, ClientError> {
        let is_read = call.r#type().as_str_name().starts_with("GET_");
        let kind = if is_read { Kind::Read } else { Kind::Change };
        let (address, response) = self.fetch(kind, &request_of(&call)).await?;
        let body = response.into_body();
        Response::from_protobuf(&body).map_err(|e| ClientError::BadAnswer {
            address,
            reason: e.to_string(),
        })
    }

    /// Subscribes to the cluster's events; the first one, SUBSCRIBED, carries the whole state. If
    /// its master falls silent, the stream continues at another one with a new SUBSCRIBED.
    pub async fn subscribe(&self) -> Result<EventStream<Event>, ClientError> {
        let (opened, operator) = (self.open_stream().await?, self.clone());
        let (source, handover) = Handover::start(self.failover.clone(), opened, move || {
            let operator = operator.clone();
            Box::pin(async move { operator.open_stream().await })
        });
        Ok(EventStream::movable(source, handover, None))
    }

    async fn open_stream(&self) -> Result<Opened, ClientError> {
        let request = &request_of(&Call {
            r#type: Some(call::Type::Subscribe as i32),
            ..Default::default()
        });
        let retries = &self.retries(Kind::Read);
        let attempt = |address: String| async move {
            unless_retryable(self.send_to(&address, request, retries).await)
        };
        self.failover.ask(retries, attempt).await?
    }

    /// Fetches an endpoint, such as `/explain?role=eng`, and returns the raw response body. A path
    /// about one master, such as `/metrics` or `/state?local`, goes only to the given addresses.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn get_path(&self, path: &str) -> Result<Bytes, ClientError> {
        if is_about_one_master(path) {
            let mut given = self.clone();
            given.failover.masters = self.failover.masters.pinned();
            return Ok(given.get_response(path).await?.into_body());
        }
        Ok(self.get_response(path).await?.into_body())
    }

    /// Fetches an endpoint from any member, and returns the response with its headers.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn get_response(&self, path: &str) -> Result<http::Response<Bytes>, ClientError> {
        let request = Request {
            headers: headers_for(JSON),
            ..Request::get(path)
        };
        Ok(self.fetch(Kind::Read, &request).await?.1)
    }

    /// Starts to download the response of an endpoint in this media type.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn download(
        &self,
        path: &str,
        media_type: &'static str,
    ) -> Result<(HeaderMap, Download), ClientError> {
        let request = &Request {
            headers: HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(media_type))]),
            ..Request::get(path)
        };
        let retries = &self.retries(Kind::Read);
        let attempt = |address: String| async move {
            unless_retryable(self.send_to(&address, request, retries).await)
        };
        let (address, response) = self.failover.ask(retries, attempt).await??;
        let (head, body) = response.into_parts();
        let download = Download::new(address, body, DOWNLOAD_TIMEOUT);
        Ok((head.headers, download.watched_by(self.failover.clone())))
    }

    /// Fetches an endpoint like [`Self::get_path`], and also returns its entity tag. The body is
    /// empty if the tag is still the `known` one.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn get_tagged(
        &self,
        path: &str,
        known: Option<HeaderValue>,
    ) -> Result<(Bytes, Option<HeaderValue>), ClientError> {
        let mut headers = headers_for(JSON);
        headers.extend(known.map(|tag| (IF_NONE_MATCH, tag)));
        let request = Request {
            headers,
            ..Request::get(path)
        };
        let (_, response) = self.fetch(Kind::Read, &request).await?;
        let tag = response.headers().get(ETAG).cloned();
        Ok((response.into_body(), tag))
    }

    /// Posts JSON to an idempotent endpoint. The request is retried if a master does not respond.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn post_path(&self, path: &str, json: String) -> Result<Bytes, ClientError> {
        self.send_json(Method::POST, path, json).await
    }

    /// Posts a protobuf message to an endpoint for which a repeated request is harmless.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn post_protobuf(
        &self,
        path: &str,
        body: &impl prost::Message,
    ) -> Result<Bytes, ClientError> {
        let body = Bytes::from(body.encode_to_vec());
        self.send_bytes(Method::POST, path, PROTOBUF, body).await
    }

    /// Sends JSON to an endpoint with an idempotency key, and returns the raw response body.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn send_json(
        &self,
        method: Method,
        path: &str,
        json: String,
    ) -> Result<Bytes, ClientError> {
        self.send_bytes(method, path, JSON, Bytes::from(json)).await
    }

    /// Sends a request like [`Self::send_json`], which takes effect only if `If-Match` holds.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn send_json_if(
        &self,
        method: Method,
        path: &str,
        json: String,
        if_match: Option<HeaderValue>,
    ) -> Result<Bytes, ClientError> {
        let mut headers = headers_for(JSON);
        headers.extend(if_match.map(|tags| (IF_MATCH, tags)));
        self.send_once(method, path, headers, Bytes::from(json))
            .await
    }

    /// Sends a request like [`Self::send_json_if`] under the caller's idempotency key, so that it
    /// takes effect once even if another process repeats it.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn send_json_with_key(
        &self,
        (method, path): (Method, &str),
        json: String,
        if_match: Option<HeaderValue>,
        key: HeaderValue,
    ) -> Result<Bytes, ClientError> {
        let mut headers = headers_for(JSON);
        headers.extend(if_match.map(|tags| (IF_MATCH, tags)));
        headers.insert(IDEMPOTENCY_KEY, key);
        self.send_once(method, path, headers, Bytes::from(json))
            .await
    }

    /// Sends a request like [`Self::send_json`], with a body of any media type.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the leader rejects the request.
    pub async fn send_bytes(
        &self,
        method: Method,
        path: &str,
        media_type: &'static str,
        body: Bytes,
    ) -> Result<Bytes, ClientError> {
        self.send_once(method, path, headers_for(media_type), body)
            .await
    }

    async fn send_once(
        &self,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Bytes, ClientError> {
        headers.entry(IDEMPOTENCY_KEY).or_insert_with(new_key);
        let request = Request {
            method,
            path,
            headers,
            body,
        };
        Ok(self.fetch(Kind::Change, &request).await?.1.into_body())
    }

    fn retries(&self, kind: Kind) -> Retries {
        Retries {
            kind,
            timeout: self.timeout,
            ..Retries::default()
        }
    }

    /// Returns a whole response, and the address that sent it.
    async fn fetch(
        &self,
        kind: Kind,
        request: &Request<'_>,
    ) -> Result<(String, http::Response<Bytes>), ClientError> {
        let retries = &self.retries(kind);
        let attempt = |address: String| async move {
            let whole = async {
                let (address, response) = self.send_to(&address, request, retries).await?;
                let (head, body) = response.into_parts();
                let body = body_of(&address, http::Response::new(body)).await?;
                Ok((address, http::Response::from_parts(head, body)))
            };
            unless_retryable(whole.await)
        };
        self.failover.ask(retries, attempt).await?
    }

    async fn send_to(
        &self,
        address: &str,
        request: &Request<'_>,
        retries: &Retries,
    ) -> Result<Opened, ClientError> {
        let separator = if request.path.contains('?') { '&' } else { '?' };
        let path = self
            .is_local
            .then(|| format!("{}{separator}local", request.path));
        let local = path.as_deref().map(|path| Request {
            path,
            ..request.clone()
        });
        let answer = self
            .failover
            .send(address, local.as_ref().unwrap_or(request));
        let answer = in_time(address, ANSWER_TIMEOUT, answer).await?;
        retries.retry_after.note(address, &answer.1);
        let (address, response) = answer;
        let age = response.headers().get("caprock-age-ms");
        let age = age.filter(|_| !response.status().is_server_error());
        if let Some(ms) = age.and_then(|it| it.to_str().ok()?.parse().ok()) {
            self.age_ms.store(ms, Ordering::Relaxed);
        }
        let expected = [
            StatusCode::OK,
            StatusCode::ACCEPTED,
            StatusCode::NOT_MODIFIED,
        ];
        let response = expect_status(&address, response, &expected).await?;
        Ok((address, response))
    }
}
