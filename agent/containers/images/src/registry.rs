//! A client for one repository of a registry, using the OCI distribution API.
//!
//! `oci-client` 0.18 reads manifests and tokens without a size limit, cannot log in with an
//! identity token, and hides `Retry-After`. It builds its HTTP client itself, so adapters cannot
//! add these. The code that resumes transfers and detects stalls would stay too.
//!
//! Reading order: [`endpoint`](endpoint), `authorization`, `retry`.

mod authorization;
pub mod endpoint;
mod retry;

use std::time::Duration;

use bytes::Bytes;
use oci_spec::image::{Descriptor, Digest};
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderValue, RANGE};
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::digest::{self, Hasher};
use crate::error::{PullError, RegistryError};
use crate::logins::Login;
use crate::manifest::{MAX_BYTES, MEDIA_TYPES};
use crate::progress::Progress;
use endpoint::{Endpoint, Plaintext};
use retry::{Failure, Retries, StallTimer, failed, retry_after};

/// Timeout for connecting to a registry.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the request that detects HTTPS, like Docker's timeout for a TLS handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REDIRECTS: usize = 10;
/// Maximum size of an error or token response.
const MAX_ANSWER: u64 = 1 << 20;
/// A connection that delivers this many bytes resets the retry count.
const PROGRESS: u64 = 1 << 20;
const DIGEST: &str = "docker-content-digest";

/// The timeouts of registry requests.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// Maximum time without progress.
    pub stall_timeout: Duration,
    /// The delay before the first retry. It doubles with each retry.
    pub retry_delay: Duration,
}

#[derive(Debug)]
pub struct Registry {
    client: Client,
    /// The registry's URL, such as `https://HOST:PORT`.
    address: String,
    endpoint: Endpoint,
    login: Option<Login>,
    timeouts: Timeouts,
    /// The `Authorization` header, once the registry has asked for one.
    authorization: Mutex<Option<HeaderValue>>,
}

impl Registry {
    /// Creates a client, and detects whether the registry uses HTTPS or HTTP.
    pub async fn connect(
        endpoint: Endpoint,
        tls: rustls::ClientConfig,
        login: Option<Login>,
        timeouts: Timeouts,
    ) -> Result<Self, PullError> {
        let mut client = Client::builder()
            .tls_backend_preconfigured(tls)
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(Policy::limited(MAX_REDIRECTS))
            .user_agent(concat!("caprock/", env!("CARGO_PKG_VERSION")));
        if endpoint.is_local() {
            // A proxy would connect to its own loopback address.
            client = client.no_proxy();
        }
        let client = client.build().map_err(RegistryError::Request)?;
        let header = match &login {
            Some(Login::RegistryToken(token)) => Some(authorization::bearer(token)?),
            _ => None,
        };
        let mut registry = Self {
            client,
            address: format!("https://{}", endpoint.server),
            endpoint,
            login,
            timeouts,
            authorization: Mutex::new(header),
        };
        if registry.needs_plaintext().await? {
            registry.address = format!("http://{}", registry.endpoint.server);
        }
        Ok(registry)
    }

    /// Returns the registry's URL, for messages.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns whether the registry must be reached over HTTP. As in Docker, an insecure registry
    /// is tried with HTTPS first, and with HTTP only if that fails. A registry that is configured
    /// with `http://` is tried with HTTP first.
    async fn needs_plaintext(&self) -> Result<bool, RegistryError> {
        let probe = |scheme: &str| {
            self.client
                .get(format!("{scheme}://{}/v2/", self.endpoint.server))
        };
        match self.endpoint.plaintext {
            Plaintext::Never => return Ok(false),
            Plaintext::Preferred => {}
            Plaintext::Fallback => {
                let timeout = PROBE_TIMEOUT.min(self.timeouts.stall_timeout);
                let answer = probe("https").timeout(timeout).send().await;
                // Status 404 means that the HTTPS port belongs to another service.
                if answer.is_ok_and(|answer| answer.status() != StatusCode::NOT_FOUND) {
                    return Ok(false);
                }
            }
        }
        let mut timer = StallTimer::new(self.timeouts.stall_timeout);
        let answer = timer.wait(probe("http").send()).await?;
        // An HTTPS server rejects plaintext with status 400, or closes the connection.
        Ok(answer.is_ok_and(|answer| answer.status() != StatusCode::BAD_REQUEST))
    }

    /// Fetches the manifest or index with a tag or a digest.
    pub async fn manifest(&self, reference: &str) -> Result<Vec<u8>, PullError> {
        let path = format!("manifests/{reference}");
        let (bytes, reported) = self.small(&path, MAX_BYTES).await?;
        let reported = reported.and_then(|reported| reported.to_str().ok()?.parse::<Digest>().ok());
        if let Some(reported) = reported {
            digest::check(&bytes, &reported)?;
        }
        Ok(bytes)
    }

    /// Fetches a small blob, such as an image configuration.
    pub async fn small_blob(&self, digest: &Digest) -> Result<Vec<u8>, PullError> {
        let (bytes, _) = self.small(&format!("blobs/{digest}"), MAX_BYTES).await?;
        Ok(bytes)
    }

    async fn small(
        &self,
        path: &str,
        limit: u64,
    ) -> Result<(Vec<u8>, Option<HeaderValue>), PullError> {
        let mut retries = Retries::new(self.timeouts.retry_delay);
        loop {
            let answer = async {
                let response = self.get(path, 0).await?;
                let digest = response.headers().get(DIGEST).cloned();
                Ok((self.body(response, limit).await?, digest))
            };
            match answer.await {
                Ok(answer) => return Ok(answer),
                Err(failure) => retries.again(failure).await?,
            }
        }
    }

    /// Streams a layer into a channel, and resumes after a broken connection. Returns early,
    /// without an error, if the receiver is dropped.
    pub async fn blob(
        &self,
        blob: &Descriptor,
        pieces: mpsc::Sender<Bytes>,
        progress: &Progress,
    ) -> Result<(), PullError> {
        let mut download = Download {
            size: blob.size(),
            received: 0,
            hasher: Hasher::like(blob.digest())?,
            pieces,
            progress,
        };
        let path = format!("blobs/{}", blob.digest());
        let mut retries = Retries::new(self.timeouts.retry_delay);
        while download.received < download.size {
            let before = download.received;
            match self.part(&path, &mut download).await {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(failure) => {
                    if download.received - before >= PROGRESS {
                        retries = Retries::new(self.timeouts.retry_delay);
                    }
                    retries.again(failure).await?;
                }
            }
        }
        download.hasher.check(blob.digest())
    }

    /// Downloads as much as one connection delivers. Returns false if the receiver is dropped.
    async fn part(&self, path: &str, download: &mut Download<'_>) -> Result<bool, Failure> {
        let mut response = self.get(path, download.received).await?;
        // A server that ignores the range repeats the bytes already received.
        let partial = response.status() == StatusCode::PARTIAL_CONTENT;
        let mut known = if partial { 0 } else { download.received };
        let mut timer = StallTimer::new(self.timeouts.stall_timeout);
        while let Some(mut piece) = timer.wait(response.chunk()).await?.map_err(failed)? {
            timer.received(piece.len());
            let skipped = known.min(piece.len() as u64);
            known -= skipped;
            let piece = piece.split_off(usize::try_from(skipped).unwrap_or(piece.len()));
            if !download.take(piece).await? {
                return Ok(false);
            }
        }
        if download.received < download.size {
            let (received, size) = (download.received, download.size);
            return Err(Failure::Temporary(RegistryError::Truncated {
                received,
                size,
            }));
        }
        Ok(true)
    }

    async fn get(&self, path: &str, from: u64) -> Result<Response, Failure> {
        let url = format!("{}/v2/{}/{path}", self.address, self.endpoint.repository);
        let mut asked = false;
        loop {
            let mut request = self.client.get(&url).header(ACCEPT, MEDIA_TYPES);
            if from > 0 {
                request = request.header(RANGE, format!("bytes={from}-"));
            }
            if let Some(authorization) = self.authorization() {
                request = request.header(AUTHORIZATION, authorization);
            }
            let mut timer = StallTimer::new(self.timeouts.stall_timeout);
            let response = timer.wait(request.send()).await?;
            let response = response.map_err(failed)?;
            match response.status() {
                status if status.is_success() => return Ok(response),
                // A token can expire while a large layer is downloading.
                StatusCode::UNAUTHORIZED if !asked => {
                    asked = true;
                    let header = self.authorize(&response).await?;
                    *self.authorization.lock() = Some(header);
                }
                _ => return Err(self.refusal(response).await),
            }
        }
    }

    /// Converts an unsuccessful response to a failure.
    async fn refusal(&self, response: Response) -> Failure {
        let status = response.status();
        let delay = retry_after(response.headers());
        let body = self.body(response, MAX_ANSWER).await.unwrap_or_default();
        let details = error_details(&body);
        let is_temporary = status.is_server_error()
            || matches!(
                status,
                StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT
            );
        let registry = self.endpoint.registry.clone();
        let repository = self.endpoint.repository.clone();
        let error = match status {
            StatusCode::NOT_FOUND => RegistryError::NotFound { registry, details },
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => match &self.login {
                Some(login) => RegistryError::Denied {
                    registry,
                    repository,
                    user: login.user(),
                    details,
                },
                None => RegistryError::NotPublic {
                    registry,
                    repository,
                    details,
                },
            },
            StatusCode::TOO_MANY_REQUESTS => RegistryError::RateLimited { registry, details },
            _ => RegistryError::Status {
                server: registry,
                status,
                details,
            },
        };
        if is_temporary {
            Failure::Temporary(error).after(delay)
        } else {
            Failure::Final(error)
        }
    }

    /// Reads a response body of limited size.
    async fn body(&self, mut response: Response, limit: u64) -> Result<Vec<u8>, Failure> {
        let mut body = Vec::new();
        let mut timer = StallTimer::new(self.timeouts.stall_timeout);
        while let Some(piece) = timer.wait(response.chunk()).await?.map_err(failed)? {
            timer.received(piece.len());
            body.extend_from_slice(&piece);
            if body.len() as u64 > limit {
                return Err(RegistryError::ResponseTooLarge(limit).into());
            }
        }
        Ok(body)
    }

    fn authorization(&self) -> Option<HeaderValue> {
        self.authorization.lock().clone()
    }
}

/// The state of a layer download.
struct Download<'a> {
    size: u64,
    received: u64,
    hasher: Hasher,
    pieces: mpsc::Sender<Bytes>,
    progress: &'a Progress,
}

impl Download<'_> {
    async fn take(&mut self, piece: Bytes) -> Result<bool, Failure> {
        self.received += piece.len() as u64;
        if self.received > self.size {
            return Err(RegistryError::Oversized(self.size).into());
        }
        self.hasher.update(&piece);
        self.progress.received(piece.len() as u64);
        Ok(piece.is_empty() || self.pieces.send(piece).await.is_ok())
    }
}

/// Returns the error messages in a response body, formatted as the end of a sentence.
fn error_details(body: &[u8]) -> String {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    let errors = answer["errors"].as_array().cloned().unwrap_or_default();
    let messages = errors.iter().filter_map(|error| {
        let message = error["message"].as_str().filter(|text| !text.is_empty());
        message.or_else(|| error["code"].as_str())
    });
    match messages.collect::<Vec<_>>().join(", ") {
        text if text.is_empty() => String::new(),
        text => format!(" ({text})"),
    }
}
