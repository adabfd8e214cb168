//! Fetches and keeps the endpoints and the keys of an issuer (OpenID Connect Discovery).

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use arc_swap::ArcSwapOption;
use caprock_auth::jwt::{Expected, KeySet, Rejected};
use rustls::pki_types::CertificateDer;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::{Refusal, fetch};

/// The minimum time between two fetches. Anybody can cause one, with a token of an unknown key.
const FETCH_PAUSE: Duration = Duration::from_secs(2);
/// How long a request waits for a fetch, which continues without it.
const FETCH_WAIT: Duration = Duration::from_secs(5);
const FETCH_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Another master may perform the next login, so this one would never learn of a repair.
const REFUSAL_REPORTED: Duration = Duration::from_secs(15 * 60);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The discovery document. Issuers of CI tokens have no endpoints.
#[derive(Debug, Deserialize)]
pub(crate) struct Metadata {
    issuer: String,
    jwks_uri: String,
    pub authorization_endpoint: Option<String>,
    pub token_endpoint: Option<String>,
    pub device_authorization_endpoint: Option<String>,
    pub userinfo_endpoint: Option<String>,
    pub code_challenge_methods_supported: Option<Vec<String>>,
    pub scopes_supported: Option<Vec<String>>,
    pub token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Debug)]
pub(crate) struct Published {
    pub metadata: Metadata,
    keys: KeySet,
}

#[derive(Debug)]
struct Attempt {
    started: Instant,
    ended: Instant,
    result: Result<Arc<Published>, Refusal>,
}

#[derive(Debug)]
pub(crate) struct Issuer {
    url: String,
    pub client: fetch::Client,
    /// The result of the last successful fetch. It stays in use during an outage.
    published: ArcSwapOption<Published>,
    last: Mutex<Option<Attempt>>,
    /// Why the last fetch has failed, if it has.
    failure: ArcSwapOption<String>,
    /// When the issuer last refused the client with this ID, unless it has accepted it since.
    refused_client: ArcSwapOption<(Instant, String)>,
}

impl Issuer {
    pub fn new(url: &str, authorities: &[CertificateDer<'static>]) -> anyhow::Result<Self> {
        Ok(Self {
            url: url.to_owned(),
            client: fetch::Client::new(url, authorities)?,
            published: ArcSwapOption::empty(),
            last: Mutex::new(None),
            failure: ArcSwapOption::empty(),
            refused_client: ArcSwapOption::empty(),
        })
    }

    /// Returns the claims of a valid token. Only a token of an unknown key waits for the issuer.
    pub async fn verify(self: &Arc<Self>, token: &str, audience: &str) -> Result<Value, Refusal> {
        let verify = |published: &Published| {
            let expected = Expected {
                issuer: &self.url,
                audience,
                now: crate::now(),
            };
            published.keys.verify(token, expected)
        };
        match self.published.load_full().map(|known| verify(&known)) {
            None | Some(Err(Rejected::UnknownKey)) => Ok(verify(&*self.fetch().await?)?),
            Some(verified) => Ok(verified?),
        }
    }

    pub async fn published(self: &Arc<Self>) -> Result<Arc<Published>, Refusal> {
        match self.published.load_full() {
            Some(known) => Ok(known),
            None => self.fetch().await,
        }
    }

    /// Returns why this master cannot use the issuer.
    pub fn failure(&self) -> Option<String> {
        self.failure.load().as_deref().cloned().or_else(|| {
            let refused = self.refused_client.load_full()?;
            let (url, (at, client)) = (&self.url, &*refused);
            (at.elapsed() < REFUSAL_REPORTED)
                .then(|| format!("{url} does not accept the client '{client}' or its secret"))
        })
    }

    /// Notes that the issuer has refused this client, or with `None` that it has accepted one.
    pub fn note_client(&self, refused: Option<&str>) {
        let refused = refused.map(|client| Arc::new((Instant::now(), client.to_owned())));
        self.refused_client.store(refused);
    }

    pub async fn fetch_if_due(self: &Arc<Self>) {
        let is_old = |last: &Attempt| {
            let interval = match last.result {
                Ok(_) => FETCH_INTERVAL,
                Err(_) => RETRY_INTERVAL,
            };
            last.ended.elapsed() >= interval
        };
        // The lock is taken while a fetch is in flight.
        let is_due = (self.last.try_lock()).is_ok_and(|last| last.as_ref().is_none_or(is_old));
        if is_due {
            // A failure has been logged.
            self.fetch().await.ok();
        }
    }

    /// Returns what the issuer publishes now. Concurrent callers share one request, and wait for
    /// its turn instead of failing, so that invalid tokens cannot keep a new key out.
    async fn fetch(self: &Arc<Self>) -> Result<Arc<Published>, Refusal> {
        // A caller that disconnects must not cancel the request that others wait for.
        let this = Arc::clone(self);
        let fetching = tokio::spawn(async move { this.fetch_in_turn().await });
        let Ok(fetched) = tokio::time::timeout(FETCH_WAIT, fetching).await else {
            let text = format!(
                "cannot fetch the keys of {}: it has not answered yet",
                self.url
            );
            return Err(Refusal::Unavailable(text));
        };
        fetched.map_err(|error| Refusal::Unavailable(error.to_string()))?
    }

    async fn fetch_in_turn(&self) -> Result<Arc<Published>, Refusal> {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        if let Some(last) = &*last {
            if last.started >= asked || (last.ended >= asked && last.result.is_err()) {
                return last.result.clone();
            }
            tokio::time::sleep_until(last.started + FETCH_PAUSE).await;
        }
        let had_failed = last.as_ref().is_some_and(|last| last.result.is_err());
        let (started, issuer) = (Instant::now(), &self.url);
        let result = self.download().await.map(Arc::new).map_err(|error| {
            Refusal::Unavailable(format!("cannot fetch the keys of {issuer}: {error:#}"))
        });
        let attempt = last.insert(Attempt {
            started,
            ended: Instant::now(),
            result,
        });
        let failure = attempt.result.as_ref().err();
        self.failure
            .store(failure.map(|it| Arc::new(it.to_string())));
        match &attempt.result {
            Ok(published) => self.published.store(Some(Arc::clone(published))),
            Err(_) if had_failed => {}
            Err(error) => tracing::warn!(issuer, %error, "an issuer of tokens is unavailable"),
        }
        if had_failed && attempt.result.is_ok() {
            tracing::info!(issuer, "an issuer of tokens is available again");
        }
        attempt.result.clone()
    }

    async fn download(&self) -> anyhow::Result<Published> {
        let base = self.url.trim_end_matches('/');
        let url = format!("{base}/.well-known/openid-configuration");
        let metadata: Metadata = self.client.get(&url).await?;
        ensure!(
            metadata.issuer == self.url,
            "it calls itself '{}'; write exactly that in --oidc",
            metadata.issuer
        );
        let keys: KeySet = self.client.get(&metadata.jwks_uri).await?;
        ensure!(!keys.is_empty(), "{} has no usable key", metadata.jwks_uri);
        Ok(Published { metadata, keys })
    }
}
