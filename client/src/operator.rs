//! The operator's side of the v1 API: calls to any master.

use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_proto::mesos::v1::master::{Call, Event, Response, call};
use http::header::{ACCEPT, CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use prost::Message;

use crate::http::{
    ANSWER_TIMEOUT, Http, IDEMPOTENCY_KEY, JSON, PROTOBUF, body_of, expect_status, in_time, new_key,
};
use crate::retry_after::RetryAfter;
use crate::stream::MASTER_SILENCE_MAX;
use crate::{ClientError, EventStream, Masters};

const PATH: &str = "/api/v1";
const PAUSE: Duration = Duration::from_millis(100);

/// One request, as it is sent to one master after another.
struct Request<'a> {
    method: Method,
    path: &'a str,
    headers: HeaderMap,
    body: Bytes,
}

fn headers_for(media: &'static str) -> HeaderMap {
    let media = HeaderValue::from_static(media);
    HeaderMap::from_iter([(CONTENT_TYPE, media.clone()), (ACCEPT, media)])
}

/// An operator's client.
#[derive(Debug, Clone)]
pub struct Operator {
    http: Http,
    masters: Masters,
    timeout: Duration,
}

impl Operator {
    /// Creates a client that waits up to `timeout` for a leader. It retries a request that gets 429
    /// or 503 after the time in `Retry-After`, unless that is beyond the timeout.
    pub fn new(masters: Masters, timeout: Duration) -> Self {
        Operator {
            http: Http::default(),
            masters,
            timeout,
        }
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
        let (address, response) = self.send(&call).await?;
        let body = body_of(&address, response).await?;
        Response::decode(body).map_err(|e| ClientError::BadAnswer {
            address,
            reason: e.to_string(),
        })
    }

    /// Subscribes to the cluster's events; the first one carries the whole state.
    pub async fn subscribe(&self) -> Result<EventStream<Event>, ClientError> {
        let kind = Some(call::Type::Subscribe as i32);
        let (address, response) = self
            .send(&Call {
                r#type: kind,
                ..Default::default()
            })
            .await?;
        Ok(EventStream::new(
            address,
            response.into_body(),
            MASTER_SILENCE_MAX,
        ))
    }

    /// Fetches an endpoint, such as `/explain?role=eng`, and returns the raw response body.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn get_path(&self, path: &str) -> Result<Bytes, ClientError> {
        let request = Request {
            method: Method::GET,
            path,
            headers: headers_for(JSON),
            body: Bytes::new(),
        };
        let (address, response) = self.send_request(&request).await?;
        body_of(&address, response).await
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
            method: Method::GET,
            path,
            headers,
            body: Bytes::new(),
        };
        let (address, response) = self.send_request(&request).await?;
        let tag = response.headers().get(ETAG).cloned();
        Ok((body_of(&address, response).await?, tag))
    }

    /// Posts JSON to an idempotent endpoint. The request is retried if a master does not respond.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn post_path(&self, path: &str, json: String) -> Result<Bytes, ClientError> {
        let request = Request {
            method: Method::POST,
            path,
            headers: headers_for(JSON),
            body: Bytes::from(json),
        };
        let (address, response) = self.send_request(&request).await?;
        body_of(&address, response).await
    }

    /// Posts a protobuf message to an endpoint for which a repeated request is harmless.
    ///
    /// # Errors
    /// Fails if no master responds in time, or if the request is rejected.
    pub async fn post_protobuf(
        &self,
        path: &str,
        body: &impl Message,
    ) -> Result<Bytes, ClientError> {
        let request = Request {
            method: Method::POST,
            path,
            headers: headers_for(PROTOBUF),
            body: Bytes::from(body.encode_to_vec()),
        };
        let (address, response) = self.send_request(&request).await?;
        body_of(&address, response).await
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
        let (address, response) = self.send_request(&request).await?;
        body_of(&address, response).await
    }

    async fn send(
        &self,
        call: &Call,
    ) -> Result<(String, http::Response<hyper::body::Incoming>), ClientError> {
        // All attempts share one key, so a change whose response was lost is applied once.
        let mut headers = headers_for(PROTOBUF);
        headers.insert(IDEMPOTENCY_KEY, new_key());
        let request = Request {
            method: Method::POST,
            path: PATH,
            headers,
            body: Bytes::from(call.encode_to_vec()),
        };
        self.send_request(&request).await
    }

    async fn send_request(
        &self,
        request: &Request<'_>,
    ) -> Result<(String, http::Response<hyper::body::Incoming>), ClientError> {
        let (started, retry_after) = (Instant::now(), RetryAfter::default());
        let (mut last, mut leaderless) = (String::new(), Vec::new());
        loop {
            // Waiting does not help if every master rejects the certificate, or is not trusted.
            let mut may_recover = false;
            for (_, address) in self.masters.in_order() {
                if !retry_after.remaining(address).is_zero() {
                    may_recover = true;
                    continue;
                }
                match self.send_to(address, request, &retry_after).await {
                    Ok(answer) => return Ok(answer),
                    Err(e) if e.is_retryable() => {
                        may_recover |= e.access_problem().is_none();
                        last = e.to_string();
                        leaderless.retain(|it| *it != address);
                        leaderless.extend(e.is_leaderless().then_some(address));
                    }
                    Err(e) => return Err(e),
                }
            }
            let wait = retry_after.earliest(self.masters.addresses());
            if !may_recover || started.elapsed() + wait >= self.timeout {
                let all = self.masters.addresses();
                if !leaderless.is_empty() {
                    return Err(ClientError::without_leader(all, &leaderless));
                }
                let tried = all.join(", ");
                return Err(ClientError::Unreachable { tried, last });
            }
            tokio::time::sleep(wait.max(PAUSE)).await;
        }
    }

    async fn send_to(
        &self,
        address: &str,
        request: &Request<'_>,
        retry_after: &RetryAfter,
    ) -> Result<(String, http::Response<hyper::body::Incoming>), ClientError> {
        let (method, headers) = (request.method.clone(), request.headers.clone());
        let body = request.body.clone();
        let answer = self.http.send(method, address, request.path, headers, body);
        let answer = in_time(address, ANSWER_TIMEOUT, answer).await?;
        retry_after.note(address, &answer.1);
        let (address, response) = answer;
        let expected = [
            StatusCode::OK,
            StatusCode::ACCEPTED,
            StatusCode::NOT_MODIFIED,
        ];
        let response = expect_status(&address, response, &expected).await?;
        Ok((address, response))
    }
}
