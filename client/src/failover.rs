//! The one way in which requests and streams reach a master.
//!
//! A machine that loses power closes no connections, and a timeout cannot tell it from a slow one.
//! A client therefore leaves a master only when another one answers a probe and its own does not.
//! Even then the first attempt stays open, so a master that was merely slow costs nothing.
//!
//! Reading order: this file (one request), `probe` (which master is better), `handover` (streams).

mod failures;
pub(crate) mod handover;
mod news;
mod probe;
pub(crate) mod source;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use caprock_quorum::directory::DISCOVER_HEADER;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http::{HeaderMap, HeaderValue, Method, Response};
use hyper::body::Incoming;
use tokio::time::Instant;

use crate::http::{ANSWER_TIMEOUT, Http, follow_redirects};
use crate::retry_after::{self, RetryAfter};
use crate::{ClientError, Masters};
pub use failures::Failures;

/// The delay after every master has failed.
const PAUSE: Duration = Duration::from_millis(100);
/// For how long a master holds a request by default while there is no leader.
const HOLD: Duration = Duration::from_secs(5);

/// What a request does, which decides how it may be repeated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Kind {
    /// The request is sent immediately, and the first response wins.
    #[default]
    Read,
    /// The request is sent only to a master that has just responded, because a frozen master would
    /// carry it out when it continues. All attempts must share an idempotency key.
    Change,
    /// Like a change, but only the latest attempt can win, because it replaces the earlier ones.
    Subscription,
}

/// How one request is retried. By default, a read tries each master once.
#[derive(Debug, Clone, Default)]
pub struct Retries {
    pub kind: Kind,
    /// For how long the masters are tried again after all have failed.
    pub timeout: Duration,
    /// The waits that masters have asked for. Attempts record their responses in it.
    pub retry_after: RetryAfter,
}

/// An HTTP request that any master can receive.
#[derive(Debug, Clone)]
pub struct Request<'a> {
    pub method: Method,
    pub path: &'a str,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl<'a> Request<'a> {
    /// Creates a GET request without headers.
    pub fn get(path: &'a str) -> Self {
        Self {
            method: Method::GET,
            path,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        }
    }
}

/// Makes an error that no other master would avoid the final result of [`Failover::ask`].
///
/// # Errors
/// Returns the errors after which another master should be tried.
pub fn unless_retryable<T>(
    result: Result<T, ClientError>,
) -> Result<Result<T, ClientError>, ClientError> {
    match result {
        Err(error) if error.is_retryable() => Err(error),
        result => Ok(result),
    }
}

/// The masters of a cluster, with a pool of connections to them. Clones share both.
#[derive(Debug, Clone)]
pub struct Failover {
    pub(crate) masters: Masters,
    pub(crate) http: Http,
}

impl Failover {
    /// Reaches these masters through these connections.
    pub fn new(masters: Masters, http: Http) -> Self {
        Self { masters, http }
    }

    /// Starts the next request at another master, for example after this one has ended a stream.
    pub fn avoid(&self, address: &str) {
        if let Some(next) = self.masters.servers().iter().find(|it| *it != address) {
            self.masters.members().start_at(next);
        }
    }

    /// Sends a request to one master, learns the members from it, and follows its redirect. Returns
    /// the response, whatever its status, and the address that sent it.
    ///
    /// # Errors
    /// Fails if the connection breaks, or if the redirect leads to a master that is lost.
    pub async fn send(
        &self,
        address: &str,
        request: &Request<'_>,
    ) -> Result<(String, Response<Incoming>), ClientError> {
        let send = |at: String| async move {
            let mut request = request.clone();
            crate::credentials::add_to(&mut request.headers);
            let sent = self.exchange(&at, request);
            match at == address {
                true => sent.await,
                false => self.unless_silent(&at, sent).await,
            }
        };
        follow_redirects(address, send).boxed().await
    }

    async fn exchange(
        &self,
        address: &str,
        mut request: Request<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let headers = &mut request.headers;
        headers.insert(DISCOVER_HEADER, HeaderValue::from_static("1"));
        let response = self.http.exchange(address, request).await?;
        self.masters.members().note(address, &response);
        Ok(response)
    }

    /// Calls `attempt` with one master's address after another, and returns its first success.
    /// Attempts overlap if a master falls silent. Each needs a timeout of its own.
    ///
    /// # Errors
    /// Fails if all masters have failed and the timeout has expired, or if all deny access.
    pub fn ask<'a, T: Send + 'a, F>(
        &'a self,
        retries: &'a Retries,
        attempt: impl Fn(String) -> F + Send + Sync + 'a,
    ) -> BoxFuture<'a, Result<T, Failures>>
    where
        F: Future<Output = Result<T, ClientError>> + Send + 'a,
    {
        let attempt = move |address| attempt(address).boxed();
        Box::pin(self.run(retries, Box::new(attempt)))
    }

    async fn run<T>(&self, retries: &Retries, attempt: Attempt<'_, T>) -> Result<T, Failures> {
        self.masters.resolved().await;
        let mut progress = Progress::new(self, retries);
        let mut attempts = FuturesUnordered::new();
        // Closing a subscription before its successor is open would count as a departure.
        let mut superseded = Vec::new();
        loop {
            let (address, result) = tokio::select! {
                biased;
                Some(finished) = attempts.next() => finished,
                next = progress.next_address() => {
                    let Some(address) = next else {
                        return Err(progress.failures);
                    };
                    progress.in_flight.push(address.clone());
                    progress.latest = Some(address.clone());
                    attempts.push(attempt(address.clone()).map(move |it| (address, it)));
                    continue;
                }
            };
            progress.in_flight.retain(|it| *it != address);
            let is_latest = progress.latest.take_if(|it| *it == address).is_some();
            match result {
                Ok(answer) if is_latest || retries.kind != Kind::Subscription => {
                    self.masters.members().prefer(&address);
                    return Ok(answer);
                }
                Ok(answer) => superseded.push(answer),
                Err(error) => progress.fail(address, error),
            }
        }
    }
}

type Attempt<'a, T> =
    Box<dyn Fn(String) -> BoxFuture<'a, Result<T, ClientError>> + Send + Sync + 'a>;

/// The attempts of one request so far.
struct Progress<'a> {
    failover: &'a Failover,
    retries: &'a Retries,
    started: Instant,
    in_flight: Vec<String>,
    /// The address of the latest attempt, while that is in flight.
    latest: Option<String>,
    /// The addresses that have failed since the last pause.
    failed: Vec<String>,
    failures: Failures,
}

impl<'a> Progress<'a> {
    fn new(failover: &'a Failover, retries: &'a Retries) -> Self {
        Self {
            failover,
            retries,
            started: Instant::now(),
            in_flight: Vec::new(),
            latest: None,
            failed: Vec::new(),
            failures: Failures {
                given: failover.masters.addresses().to_vec(),
                errors: Vec::new(),
            },
        }
    }

    fn fail(&mut self, address: String, error: ClientError) {
        self.failures.errors.retain(|(of, _)| *of != address);
        self.failures.errors.push((address.clone(), error));
        self.failed.push(address);
    }

    /// Waits until another attempt should start, and returns its address, or `None` to give up.
    async fn next_address(&mut self) -> Option<String> {
        let Retries {
            kind,
            timeout,
            retry_after,
        } = self.retries;
        loop {
            let mut idle = self.failover.masters.servers();
            let has_choice = idle.len() > 1;
            idle.retain(|it| !self.in_flight.contains(it));
            if let Some(latest) = &self.latest {
                // Without this limit, two masters could take turns for ever.
                let may_repeat = self.started.elapsed() < ANSWER_TIMEOUT.max(*timeout);
                idle.retain(|it| may_repeat || !self.failed.contains(it));
                let better = self.failover.better_for_request(latest, &idle).await;
                retry_after::wait(retry_after.remaining(&better)).await;
                return Some(better);
            }
            // No master has become ready while that one held the request, so the others would only
            // hold it too.
            let has_no_leader = !self.failures.leaderless().is_empty();
            if has_no_leader && self.started.elapsed() >= HOLD.max(*timeout) {
                return None;
            }
            let mut untried = idle.clone();
            untried.retain(|it| !self.failed.contains(it) && retry_after.remaining(it).is_zero());
            let needs_probe = |address: &str| {
                let is_safe = *kind == Kind::Read || self.failover.has_just_answered(address);
                has_choice && !(is_safe && self.failures.errors.is_empty())
            };
            if let Some(first) = untried.first()
                && self.failover.is_confirmed(first)
                && !needs_probe(first)
            {
                return Some(first.clone());
            }
            let probed = self
                .failover
                .first_alive(&untried, self.failures.has_response());
            match probed.await {
                Ok(address) => return Some(address),
                Err(errors) => (errors.into_iter()).for_each(|(of, error)| self.fail(of, error)),
            }
            let wait = retry_after.earliest(&idle);
            if self.failures.is_denial() || self.started.elapsed() + wait >= *timeout {
                // A slow master may still succeed, unless the others know that there is no leader.
                if !self.in_flight.is_empty() && !has_no_leader {
                    std::future::pending::<()>().await;
                }
                return None;
            }
            tokio::time::sleep(wait.max(PAUSE)).await;
            self.failed.clear();
        }
    }
}
