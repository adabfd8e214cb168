//! The tokens that `caprock login` has stored, and their refresh.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_client::{ClientError, Operator};
use caprock_login::api::{LoginProgress, LoginStep, LoginTokens};
use caprock_login::now;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::connection::Connection;
use crate::{block_on, output};

const FILE: &str = "login.json";
/// How long a running command waits before it repeats a refresh that has failed.
const RETRY_SECONDS: u64 = 15;

/// A login through the provider. Times are seconds since the Unix epoch, on this machine's clock.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Stored {
    pub principal: String,
    pub token: String,
    refresh_token: Option<String>,
    pub refresh_at: u64,
    pub expires_at: u64,
    masters: Vec<String>,
    /// The trusted CAs, in base64 DER.
    authorities: Vec<String>,
    /// Whether they are the cluster's own, which every refresh updates.
    has_own_ca: bool,
}

/// Performs one step of a login.
pub async fn step(masters: &Operator, step: &LoginStep) -> anyhow::Result<LoginProgress> {
    let body = match masters
        .post_path("/login", serde_json::to_string(step)?)
        .await
    {
        // As a client's error, it would come with the advice to log in.
        Err(ClientError::Status {
            status: 403, text, ..
        }) => bail!("{}", output::visible(&text)),
        answer => answer?,
    };
    serde_json::from_slice(&body).context("the master's answer to a login is invalid")
}

impl Stored {
    /// Describes a new login at this command's masters, which were verified with these CAs.
    pub fn new(tokens: LoginTokens, trusted: &[CertificateDer<'_>]) -> Self {
        let authorities: Vec<_> = trusted.iter().map(|der| STANDARD.encode(der)).collect();
        let mut stored = Self {
            masters: Connection::current().masters.clone(),
            has_own_ca: !authorities.is_empty()
                && authorities.iter().any(|it| tokens.authorities.contains(it)),
            authorities,
            ..Self::default()
        };
        stored.update(tokens);
        stored
    }

    fn update(&mut self, tokens: LoginTokens) {
        (self.principal, self.token) = (tokens.principal, tokens.token);
        self.refresh_token = tokens.refresh_token.or(self.refresh_token.take());
        self.refresh_at = now().saturating_add(tokens.refresh_in_seconds);
        self.expires_at = now().saturating_add(tokens.expires_in_seconds);
        if self.has_own_ca && !tokens.authorities.is_empty() {
            self.authorities = tokens.authorities;
        }
    }

    pub fn can_refresh(&self) -> bool {
        self.refresh_token.is_some()
    }

    pub fn authorities(&self) -> anyhow::Result<Vec<CertificateDer<'static>>> {
        let decoded = self
            .authorities
            .iter()
            .map(|it| Ok(STANDARD.decode(it)?.into()));
        decoded
            .collect::<anyhow::Result<_>>()
            .context("the stored login has an invalid CA")
    }

    /// Returns whether the masters of this command may see the tokens. Unlike a certificate, a
    /// token would let another cluster act as the user.
    pub fn is_for_these_masters(&self) -> bool {
        let Connection { masters, login, .. } = Connection::current();
        (self.has_own_ca && login.ca_file.is_none())
            || (masters.is_empty() == self.masters.is_empty()
                && masters.iter().all(|address| self.masters.contains(address)))
    }

    pub fn load(directory: &Path) -> anyhow::Result<Option<Self>> {
        let path = directory.join(FILE);
        if !path.exists() {
            return Ok(None);
        }
        let stored = serde_json::from_str(&caprock_process::source::read_file(&path)?).ok();
        let damaged = || format!("{} is damaged: delete it, and log in", path.display());
        stored.with_context(damaged).map(Some)
    }

    /// Replaces the stored login.
    pub fn store(&self, directory: &Path) -> anyhow::Result<()> {
        let _lock = lock(directory)?;
        self.write(directory)
    }

    fn write(&self, directory: &Path) -> anyhow::Result<()> {
        let write = || {
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.as_file().sync_all()?;
            file.persist(directory.join(FILE))?;
            std::io::Result::Ok(())
        };
        write().with_context(|| format!("cannot write {}", directory.join(FILE).display()))
    }

    /// Returns the current tokens of this login, and refreshes them if that is due. Commands take
    /// turns, because a provider may end a login whose refresh token is used twice.
    pub fn current(&self, directory: &Path, masters: &Operator) -> anyhow::Result<Self> {
        let _lock = lock(directory)?;
        let is_same = |it: &Self| it.principal == self.principal && it.is_for_these_masters();
        let stored = Self::load(directory)?.filter(is_same);
        let mut stored = stored.context("the login was deleted or replaced by another")?;
        if now() < stored.refresh_at {
            return Ok(stored);
        }
        // A failure is only a warning, because the token may still be valid, and because some
        // commands need no cluster.
        if let Some(refresh_token) = stored.refresh_token.clone() {
            match block_on(step(masters, &LoginStep::Refresh { refresh_token }))? {
                Ok(LoginProgress::Done(tokens)) => {
                    stored.update(tokens);
                    return stored.write(directory).map(|()| stored);
                }
                Ok(_) => bail!("the master's answer to a refresh is invalid"),
                Err(error) => {
                    let cause = format!("{error:#}");
                    eprintln!(
                        "warning: cannot refresh your login: {}",
                        output::visible(&cause)
                    );
                }
            }
        }
        stored.refresh_at = now() + RETRY_SECONDS;
        Ok(stored)
    }
}

fn lock(directory: &Path) -> anyhow::Result<File> {
    let mut builder = std::fs::DirBuilder::new();
    let created = builder.recursive(true).mode(0o700).create(directory);
    let file = created.and_then(|()| File::open(directory));
    let locked = file.and_then(|file| file.lock().map(|()| file));
    locked.with_context(|| format!("cannot lock {}", directory.display()))
}
