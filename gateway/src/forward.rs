//! Forwards one request to the leader: selects its headers, and decides when to retry.

use std::time::Duration;

use bytes::Bytes;
use caprock_http::cors::ReadOnlyOrigin;
use caprock_master_api::batch::{self, CALL_BYTES_MAX};
use caprock_master_api::headers::{self, CLIENT, DELAY_MS, FORWARDED_BY, NOT_LEADER, PRINCIPAL};
use caprock_process::open_files::{self, Rank};
use caprock_proto::caprock::gateway::{CallResponse, ForwardedCall};
use caprock_tls::client::{Error, HttpClient, StreamedBody};
use caprock_tls::{Connector, Peer};
use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::batch::{Batchable, Batcher, Failure};
use super::leader::LeaderAddress;
use super::outage::Delayed;

/// A member on the same network accepts a connection within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The maximum number of idle connections to one member.
const IDLE_CONNECTIONS: usize = 64;
/// The delay between attempts during an election.
pub const RETRY: Duration = Duration::from_millis(25);

/// Hop-by-hop headers (RFC 9110, 7.6.1), and those that the HTTP client sets itself.
const HOP_BY_HOP: [HeaderName; 9] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::HOST,
    header::EXPECT,
];

/// A response that is streamed from a connection, or that arrived complete in a batch.
pub type LeaderResponse = Response<Either<Incoming, Full<Bytes>>>;

/// Why the leader did not respond.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// No leader is known or reachable. The request was not processed.
    #[error("no leader")]
    NoLeader,
    /// The connection broke after the request was sent.
    #[error("{0}")]
    Broken(String),
}

/// The result of one attempt.
#[derive(Debug)]
pub enum Attempt {
    Responded(LeaderResponse),
    /// The member is not the leader or is unreachable. The request was not processed.
    NotProcessed,
    /// The connection broke after the request was sent.
    Broken(String),
}

/// How long to retry, and whether a request that may have been processed can be sent again.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    pub deadline: Instant,
    pub repeatable: bool,
}

/// The leader's response and its address.
#[derive(Debug)]
pub struct Responded {
    pub leader: String,
    pub response: LeaderResponse,
}

/// Sends requests to other members.
#[derive(Debug, Clone)]
pub struct Forwarder {
    client: HttpClient,
    batcher: Batcher,
    name: HeaderValue,
}

impl Forwarder {
    /// Creates a forwarder that puts this name in `Caprock-Forwarded-By`.
    pub fn new(name: &str, link: Connector) -> Self {
        let connector = link.with_timeout(CONNECT_TIMEOUT);
        let client = HttpClient::with_pool(connector.clone(), IDLE_CONNECTIONS, None);
        let name = HeaderValue::from_str(name).unwrap_or(HeaderValue::from_static("caprock"));
        Self {
            client,
            batcher: Batcher::new(connector),
            name,
        }
    }

    /// Sends a request once. `queued` is notified if the leader reports that the call is queued.
    pub async fn attempt(
        &self,
        to: &str,
        parts: &Parts,
        body: Bytes,
        queued: Option<oneshot::Sender<()>>,
    ) -> Attempt {
        let headers = self.headers(parts);
        let attempt = match for_batch(parts, &headers, &body) {
            Some(call) => match self.batcher.send(to, call, queued).await {
                Ok(response) => from_batch(response),
                Err(Failure::Unsupported) => self.send_alone(to, parts, headers, body).await,
                Err(Failure::Unreachable) => Attempt::NotProcessed,
                Err(Failure::Broken(error)) => Attempt::Broken(error),
            },
            None => self.send_alone(to, parts, headers, body).await,
        };
        match attempt {
            Attempt::Responded(response) if is_refusal(&response) => Attempt::NotProcessed,
            attempt => attempt,
        }
    }

    async fn send_alone(
        &self,
        to: &str,
        parts: &Parts,
        headers: HeaderMap,
        body: Bytes,
    ) -> Attempt {
        // The last file descriptors are reserved for the Raft log.
        if !open_files::has_room_for(Rank::Client) {
            return Attempt::NotProcessed;
        }
        let path = path_of(parts);
        let mut request = Request::new(body);
        *request.method_mut() = parts.method.clone();
        *request.uri_mut() = format!("http://{to}{path}").parse().unwrap_or_default();
        *request.headers_mut() = headers;
        match self.client.send(request).await {
            Ok(response) => Attempt::Responded(response.map(Either::Left)),
            Err(error) if error.is_connect() => {
                tracing::debug!(address = to, %error, "cannot connect to the leader");
                Attempt::NotProcessed
            }
            Err(error) => Attempt::Broken(describe(&error)),
        }
    }

    /// Sends a request once, with its body as it arrives. A body that breaks off fails it.
    pub async fn stream(&self, to: &str, parts: &Parts, body: StreamedBody) -> Attempt {
        if !open_files::has_room_for(Rank::Client) {
            return Attempt::NotProcessed;
        }
        let (mut request, path) = (Request::new(body), path_of(parts));
        *request.method_mut() = parts.method.clone();
        *request.uri_mut() = format!("http://{to}{path}").parse().unwrap_or_default();
        *request.headers_mut() = self.headers(parts);
        match self.client.stream(request).await {
            Ok(response) => Attempt::Responded(response.map(Either::Left)),
            Err(error) if error.is_connect() => Attempt::NotProcessed,
            Err(error) => Attempt::Broken(describe(&error)),
        }
    }

    /// Returns the headers that the leader receives.
    fn headers(&self, parts: &Parts) -> HeaderMap {
        let mut headers = parts.headers.clone();
        remove_hop_by_hop(&mut headers);
        // The body has already been read completely and decompressed.
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::CONTENT_ENCODING);
        headers.insert(FORWARDED_BY, self.name.clone());
        let delayed = parts.extensions.get::<Delayed>();
        headers.extend(delayed.map(|it| (DELAY_MS, it.header())));
        headers.remove(CLIENT);
        if let Some(peer) = parts.extensions.get::<Peer>() {
            headers.extend(
                HeaderValue::from_str(&peer.address.to_string()).map(|value| (CLIENT, value)),
            );
        }
        headers::mark_source(parts, &mut headers);
        headers.remove(PRINCIPAL);
        if let Some(principal) = headers::certified_principal(parts) {
            headers.extend(HeaderValue::from_str(&principal).map(|value| (PRINCIPAL, value)));
        }
        headers
    }
}

fn path_of(parts: &Parts) -> &str {
    parts.uri.path_and_query().map_or("/", |path| path.as_str())
}

/// Converts a request that may be part of a batch.
fn for_batch(parts: &Parts, headers: &HeaderMap, body: &Bytes) -> Option<ForwardedCall> {
    // The leader checks the origin of an HTTP request, but not that of a call in a batch.
    let is_eligible = parts.extensions.get::<Batchable>().is_some()
        && parts.method == Method::POST
        && parts.extensions.get::<ReadOnlyOrigin>().is_none();
    let call = is_eligible.then(|| ForwardedCall {
        path: path_of(parts).to_owned(),
        headers: batch::encode_headers(headers),
        body: body.clone(),
    });
    call.filter(|call| call.encoded_len() <= CALL_BYTES_MAX)
}

fn from_batch(encoded: CallResponse) -> Attempt {
    let status = u16::try_from(encoded.status).ok();
    let status = status.and_then(|status| StatusCode::from_u16(status).ok());
    let (Some(status), Some(headers)) = (status, batch::decode_headers(encoded.headers)) else {
        return Attempt::Broken("invalid response in a batch".to_owned());
    };
    let mut response = Response::new(Either::Right(Full::new(encoded.body)));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    Attempt::Responded(response)
}

/// Sends a request to the current leader, following leader changes until the deadline.
pub async fn send_with_retries(
    forwarder: &Forwarder,
    leader: &LeaderAddress,
    retry: RetryPolicy,
    parts: &Parts,
    body: Bytes,
) -> Result<Responded, ForwardError> {
    let RetryPolicy {
        deadline,
        repeatable,
    } = retry;
    let mut maybe_applied = false;
    loop {
        let mark = leader.mark();
        let Some(address) = leader.by(deadline).await else {
            return Err(ForwardError::NoLeader);
        };
        let attempt = tokio::select! {
            attempt = forwarder.attempt(&address, parts, body.clone(), None) => attempt,
            () = leader.other_than(&address) => {
                Attempt::Broken(format!("{address} is no longer the leader"))
            }
        };
        let expired = Instant::now() >= deadline;
        match attempt {
            // A 429 would tell the client that its request had no effect.
            Attempt::Responded(response)
                if maybe_applied && response.status() == StatusCode::TOO_MANY_REQUESTS =>
            {
                if expired {
                    return Err(ForwardError::Broken("the leader is overloaded".to_owned()));
                }
            }
            Attempt::Responded(response)
                if !repeatable || expired || !is_unavailable(response.status()) =>
            {
                return Ok(Responded {
                    leader: address,
                    response,
                });
            }
            Attempt::Broken(error) if !repeatable || expired => {
                return Err(ForwardError::Broken(error));
            }
            Attempt::NotProcessed if expired => return Err(ForwardError::NoLeader),
            Attempt::Responded(_) | Attempt::Broken(_) => maybe_applied = true,
            Attempt::NotProcessed => {}
        }
        mark.changed_or(RETRY).await;
    }
}

/// Returns whether the member has lost leadership or cannot commit at the moment.
pub fn is_unavailable(status: StatusCode) -> bool {
    status == StatusCode::SERVICE_UNAVAILABLE
}

fn is_refusal(response: &LeaderResponse) -> bool {
    is_unavailable(response.status()) && response.headers().contains_key(NOT_LEADER)
}

fn describe(error: &Error) -> String {
    let source = std::error::Error::source(error);
    source.map_or_else(|| error.to_string(), |source| format!("{error}: {source}"))
}

/// Removes the headers that apply only to the connection on which a message arrived.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in HOP_BY_HOP.iter().chain(&named) {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONNECTION, "close, X-Private".parse().unwrap());
        headers.insert("x-private", "1".parse().unwrap());
        headers.insert(header::TRANSFER_ENCODING, "chunked".parse().unwrap());
        headers.insert(header::ACCEPT, "application/json".parse().unwrap());
        remove_hop_by_hop(&mut headers);
        assert_eq!(headers.len(), 1);
        assert!(headers.contains_key(header::ACCEPT));
    }
}
