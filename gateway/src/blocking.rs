//! Forwards a read that waits for a change. The leader may fail long after the request has arrived.
//! The read is then repeated as a new request that does not wait, so that the client's timeout only
//! has to cover one wait and one election.

use bytes::Bytes;
use caprock_http::Reply;
use caprock_master_api::headers::WAIT;
use http::Uri;
use http::request::Parts;
use tokio::time::Instant;

use super::forward::{self, ForwardError, RetryPolicy};
use super::{Gateway, unavailable};

/// Returns the URI of a waiting read without its wait, or `None` for any other request.
pub fn without_wait(parts: &Parts) -> Option<Uri> {
    let query = parts.uri.query().filter(|_| parts.method.is_safe())?;
    let is_wait = |pair: &&str| pair.split('=').next() == Some(WAIT);
    let (waits, others): (Vec<&str>, Vec<&str>) = query.split('&').partition(is_wait);
    waits.first()?;
    format!("{}?{}", parts.uri.path(), others.join("&"))
        .parse()
        .ok()
}

/// Sends the read to one leader. Returns `None` if that leader is lost before it responds.
pub async fn attempt(gateway: &Gateway, parts: &Parts) -> Option<Reply> {
    let retry = RetryPolicy {
        deadline: Instant::now() + gateway.settings.hold,
        repeatable: false,
    };
    let (forwarder, leader) = (&gateway.forwarder, &gateway.leader);
    match forward::send_with_retries(forwarder, leader, retry, parts, Bytes::new()).await {
        Ok(answer) if forward::is_unavailable(answer.response.status()) => None,
        Ok(answer) => Some(gateway.pass_on(answer)),
        Err(ForwardError::Broken(_)) => None,
        Err(error @ ForwardError::NoLeader) => Some(unavailable(&error)),
    }
}
