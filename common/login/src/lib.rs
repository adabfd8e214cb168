//! Authenticates people and CI pipelines by the tokens of other issuers (OpenID Connect).
//!
//! ```text
//!   CLI, console ── POST /login ──► any master ── OAuth 2 ──► provider      (flow)
//!   CLI, console, pipeline ── Bearer token ──► every master on the way      (Logins::verify)
//! ```
//!
//! No token is stored in the log. Every master verifies tokens itself, and remembers the groups and
//! the expiry of each principal's newest one.
//!
//! Reading order: `config`, `person`, this file, `issuer` (keys), [`Callers`]. For the steps of a
//! login: [`api`], `flow`, `oauth`, `exchanges`, `cluster_token`.

pub mod api;
mod callers;
mod claims;
mod cluster_token;
mod config;
mod exchanges;
mod fetch;
mod flow;
mod issuer;
mod oauth;
mod person;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::ArcSwap;
use caprock_auth::jwt::{self, Rejected};
use caprock_auth::names::{GROUP, PERSON, PIPELINE};
use caprock_process::clock;
use serde_json::Value;
use tokio::sync::Semaphore;

pub use callers::{Caller, Callers};
pub use cluster_token::{ClusterKey, KeySource, is_cluster_token};
use config::Config;
pub use config::pipelines;
use exchanges::Exchanges;
use issuer::Issuer;

/// How often a master checks whether keys are due to be fetched.
const TICK: Duration = Duration::from_secs(1);
/// The maximum number of logins for which one master waits for the provider at a time.
const EXCHANGES_MAX: usize = 128;

/// Why a token or a step of a login is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Repeating the request does not help.
    #[error("{0}")]
    Invalid(String),
    /// The token is valid, but its holder has no access.
    #[error("{0}")]
    Forbidden(String),
    /// The issuer has not answered.
    #[error("{0}")]
    Unavailable(String),
}

impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Self {
        Self::Invalid(rejected.to_string())
    }
}

/// Converts the text of an `--oidc` file to JSON that has the contents of the files that it names.
/// Also returns the mistakes that the parser has ignored.
pub fn self_contained(text: &str, may_read_files: bool) -> anyhow::Result<(String, Vec<String>)> {
    let config = Config::parse(text, may_read_files)?;
    Ok((config.to_json().to_string(), config.mistakes))
}

/// The file of `--oidc`, and the issuers that it names, by URL.
#[derive(Debug, Default)]
struct Settings {
    config: Config,
    issuers: BTreeMap<String, Arc<Issuer>>,
}

/// The issuers that a master trusts. Without a file, there are none.
#[derive(Debug)]
pub struct Logins {
    settings: ArcSwap<Settings>,
    exchanges: Exchanges,
    turns: Arc<Semaphore>,
    /// Whether the provider has withheld a refresh token from a login without consent.
    needs_consent: AtomicBool,
    pub callers: Arc<Callers>,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            settings: ArcSwap::default(),
            exchanges: Exchanges::default(),
            turns: Arc::new(Semaphore::new(EXCHANGES_MAX)),
            needs_consent: AtomicBool::new(false),
            callers: Arc::default(),
        }
    }
}

impl Logins {
    /// Replaces the settings, and ends the logins whose settings have changed. It contacts no
    /// issuer.
    pub fn load(&self, flag: Option<&str>) -> anyhow::Result<()> {
        let config = flag.map(Config::read).transpose()?.unwrap_or_default();
        if let Some(provider) = &config.provider {
            provider.warn_of_private_accounts();
        }
        let before = self.settings.load_full();
        let has_same_trust = before.config.authorities == config.authorities;
        let mut issuers = BTreeMap::new();
        for url in config.issuers() {
            // Known keys are kept, because the issuer may be down.
            let issuer = match before.issuers.get(url).filter(|_| has_same_trust) {
                Some(known) => {
                    known.note_client(None);
                    Arc::clone(known)
                }
                None => Arc::new(Issuer::new(url, &config.authorities)?),
            };
            issuers.insert(url.to_owned(), issuer);
        }
        let now = Arc::new(Settings { config, issuers });
        self.settings.store(Arc::clone(&now));
        let (before, now) = (&before.config, &now.config);
        self.callers.end(|name| match name.strip_prefix(PIPELINE) {
            Some(name) => !before.rules_of(name).eq(now.rules_of(name)),
            None => name.starts_with(PERSON) && before.provider != now.provider,
        });
        Ok(())
    }

    /// Returns whether people can log in.
    pub fn has_provider(&self) -> bool {
        self.settings.load().config.provider.is_some()
    }

    /// Returns whether the file says which of the provider's accounts may log in.
    pub fn selects_people(&self) -> bool {
        let settings = self.settings.load();
        let provider = settings.config.provider.as_ref();
        provider.is_some_and(|it| {
            it.required_domains.is_some()
                || it.required_hosted_domains.is_some()
                || it.required_groups.is_some()
        })
    }

    /// Returns why no token can match a name that has the prefix of a person, group or pipeline.
    pub fn why_no_token_matches(&self, name: &str) -> Option<&'static str> {
        let settings = self.settings.load();
        if let Some(pipeline) = name.strip_prefix(PIPELINE) {
            let is_unknown = settings.config.rules_of(pipeline).next().is_none();
            return is_unknown.then_some("the masters' --oidc has no pipeline with this name");
        }
        match &settings.config.provider {
            Some(provider) => provider.why_nobody_has(name.strip_prefix(PERSON)?),
            None => (name.starts_with(PERSON) || name.starts_with(GROUP))
                .then_some("the masters have no login provider in --oidc"),
        }
    }

    /// Returns why this master cannot use some of the issuers.
    pub fn failures(&self) -> Vec<String> {
        let settings = self.settings.load();
        let issuers = settings.issuers.values();
        issuers.filter_map(|issuer| issuer.failure()).collect()
    }

    /// Returns the port on which the provider expects the CLI, or 0 for any.
    pub fn redirect_port(&self) -> u16 {
        let settings = self.settings.load();
        let provider = settings.config.provider.as_ref();
        provider.map_or(0, |provider| provider.redirect_port)
    }

    /// Keeps the keys of all issuers current, so that a withdrawn key stops working and a new
    /// leader needs no issuer.
    pub async fn keep_keys(&self) {
        loop {
            let settings = self.settings.load_full();
            let fetches = settings.issuers.values().map(|it| it.fetch_if_due());
            futures::future::join_all(fetches).await;
            self.callers.forget_old(now());
            self.exchanges.forget_old();
            tokio::time::sleep(TICK).await;
        }
    }

    /// Returns the caller that a token proves, and notes its groups.
    pub async fn verify(&self, token: &str) -> Result<Caller, Refusal> {
        let settings = self.settings.load_full();
        let claimed: Value = jwt::unverified(token).ok_or(Rejected::Malformed)?;
        let url = claimed["iss"].as_str().ok_or(Rejected::Malformed)?;
        let issuer = settings.issuers.get(url).ok_or_else(|| {
            let url: String = url.chars().take(200).collect();
            Refusal::Invalid(format!(
                "the masters' --oidc does not list the issuer {url:?}"
            ))
        })?;
        // Unverified claims only select the entry, which then checks the verified ones.
        let entry = settings.config.entry_for(url, &claimed)?;
        let claims = issuer.verify(token, entry.audience()).await?;
        self.accept(entry.caller(token, &claims)?)
    }

    fn accept(&self, caller: Caller) -> Result<Caller, Refusal> {
        if caller.expires <= now() {
            return Err(Rejected::Expired.into());
        }
        if self.callers.note(&caller) && !caller.principal.starts_with(PERSON) {
            let (principal, subject) = (&caller.principal, caller.run.as_deref());
            tracing::info!(principal, subject, "accepted a new token of a pipeline");
        }
        Ok(caller)
    }
}

/// Returns the seconds since the Unix epoch.
pub fn now() -> u64 {
    u64::try_from(clock::wall().0 / 1000).unwrap_or_default()
}
