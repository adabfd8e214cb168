//! How long to wait for what does not come, and what is tried again.

use std::error::Error;
use std::fmt;
use std::io;
use std::time::{Duration, Instant, SystemTime};

use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};

/// After the first one.
const TRIES: u32 = 3;
/// A pull fails if the registry asks for a longer wait, because the task holds its resources.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Why a request brought nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// It may work the next time.
    Passing(String),
    /// The server has asked for a wait before the next attempt.
    Throttled(String, Duration),
    Final(String),
}

impl Failure {
    /// Applies the delay of a `Retry-After` header to a temporary failure.
    pub fn after(self, delay: Option<Duration>) -> Self {
        match (self, delay) {
            (Self::Passing(cause), Some(delay)) if delay > RETRY_AFTER_MAX => {
                Self::Final(format!("{cause}; retry after {} s", delay.as_secs()))
            }
            (Self::Passing(cause), Some(delay)) => Self::Throttled(cause, delay),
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

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Passing(cause) | Self::Throttled(cause, _) | Self::Final(cause)) = self;
        f.write_str(cause)
    }
}

/// The tries of one request.
#[derive(Debug)]
pub struct Tries {
    left: u32,
    delay: Duration,
}

impl Tries {
    pub fn new(delay: Duration) -> Self {
        Self { left: TRIES, delay }
    }

    /// Waits before the next try, if there is to be one.
    pub async fn again(&mut self, failure: Failure) -> Result<(), String> {
        let delay = match &failure {
            Failure::Passing(_) if self.left > 0 => self.delay,
            Failure::Throttled(_, asked) if self.left > 0 => self.delay.max(*asked),
            _ => return Err(failure.to_string()),
        };
        tracing::debug!(%failure, ?delay, "retrying a registry request");
        tokio::time::sleep(delay).await;
        self.left -= 1;
        self.delay *= 2;
        Ok(())
    }
}

/// Ends a transfer that brings less than a byte a second for so long. The time that the taker
/// needs does not count.
#[derive(Debug)]
pub struct Patience {
    limit: Duration,
    left: Duration,
    received: u64,
}

impl Patience {
    pub fn new(limit: Duration) -> Self {
        Self {
            limit,
            left: limit,
            received: 0,
        }
    }

    pub async fn wait<T>(&mut self, what: impl Future<Output = T>) -> Result<T, Failure> {
        let began = Instant::now();
        let came = tokio::time::timeout(self.left, what).await;
        self.left = self.left.saturating_sub(began.elapsed());
        came.map_err(|_| {
            let limit = self.limit.as_secs_f64();
            Failure::Final(format!("nothing has come from the registry for {limit} s"))
        })
    }

    pub fn received(&mut self, bytes: usize) {
        self.received += bytes as u64;
        if self.received >= self.limit.as_secs().max(1) {
            (self.left, self.received) = (self.limit, 0);
        }
    }
}

/// What a request without an answer means.
pub fn failed(error: &reqwest::Error) -> Failure {
    // The causes before the last one say at which stage of the client it happened.
    let last = causes(error).last().map(ToString::to_string);
    let last = last.unwrap_or_default();
    let host = error.url().and_then(reqwest::Url::host_str);
    let host = host.unwrap_or("the registry");
    match tls_error(error) {
        Some(rustls::Error::InvalidMessage(_)) => Failure::Final(format!(
            "{host} answers without encryption ({last}); to allow that, add it to the \
             insecure registries (--insecure-registries)"
        )),
        Some(rustls::Error::InvalidCertificate(_)) => Failure::Final(format!(
            "the certificate of {host} is not trusted ({last}); add its CA to --registry-ca-files"
        )),
        Some(_) => Failure::Final(format!("cannot talk to {host} with encryption: {last}")),
        None if error.is_builder() || error.is_redirect() => Failure::Final(last),
        None if error.is_connect() => Failure::Passing(format!("cannot connect to {host}: {last}")),
        None => Failure::Passing(format!("the connection to {host} broke: {last}")),
    }
}

/// An error and what lies behind it. What I/O errors are made of is not their source.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        let inner = error.downcast_ref().and_then(io::Error::get_ref);
        match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        }
    })
}

fn tls_error(error: &reqwest::Error) -> Option<&rustls::Error> {
    causes(error).find_map(|cause| cause.downcast_ref())
}
