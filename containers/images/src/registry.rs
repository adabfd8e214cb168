//! A repository of a registry, over the HTTP API of Docker and OCI.
//!
//! Reading order: [`endpoint`](endpoint), `authorization`, `patience`.

mod authorization;
pub mod endpoint;
mod patience;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use oci_spec::image::{Descriptor, Digest};
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderValue, RANGE};
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::digest::{self, Hasher};
use crate::logins::Login;
use crate::manifest::{MAX_BYTES, MEDIA_TYPES};
use crate::progress::Progress;
use endpoint::Endpoint;
use patience::{Failure, Patience, Tries, failed, retry_after};

/// Of an address that does not answer; a host may have others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_REDIRECTS: usize = 10;
/// Of an error or a token.
const MAX_ANSWER: u64 = 1 << 20;
/// A connection that breaks after so much was worth it.
const PROGRESS: u64 = 1 << 20;
const DIGEST: &str = "docker-content-digest";

/// How long to wait for a registry.
#[derive(Debug, Clone, Copy)]
pub struct Waiting {
    /// For the next piece of anything.
    pub stall_timeout: Duration,
    /// Before the second try; it doubles.
    pub retry_delay: Duration,
}

#[derive(Debug)]
pub struct Registry {
    client: Client,
    /// `https://HOST:PORT`
    address: String,
    endpoint: Endpoint,
    login: Option<Login>,
    waiting: Waiting,
    /// What the registry wants to see, once it has asked for a login.
    authorization: Mutex<Option<HeaderValue>>,
}

impl Registry {
    /// Finds out how the registry is reached.
    pub async fn connect(
        endpoint: Endpoint,
        tls: rustls::ClientConfig,
        login: Option<Login>,
        waiting: Waiting,
    ) -> Result<Self, String> {
        let mut client = Client::builder()
            .tls_backend_preconfigured(tls)
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(Policy::limited(MAX_REDIRECTS))
            .user_agent(concat!("caprock/", env!("CARGO_PKG_VERSION")));
        if endpoint.is_local() {
            // A proxy would look for it on its own machine.
            client = client.no_proxy();
        }
        let client = client.build().map_err(|error| failed(&error).to_string())?;
        let shown = match &login {
            Some(Login::RegistryToken(token)) => Some(authorization::bearer(token)?),
            _ => None,
        };
        let mut registry = Self {
            client,
            address: format!("https://{}", endpoint.server),
            endpoint,
            login,
            waiting,
            authorization: Mutex::new(shown),
        };
        if registry.endpoint.plain_http && registry.speaks_plainly().await? {
            registry.address = format!("http://{}", registry.endpoint.server);
        }
        Ok(registry)
    }

    /// Where it is, for people.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether it answers without encryption. Servers with encryption say 400 then, or nothing.
    async fn speaks_plainly(&self) -> Result<bool, String> {
        let url = format!("http://{}/v2/", self.endpoint.server);
        let mut patience = Patience::new(self.waiting.stall_timeout);
        let answer = patience.wait(self.client.get(url).send()).await;
        let answer = answer.map_err(|failure| failure.to_string())?;
        Ok(answer.is_ok_and(|answer| answer.status() != StatusCode::BAD_REQUEST))
    }

    /// The manifest or index under a tag or a digest.
    pub async fn manifest(&self, reference: &str) -> Result<Vec<u8>, String> {
        let path = format!("manifests/{reference}");
        let (bytes, told) = self.small(&path, MAX_BYTES).await?;
        let told = told.and_then(|told| told.to_str().ok()?.parse::<Digest>().ok());
        if let Some(told) = told {
            digest::check(&bytes, &told)?;
        }
        Ok(bytes)
    }

    /// A configuration.
    pub async fn small_blob(&self, digest: &Digest) -> Result<Vec<u8>, String> {
        let (bytes, _) = self.small(&format!("blobs/{digest}"), MAX_BYTES).await?;
        Ok(bytes)
    }

    async fn small(
        &self,
        path: &str,
        limit: u64,
    ) -> Result<(Vec<u8>, Option<HeaderValue>), String> {
        let mut tries = Tries::new(self.waiting.retry_delay);
        loop {
            let answer = async {
                let response = self.get(path, 0).await?;
                let digest = response.headers().get(DIGEST).cloned();
                Ok((self.body(response, limit).await?, digest))
            };
            match answer.await {
                Ok(answer) => return Ok(answer),
                Err(failure) => tries.again(failure).await?,
            }
        }
    }

    /// Hands on the content of a layer, and goes on where a connection broke. Ends early, without
    /// an error, when nobody takes the pieces any more.
    pub async fn blob(
        &self,
        blob: &Descriptor,
        pieces: mpsc::Sender<Bytes>,
        progress: &Progress,
    ) -> Result<(), String> {
        let mut download = Download {
            size: blob.size(),
            received: 0,
            hasher: Hasher::like(blob.digest())?,
            pieces,
            progress,
        };
        let path = format!("blobs/{}", blob.digest());
        let mut tries = Tries::new(self.waiting.retry_delay);
        while download.received < download.size {
            let before = download.received;
            match self.part(&path, &mut download).await {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(failure) => {
                    if download.received - before >= PROGRESS {
                        tries = Tries::new(self.waiting.retry_delay);
                    }
                    tries.again(failure).await?;
                }
            }
        }
        download.hasher.check(blob.digest())
    }

    /// What one connection brings of a layer. False: nobody wants more.
    async fn part(&self, path: &str, download: &mut Download<'_>) -> Result<bool, Failure> {
        let mut response = self.get(path, download.received).await?;
        // A server that begins anew sends again what is there already.
        let partial = response.status() == StatusCode::PARTIAL_CONTENT;
        let mut known = if partial { 0 } else { download.received };
        let mut patience = Patience::new(self.waiting.stall_timeout);
        while let Some(mut piece) = patience
            .wait(response.chunk())
            .await?
            .map_err(|e| failed(&e))?
        {
            patience.received(piece.len());
            let skipped = known.min(piece.len() as u64);
            known -= skipped;
            let piece = piece.split_off(usize::try_from(skipped).unwrap_or(piece.len()));
            if !download.take(piece).await? {
                return Ok(false);
            }
        }
        if download.received < download.size {
            let (received, size) = (download.received, download.size);
            let text = format!("the connection ended after {received} of {size} bytes");
            return Err(Failure::Passing(text));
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
            let mut patience = Patience::new(self.waiting.stall_timeout);
            let response = patience.wait(request.send()).await?;
            let response = response.map_err(|error| failed(&error))?;
            match response.status() {
                status if status.is_success() => return Ok(response),
                // Tokens last for minutes only, large layers take longer.
                StatusCode::UNAUTHORIZED if !asked => {
                    asked = true;
                    let shown = self.authorize(&response).await?;
                    *self.lock() = Some(shown);
                }
                _ => return Err(self.refusal(response).await),
            }
        }
    }

    /// What an answer means that is no success.
    async fn refusal(&self, response: Response) -> Failure {
        let status = response.status();
        let delay = retry_after(response.headers());
        let body = self.body(response, MAX_ANSWER).await.unwrap_or_default();
        let said = said(&body);
        let passing = status.is_server_error()
            || matches!(
                status,
                StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT
            );
        let Endpoint {
            registry,
            repository,
            ..
        } = &self.endpoint;
        let text = match status {
            StatusCode::NOT_FOUND => format!("{registry} has no such image{said}"),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => match &self.login {
                Some(login) => format!(
                    "{registry} does not let {} read '{repository}', if there is such an \
                     image{said}",
                    login.user()
                ),
                None => format!(
                    "{registry} has no public image '{repository}'{said}; for others it needs a \
                     login, from the agent's Docker configuration or a pull secret"
                ),
            },
            StatusCode::TOO_MANY_REQUESTS => {
                format!("{registry} takes no more requests for now{said}")
            }
            _ => format!("{registry} answered {status}{said}"),
        };
        if passing {
            Failure::Passing(text).after(delay)
        } else {
            Failure::Final(text)
        }
    }

    /// A body that fits into memory.
    async fn body(&self, mut response: Response, limit: u64) -> Result<Vec<u8>, Failure> {
        let mut body = Vec::new();
        let mut patience = Patience::new(self.waiting.stall_timeout);
        while let Some(piece) = patience
            .wait(response.chunk())
            .await?
            .map_err(|e| failed(&e))?
        {
            patience.received(piece.len());
            body.extend_from_slice(&piece);
            if body.len() as u64 > limit {
                let limit = limit >> 20;
                let text = format!("the answer of the registry is larger than {limit} MiB");
                return Err(Failure::Final(text));
            }
        }
        Ok(body)
    }

    fn authorization(&self) -> Option<HeaderValue> {
        self.lock().clone()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<HeaderValue>> {
        let authorization = self.authorization.lock();
        authorization.unwrap_or_else(PoisonError::into_inner)
    }
}

/// A layer on its way.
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
            let text = format!(
                "it has more than the {} bytes that it should have",
                self.size
            );
            return Err(Failure::Final(text));
        }
        self.hasher.update(&piece);
        self.progress.received(piece.len() as u64);
        Ok(piece.is_empty() || self.pieces.send(piece).await.is_ok())
    }
}

/// The errors that a registry tells, as the end of a sentence.
fn said(body: &[u8]) -> String {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    let errors = answer["errors"].as_array().cloned().unwrap_or_default();
    let told = errors.iter().filter_map(|error| {
        let message = error["message"].as_str().filter(|text| !text.is_empty());
        message.or_else(|| error["code"].as_str())
    });
    match told.collect::<Vec<_>>().join(", ") {
        told if told.is_empty() => String::new(),
        told => format!(" ({told})"),
    }
}
