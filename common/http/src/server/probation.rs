//! Connections that were accepted although few file descriptors are left, or although their address
//! has too many. The first request identifies the peer, which is rejected if its rank is too low.

use std::net::IpAddr;
use std::sync::Once;
use std::time::Duration;

use caprock_process::open_files::{self, Rank};
use http::header::{CONNECTION, HeaderValue};
use http::{Request, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use rustix::net::{RecvFlags, SendFlags};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::tally::Place;
use crate::{Reply, accept, reply};

/// How long the first request may take.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The first byte of a TLS handshake, and the `internal_error` alert that rejects it.
const TLS_HANDSHAKE: u8 = 22;
const TLS_REFUSAL: [u8; 7] = [21, 3, 3, 0, 2, 2, 80];
/// The gRPC status code UNAVAILABLE.
const UNAVAILABLE: HeaderValue = HeaderValue::from_static("14");

/// The admission state of a connection.
#[derive(Debug)]
pub struct Probation {
    needed: Rank,
    is_crowded: bool,
    /// The connection's slot in the per-address limit. It is released if the peer is not a client.
    place: Mutex<Option<Place<IpAddr>>>,
    first_request: Once,
    passed: watch::Sender<Option<bool>>,
}

impl Probation {
    /// Admits only peers of at least this rank, and clients only if they hold a slot.
    pub fn new(needed: Rank, place: Option<Place<IpAddr>>) -> Self {
        let is_crowded = place.is_none() && needed == Rank::Client;
        let needed = if is_crowded { Rank::Attached } else { needed };
        Self {
            is_crowded,
            place: Mutex::new(place),
            first_request: Once::new(),
            needed,
            passed: watch::Sender::new((needed == Rank::Client).then_some(true)),
        }
    }

    /// Returns whether the connection is admitted. Its first request decides.
    pub fn passes(&self, rank: impl FnOnce() -> Rank) -> bool {
        self.first_request.call_once(|| {
            let rank = rank();
            if rank > Rank::Client {
                self.place.lock().take();
            }
            self.passed.send_replace(Some(rank >= self.needed));
        });
        *self.passed.borrow() == Some(true)
    }

    /// Returns the status and text for a rejected peer.
    pub fn refusal(&self) -> (StatusCode, String) {
        let crowded = "Too many connections from this address (--max-connections-per-address)";
        match self.is_crowded {
            true => (StatusCode::TOO_MANY_REQUESTS, crowded.to_owned()),
            false => (StatusCode::SERVICE_UNAVAILABLE, open_files::refusal()),
        }
    }

    /// Completes when the connection is rejected, or sends no request in time.
    pub async fn failed(&self) {
        let mut passed = self.passed.subscribe();
        let decided = passed.wait_for(Option::is_some);
        let passes = match caprock_process::pauses::timeout(FIRST_REQUEST_TIMEOUT, decided).await {
            Ok(Ok(passed)) => *passed == Some(true),
            Ok(Err(_)) | Err(_) => false,
        };
        if passes {
            std::future::pending::<()>().await;
        }
    }
}

/// Builds the response to a rejected peer.
pub async fn refuse(request: Request<Incoming>, (status, text): (StatusCode, String)) -> Reply {
    let (parts, mut body) = request.into_parts();
    let mut reply = reply::retry_later(status, text.clone(), Duration::ZERO);
    let headers = reply.headers_mut();
    if accept::is_grpc(&parts.headers) {
        headers.insert("grpc-status", UNAVAILABLE);
        if let Ok(message) = HeaderValue::from_str(&text) {
            headers.insert("grpc-message", message);
        }
    }
    if parts.version <= Version::HTTP_11 {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        // Closing a socket with unread data resets it, and the response would be lost.
        let rest = async { while let Some(Ok(_)) = body.frame().await {} };
        if tokio::time::timeout(FIRST_REQUEST_TIMEOUT / 2, rest)
            .await
            .is_err()
        {
            tracing::debug!("timed out draining the body of a rejected request");
        }
    }
    reply
}

/// Rejects a connection without waiting, because its descriptor is reserved. The request has almost
/// always arrived already.
pub fn refuse_immediately(stream: &TcpStream) {
    let answer = super::closing_response(StatusCode::SERVICE_UNAVAILABLE, &open_files::refusal());
    let mut request = [0; 16 * 1024];
    let read = rustix::net::recv(stream, &mut request, RecvFlags::DONTWAIT);
    // A plaintext response would suggest that this server does not support TLS.
    let answer = match request[0] {
        TLS_HANDSHAKE => &TLS_REFUSAL[..],
        _ => answer.as_bytes(),
    };
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    let sent = rustix::net::send(stream, answer, flags);
    if let Err(error) = read.and(sent) {
        tracing::debug!(%error, "cannot send a response to a rejected connection");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place() -> Option<Place<IpAddr>> {
        crate::tally::Tally::default().take([127, 0, 0, 1].into(), 1)
    }

    #[tokio::test]
    async fn first_request_decides_whether_a_connection_is_admitted() {
        let anybody = Probation::new(Rank::Client, place());
        assert!(anybody.passes(|| Rank::Client));

        let agents = Probation::new(Rank::Attached, place());
        assert!(agents.passes(|| Rank::Member));
        assert!(agents.passes(|| Rank::Client));

        let agents = Probation::new(Rank::Attached, place());
        assert!(!agents.passes(|| Rank::Client));
        let failed = tokio::time::timeout(Duration::from_secs(30), agents.failed()).await;
        assert!(failed.is_ok());
    }

    #[tokio::test]
    async fn silent_connection_is_closed() {
        let silent = Probation::new(Rank::Member, place());
        let failed = tokio::time::timeout(Duration::from_secs(30), silent.failed()).await;
        assert!(failed.is_ok());
    }
}
