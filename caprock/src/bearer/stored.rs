//! The tokens that `caprock login` has stored, and their refresh.

use std::fs::{File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_auth::names;
use caprock_client::{ClientError, Operator};
use caprock_login::api::{LoginProgress, LoginStep, LoginTokens};
use caprock_login::now;
use caprock_process::atomic_file::{self, Survives};
use caprock_tls::certificate::names_issuer;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::connection::Connection;
use crate::{block_on, output};

const FILE: &str = "login.json";
/// How long commands with a valid token wait before they repeat a refresh that has failed.
const RETRY_SECONDS: u64 = 30;
/// How long one request waits for the provider. The refresh continues on the masters.
const WAIT_SECONDS: u64 = 2;
/// How long a command without a valid token waits for the provider.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(30);

/// A login through the provider. Times are seconds since the Unix epoch, on this machine's clock.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Stored {
    pub principal: String,
    pub token: String,
    pub refresh_token: Option<String>,
    pub refresh_at: u64,
    pub expires_at: u64,
    masters: Vec<String>,
    /// The trusted CAs, in base64 DER.
    authorities: Vec<String>,
    /// Whether they are the cluster's own, which every refresh updates.
    has_own_ca: bool,
    /// The binary that wrote the file. The Python package runs it to refresh the login.
    program: Option<PathBuf>,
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
        let mut stored = Self {
            masters: Connection::current().masters.clone(),
            has_own_ca: trusted.iter().any(|it| is_own_ca(it, &tokens)),
            authorities: trusted.iter().map(|der| STANDARD.encode(der)).collect(),
            ..Self::default()
        };
        stored.update(tokens);
        stored
    }

    fn update(&mut self, tokens: LoginTokens) {
        (self.principal, self.token) = (tokens.principal, tokens.token);
        let program = std::env::current_exe().ok();
        self.program = program.filter(|path| path.to_str().is_some());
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

    /// Deletes the stored login, and returns its file if there was one.
    pub fn delete(directory: &Path) -> anyhow::Result<Option<PathBuf>> {
        // A refresh that is in flight would write the file again.
        let _lock = lock(directory)?;
        let path = directory.join(FILE);
        if !path.exists() {
            return Ok(None);
        }
        std::fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))?;
        Ok(Some(path))
    }

    fn write(&self, directory: &Path) -> anyhow::Result<()> {
        let path = directory.join(FILE);
        atomic_file::replace(&path, &serde_json::to_vec(self)?, Survives::PowerFailure)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns whether the token will last for the next request.
    fn is_valid(&self) -> bool {
        now() + 1 < self.expires_at
    }

    /// Returns the current tokens of this login, and refreshes them if that is due. Commands take
    /// turns, because a provider may end a login whose refresh token is used twice.
    pub fn current(&self, directory: &Path, masters: &Operator) -> anyhow::Result<Self> {
        let load = || {
            let is_same = |it: &Self| {
                names::same(&it.principal, &self.principal) && it.is_for_these_masters()
            };
            let stored = Self::load(directory)?.filter(is_same);
            stored.context("the login was deleted or replaced by another")
        };
        let lock = open(directory)?;
        let locked = match lock.try_lock() {
            Err(TryLockError::WouldBlock) => match load()? {
                stored if stored.is_valid() => return Ok(stored),
                _ => lock.lock(),
            },
            tried => tried.map_err(Into::into),
        };
        locked.with_context(|| cannot_lock(directory))?;
        let mut stored = load()?;
        if now() < stored.refresh_at && stored.is_valid() {
            return Ok(stored);
        }
        // A failure is only a warning, because the token may still be valid, and because some
        // commands need no cluster.
        match block_on(stored.refresh(masters))? {
            Ok(Some(tokens)) => {
                stored.update(tokens);
                return stored.write(directory).map(|()| stored);
            }
            Ok(None) => {}
            Err(error) => warn(&error.context("cannot refresh your login")),
        }
        let pause = match stored.is_valid() {
            true => stored.expires_at.saturating_sub(now()) / 2,
            false => RETRY_SECONDS,
        };
        stored.refresh_at = now() + pause.clamp(1, RETRY_SECONDS);
        // Other commands must not wait for the provider again.
        if stored.can_refresh()
            && let Err(error) = stored.write(directory)
        {
            warn(&error);
        }
        Ok(stored)
    }

    /// Asks for new tokens. While the current one is valid, a slow provider is no error.
    async fn refresh(&self, masters: &Operator) -> anyhow::Result<Option<LoginTokens>> {
        let Some(refresh_token) = self.refresh_token.clone() else {
            return Ok(None);
        };
        let refresh = LoginStep::Refresh {
            refresh_token,
            wait_seconds: Some(WAIT_SECONDS),
        };
        let started = Instant::now();
        loop {
            match step(masters, &refresh).await? {
                LoginProgress::Done(tokens) => return Ok(Some(tokens)),
                LoginProgress::Wait { .. } if self.is_valid() => return Ok(None),
                LoginProgress::Wait { .. } if started.elapsed() < REFRESH_TIMEOUT => {}
                LoginProgress::Wait { .. } => bail!("the login provider does not answer"),
                _ => bail!("the master's answer to a refresh is invalid"),
            }
        }
    }
}

/// Returns whether a CA belongs to the cluster that has sent these tokens, and not, for example, to
/// a proxy. The previous CA counts even if it is retired, because it still verifies the masters.
fn is_own_ca(authority: &[u8], tokens: &LoginTokens) -> bool {
    let has_signed = |cross: &String| {
        let cross = STANDARD.decode(cross);
        cross.is_ok_and(|cross| names_issuer(&cross, authority))
    };
    tokens.authorities.contains(&STANDARD.encode(authority))
        || tokens.cross_certificate.as_ref().is_some_and(has_signed)
}

fn warn(error: &anyhow::Error) {
    eprintln!("warning: {}", output::visible(&format!("{error:#}")));
}

/// Waits until no other command changes the login in this directory.
pub fn lock(directory: &Path) -> anyhow::Result<File> {
    let file = open(directory)?;
    file.lock().with_context(|| cannot_lock(directory))?;
    Ok(file)
}

/// Returns the file whose lock a command holds while it changes the login in this directory.
pub fn open(directory: &Path) -> anyhow::Result<File> {
    let mut builder = std::fs::DirBuilder::new();
    let created = builder.recursive(true).mode(0o700).create(directory);
    let file = created.and_then(|()| File::open(directory));
    file.with_context(|| cannot_lock(directory))
}

fn cannot_lock(directory: &Path) -> String {
    format!("cannot lock {}", directory.display())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use caprock_pki::Authority;

    use super::*;

    #[test]
    fn login_follows_the_cluster_from_its_current_or_retired_ca_but_from_no_other() {
        let create = |previous| Authority::new("shop", previous, SystemTime::now()).unwrap();
        let (retired, other) = (create(None), create(None));
        let current = create(Some(&retired));
        for (trusted, kept) in [(&current, &current), (&retired, &current), (&other, &other)] {
            let tokens = LoginTokens {
                principal: "oidc:ann".to_owned(),
                token: "token".to_owned(),
                refresh_token: None,
                needs_consent: false,
                expires_in_seconds: 60,
                refresh_in_seconds: 30,
                authorities: vec![STANDARD.encode(current.certificate())],
                cross_certificate: current.cross_certificate().map(|it| STANDARD.encode(it)),
            };
            let stored = Stored::new(tokens, std::slice::from_ref(trusted.certificate()));
            assert_eq!(stored.authorities().unwrap(), [kept.certificate().clone()]);
        }
    }
}
