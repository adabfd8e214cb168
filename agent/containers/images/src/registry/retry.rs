//! Stall timeouts and retries for registry requests.

use std::time::{Duration, Instant, SystemTime};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};

use crate::error::{RegistryError, causes};

/// The number of retries after the first attempt.
const RETRIES: usize = 3;
/// The longest `Retry-After` delay that is honoured. A longer one fails the pull, because the task
/// holds its resources meanwhile.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// A failed request, classified by whether it is retried.
#[derive(Debug)]
pub enum Failure {
    /// A retry may succeed.
    Temporary(RegistryError),
    /// The server has asked for a wait before the next attempt.
    Throttled(RegistryError, Duration),
    Final(RegistryError),
}

impl Failure {
    /// Applies the delay of a `Retry-After` header to a temporary failure.
    pub fn after(self, delay: Option<Duration>) -> Self {
        match (self, delay) {
            (Self::Temporary(cause), Some(delay)) if delay > RETRY_AFTER_MAX => {
                Self::Final(RegistryError::RetryTooLate {
                    delay,
                    source: Box::new(cause),
                })
            }
            (Self::Temporary(cause), Some(delay)) => Self::Throttled(cause, delay),
            (failure, _) => failure,
        }
    }
}

/// Reads `Retry-After`: seconds, or a date that is compared with the server's own clock.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let now = headers.get(DATE).and_then(|date| date.to_str().ok());
    let now = now.and_then(|date| httpdate::parse_http_date(date).ok());
    let until = httpdate::parse_http_date(text).ok()?;
    until
        .duration_since(now.unwrap_or_else(SystemTime::now))
        .ok()
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        Self::Final(error)
    }
}

/// The remaining retries of one request.
#[derive(Debug)]
pub struct Retries(ExponentialBackoff);

impl Retries {
    pub fn new(delay: Duration) -> Self {
        let delays = ExponentialBuilder::new().with_min_delay(delay);
        Self(delays.with_max_times(RETRIES).build())
    }

    /// Waits before the next attempt, or returns the error if the request is not retried.
    pub async fn again(&mut self, failure: Failure) -> Result<(), RegistryError> {
        let (error, delay) = match (failure, self.0.next()) {
            (Failure::Temporary(error), Some(delay)) => (error, delay),
            (Failure::Throttled(error, asked), Some(delay)) => (error, delay.max(asked)),
            (
                Failure::Temporary(error) | Failure::Throttled(error, _) | Failure::Final(error),
                _,
            ) => {
                return Err(error);
            }
        };
        tracing::debug!(%error, ?delay, "retrying a registry request");
        tokio::time::sleep(delay).await;
        Ok(())
    }
}

/// Aborts a transfer that averages less than one byte per second. Time that the consumer takes does
/// not count.
#[derive(Debug)]
pub struct StallTimer {
    limit: Duration,
    left: Duration,
    received: u64,
}

impl StallTimer {
    pub fn new(limit: Duration) -> Self {
        Self {
            limit,
            left: limit,
            received: 0,
        }
    }

    pub async fn wait<T>(&mut self, what: impl Future<Output = T>) -> Result<T, RegistryError> {
        let began = Instant::now();
        let came = tokio::time::timeout(self.left, what).await;
        self.left = self.left.saturating_sub(began.elapsed());
        came.map_err(|_| RegistryError::Stalled(self.limit))
    }

    pub fn received(&mut self, bytes: usize) {
        self.received += bytes as u64;
        if self.received >= self.limit.as_secs().max(1) {
            (self.left, self.received) = (self.limit, 0);
        }
    }
}

/// Classifies a request that got no response.
pub fn failed(source: reqwest::Error) -> Failure {
    let host = source.url().and_then(reqwest::Url::host_str);
    let host = host.unwrap_or("the registry").to_owned();
    match tls_error(&source) {
        Some(rustls::Error::InvalidMessage(_)) => RegistryError::Plaintext { host, source }.into(),
        Some(rustls::Error::InvalidCertificate(_)) => {
            RegistryError::Untrusted { host, source }.into()
        }
        Some(_) => RegistryError::Tls { host, source }.into(),
        None if source.is_builder() || source.is_redirect() => {
            RegistryError::Request(source).into()
        }
        None if source.is_connect() => Failure::Temporary(RegistryError::Connect { host, source }),
        None => Failure::Temporary(RegistryError::Disconnected { host, source }),
    }
}

fn tls_error(error: &reqwest::Error) -> Option<&rustls::Error> {
    causes(error).find_map(|cause| cause.downcast_ref())
}
