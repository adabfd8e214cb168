//! Forwards one request to the leader: selects its headers, and decides when to retry.

use std::time::Duration;

use bytes::Bytes;
use caprock_master_api::headers::{self, CLIENT, FORWARDED_BY, NOT_LEADER, PRINCIPAL};
use caprock_process::open_files::{self, Rank};
use caprock_tls::{Connector, Peer};
use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::Instant;

use super::leader::LeaderAddress;

/// A member on the same network accepts a connection within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// A multiplexed connection is pinged after this idle time, and closed if the ping takes as long.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of idle connections to one member.
const IDLE_CONNECTIONS: usize = 32;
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
    Responded(Response<Incoming>),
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
    pub response: Response<Incoming>,
}

/// A request extension that selects HTTP/2, for small, frequent and idempotent requests.
#[derive(Debug, Clone, Copy)]
pub struct Multiplexed;

/// Sends requests to other members.
#[derive(Debug, Clone)]
pub struct Forwarder {
    client: Client<Connector, Full<Bytes>>,
    /// The HTTP/2 client, with which concurrent requests share a connection and its writes.
    multiplexed: Client<Connector, Full<Bytes>>,
    name: HeaderValue,
}

impl Forwarder {
    /// Creates a forwarder that puts this name in `Caprock-Forwarded-By`.
    pub fn new(name: &str, link: Connector) -> Self {
        let connector = link.with_timeout(CONNECT_TIMEOUT);
        let client = Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(IDLE_CONNECTIONS)
            .build(connector.clone());
        let multiplexed = Client::builder(TokioExecutor::new())
            .http2_only(true)
            .timer(TokioTimer::new())
            .http2_keep_alive_interval(PING_TIMEOUT)
            .http2_keep_alive_timeout(PING_TIMEOUT)
            .build(connector);
        let name = HeaderValue::from_str(name).unwrap_or(HeaderValue::from_static("caprock"));
        Self {
            client,
            multiplexed,
            name,
        }
    }

    /// Sends a request once.
    pub async fn attempt(&self, to: &str, parts: &Parts, body: Bytes) -> Attempt {
        // The last file descriptors are reserved for the Raft log.
        if !open_files::has_room_for(Rank::Client) {
            return Attempt::NotProcessed;
        }
        match self.send(to, parts, body).await {
            Ok(response) if is_refusal(&response) => Attempt::NotProcessed,
            Ok(response) => Attempt::Responded(response),
            Err(error) if error.is_connect() => {
                tracing::debug!(address = to, %error, "cannot connect to the leader");
                Attempt::NotProcessed
            }
            Err(error) => Attempt::Broken(describe(&error)),
        }
    }

    async fn send(
        &self,
        to: &str,
        parts: &Parts,
        body: Bytes,
    ) -> Result<Response<Incoming>, Error> {
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = parts.method.clone();
        *request.uri_mut() = format!("http://{to}{path}").parse().unwrap_or_default();
        let headers = request.headers_mut();
        headers.clone_from(&parts.headers);
        remove_hop_by_hop(headers);
        // The body has already been read completely and decompressed.
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::CONTENT_ENCODING);
        headers.insert(FORWARDED_BY, self.name.clone());
        headers.remove(CLIENT);
        if let Some(peer) = parts.extensions.get::<Peer>() {
            headers.extend(
                HeaderValue::from_str(&peer.address.to_string()).map(|value| (CLIENT, value)),
            );
        }
        headers.remove(PRINCIPAL);
        if let Some(principal) = headers::certified_principal(parts) {
            headers.extend(HeaderValue::from_str(&principal).map(|value| (PRINCIPAL, value)));
        }
        match parts.extensions.get::<Multiplexed>() {
            Some(_) => self.multiplexed.request(request).await,
            None => self.client.request(request).await,
        }
    }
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
    loop {
        let mark = leader.mark();
        let Some(address) = leader.by(deadline).await else {
            return Err(ForwardError::NoLeader);
        };
        let attempt = tokio::select! {
            attempt = forwarder.attempt(&address, parts, body.clone()) => attempt,
            () = leader.other_than(&address) => {
                Attempt::Broken(format!("{address} is no longer the leader"))
            }
        };
        let expired = Instant::now() >= deadline;
        match attempt {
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
            Attempt::Responded(_) | Attempt::Broken(_) | Attempt::NotProcessed => {}
        }
        mark.changed_or(RETRY).await;
    }
}

/// Whether the member has lost leadership or cannot commit at the moment.
pub fn is_unavailable(status: StatusCode) -> bool {
    status == StatusCode::SERVICE_UNAVAILABLE
}

fn is_refusal(response: &Response<Incoming>) -> bool {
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
