//! One request to the leader and back: which headers go along, when to try again.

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

/// A member on the same network answers a connection attempt within this.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// A shared connection that is silent for so long is asked, and given up after as long again.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections to one member that are kept for later requests.
const IDLE_CONNECTIONS: usize = 32;
/// Wait before asking again while an election goes on.
pub const RETRY: Duration = Duration::from_millis(25);

/// Headers that concern one connection only (RFC 9110, 7.6.1), and those that the client
/// sets by itself.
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

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum NoAnswer {
    /// Nobody leads, or nobody that leads could be reached; the request was not looked at.
    #[error("no leader")]
    NoLeader,
    /// The connection broke after the request was sent.
    #[error("{0}")]
    Broken(String),
}

/// What came of sending a request once.
#[derive(Debug)]
pub enum Attempt {
    Answered(Response<Incoming>),
    /// The member does not lead, or cannot be reached: the request was not looked at.
    NotTaken,
    /// The connection broke after the request was sent.
    Broken(String),
}

/// How long to try, and whether a request may be sent again that may have been looked at.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    pub deadline: Instant,
    pub repeatable: bool,
}

/// The leader's answer, with its address.
#[derive(Debug)]
pub struct Answered {
    pub leader: String,
    pub response: Response<Incoming>,
}

/// Among the extensions of a request that is small, comes in numbers, and may be repeated.
#[derive(Debug, Clone, Copy)]
pub struct Multiplexed;

/// Sends requests to other members.
#[derive(Debug, Clone)]
pub struct Forwarder {
    client: Client<Connector, Full<Bytes>>,
    /// HTTP/2: requests that are under way together share a connection, and its writes.
    multiplexed: Client<Connector, Full<Bytes>>,
    name: HeaderValue,
}

impl Forwarder {
    /// A forwarder that signs with this name.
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
        // The log needs the last files, more than any client does.
        if !open_files::has_room_for(Rank::Client) {
            return Attempt::NotTaken;
        }
        match self.send(to, parts, body).await {
            Ok(response) if is_refusal(&response) => Attempt::NotTaken,
            Ok(response) => Attempt::Answered(response),
            Err(error) if error.is_connect() => {
                tracing::debug!(address = to, %error, "the leader cannot be reached");
                Attempt::NotTaken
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
        // The body has been read whole and unpacked.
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

/// Asks the leader, whoever it becomes until the deadline.
pub async fn until_answered(
    forwarder: &Forwarder,
    leader: &LeaderAddress,
    patience: Patience,
    parts: &Parts,
    body: Bytes,
) -> Result<Answered, NoAnswer> {
    let Patience {
        deadline,
        repeatable,
    } = patience;
    loop {
        let mark = leader.mark();
        let Some(address) = leader.by(deadline).await else {
            return Err(NoAnswer::NoLeader);
        };
        let attempt = tokio::select! {
            attempt = forwarder.attempt(&address, parts, body.clone()) => attempt,
            () = leader.other_than(&address) => {
                Attempt::Broken(format!("{address} does not lead any more"))
            }
        };
        let over = Instant::now() >= deadline;
        match attempt {
            Attempt::Answered(response)
                if !repeatable || over || !is_unavailable(response.status()) =>
            {
                return Ok(Answered {
                    leader: address,
                    response,
                });
            }
            Attempt::Broken(error) if !repeatable || over => {
                return Err(NoAnswer::Broken(error));
            }
            Attempt::NotTaken if over => return Err(NoAnswer::NoLeader),
            Attempt::Answered(_) | Attempt::Broken(_) | Attempt::NotTaken => {}
        }
        mark.changed_or(RETRY).await;
    }
}

/// The leader is one no more, or its log takes nothing now.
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

/// Removes what concerns the connection that a message came on.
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
    fn what_concerns_the_connection_stays_behind() {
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
