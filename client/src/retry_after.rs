//! Remembers how long servers have asked a client to wait, with the header `Retry-After`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{Response, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A longer wait is shortened to this.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The times before which requests should not be sent. Clones share them.
///
/// A 429 comes from the leader, so it applies to every address. A 503 applies only to the address
/// that sent it, because another master may be able to respond.
#[derive(Debug, Clone, Default)]
pub struct RetryAfter(Arc<Mutex<BTreeMap<Option<String>, Instant>>>);

impl RetryAfter {
    /// Records the response to a request that was sent to this address.
    pub fn note<B>(&self, address: &str, response: &Response<B>) {
        let applies_to = match response.status() {
            StatusCode::TOO_MANY_REQUESTS => None,
            StatusCode::SERVICE_UNAVAILABLE => Some(address.to_owned()),
            _ => return,
        };
        // Masters never send a date.
        let value = response.headers().get(RETRY_AFTER);
        if let Some(seconds) = value.and_then(|it| it.to_str().ok()?.trim().parse().ok()) {
            let until = Instant::now() + Duration::from_secs(seconds).min(WAIT_MAX);
            let mut times = self.0.lock();
            times.insert(applies_to, until);
        }
    }

    /// Returns how long the next request to this address has to wait.
    pub fn remaining(&self, address: &str) -> Duration {
        let times = self.0.lock();
        let times = times.iter();
        let times = times.filter(|(of, _)| of.as_deref().is_none_or(|of| of == address));
        let until = times.map(|(_, until)| *until).max();
        until.map_or(Duration::ZERO, |it| it.duration_since(Instant::now()))
    }

    /// Returns how long it takes until one of these addresses may be tried.
    pub fn earliest(&self, addresses: &[String]) -> Duration {
        let waits = addresses.iter().map(|address| self.remaining(address));
        waits.min().unwrap_or_default()
    }
}

/// Sleeps, but does not even yield for a duration of zero.
pub(crate) async fn wait(duration: Duration) {
    if !duration.is_zero() {
        tokio::time::sleep(duration).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_applies_to_all_masters_and_unavailability_to_one() {
        for (status, value, waits) in [
            (429, "60", [true, true]),
            (429, "18446744073709551615", [true, true]),
            (503, "60", [true, false]),
            (429, "soon", [false, false]),
            (200, "60", [false, false]),
        ] {
            let response = Response::builder().status(status);
            let response = response.header(RETRY_AFTER, value).body(()).unwrap();
            let retry_after = RetryAfter::default();
            retry_after.note("a:1", &response);
            let found = ["a:1", "b:1"].map(|it| !retry_after.remaining(it).is_zero());
            assert_eq!(found, waits, "{status} {value}");
        }
    }
}
