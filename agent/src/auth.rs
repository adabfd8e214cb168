//! Authenticates the callers of an agent: operators by password or certificate, executors by the
//! token that they were launched with (Mesos: docs/authentication.md, docs/authorization.md).

use std::time::Duration;

use anyhow::Context;
use caprock_auth::credentials::{self, Passwords};
use caprock_auth::policy::{Flag, Realm};
use caprock_auth::token::{Claims, Key};
use caprock_http::{Reply, reply};
use caprock_pki::MasterList;
use caprock_process::{doubtful_files, source};
use caprock_tls::{Peer, Tls};
use http::{Extensions, HeaderMap, StatusCode};

use crate::checkpoint_store::CheckpointStore;
use crate::config::AgentConfig;
use crate::passwords::{PasswordCheck, Proved};

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// An operator, or an executor without a token. It has a principal if it had to authenticate.
    Operator(Option<String>),
    Executor(ExecutorClaims),
}

impl Caller {
    /// Returns the principal that ACLs are checked against. Executors have none.
    pub fn principal(&self) -> Option<&str> {
        match self {
            Self::Operator(principal) => principal.as_deref(),
            Self::Executor(_) => None,
        }
    }
}

/// The claims of an executor's token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecutorClaims {
    pub framework: String,
    pub executor: String,
    pub container: String,
}

impl ExecutorClaims {
    /// Signs a token with these claims.
    pub fn token(&self, key: &Key) -> String {
        let claims = [
            ("fid", &self.framework),
            ("eid", &self.executor),
            ("cid", &self.container),
        ];
        let claims = claims.map(|(name, value)| (name.to_owned(), value.clone()));
        key.sign(&Claims::from(claims))
    }

    fn of(mut claims: Claims) -> Option<Self> {
        Some(Self {
            framework: claims.remove("fid")?,
            executor: claims.remove("eid")?,
            container: claims.remove("cid")?,
        })
    }
}

/// Returns the key that signs the tokens of tasks and executors: that of `--jwt-secret-key`, or a
/// generated one. The agent stores either, so that tokens stay valid when the flag is removed.
pub fn signing_key(config: &AgentConfig, store: &CheckpointStore) -> anyhow::Result<Key> {
    let given = config.jwt_secret_key.as_deref().map(source::read_bytes);
    let given = given.transpose().context("--jwt-secret-key")?;
    let stored = store.signing_key()?;
    let secret = match given.or_else(|| stored.clone()) {
        Some(secret) => secret,
        None => caprock_pki::random::<32>()?.to_vec(),
    };
    if stored.as_ref() != Some(&secret) {
        store.note_signing_key(&secret)?;
    }
    Ok(Key::new(&secret))
}

/// Builds the 401 response of the executor API.
pub fn unknown_executor(has_token: bool) -> Box<Reply> {
    let invalid = r#", error="invalid_token", error_description="The token is not valid""#;
    let invalid = if has_token { invalid } else { "" };
    let challenge = format!("Bearer realm=\"mesos-agent-executor\"{invalid}");
    Box::new(credentials::unauthorized(&challenge))
}

/// Authenticates the sender of a request.
#[derive(Debug)]
pub struct Authenticator {
    pub passwords: PasswordCheck,
    pub key: Key,
    /// The realms in which even open peers must authenticate.
    enabled: Vec<Flag>,
}

impl Authenticator {
    /// Reads the files that the settings name.
    pub fn new(
        config: &AgentConfig,
        key: Key,
        masters: MasterList,
        tls: Tls,
    ) -> anyhow::Result<Self> {
        let on = config.authenticate_http_readonly || config.authenticate_http_readwrite;
        let own = Passwords::read(config.http_credentials.as_deref(), on)
            .context("--http-credentials")?;
        doubtful_files::tolerate("--http-credentials", own.current().mistakes());
        let flags = [
            (Flag::ReadOnly, config.authenticate_http_readonly),
            (Flag::ReadWrite, config.authenticate_http_readwrite),
            (Flag::Executors, config.authenticate_http_executors),
        ];
        let enabled = flags.into_iter().filter(|(_, is_set)| *is_set);
        Ok(Self {
            passwords: PasswordCheck::new(own, masters, tls),
            key,
            enabled: enabled.map(|(flag, _)| flag).collect(),
        })
    }

    /// Authenticates the caller of a request, and also returns the password that it has proved.
    /// Executors also use the operator API, to launch nested containers.
    ///
    /// An executor without a token passes, unless `--authenticate-http-executors` is set. The
    /// executor API then checks its connection, because that depends on the executor that it names.
    ///
    /// # Errors
    /// Returns the 401 response, or 503 if no master can verify the password.
    pub async fn authenticate(
        &self,
        realm: Realm,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<(Caller, Option<Proved>), Box<Reply>> {
        let peer = extensions.get::<Peer>();
        let is_open = peer.is_some_and(Peer::is_open);
        let required = if is_open {
            realm.required_by(&self.enabled)
        } else {
            realm.flags().first().copied()
        };
        let Some(required) = required else {
            return Ok((Caller::Operator(None), None));
        };
        let token = credentials::token(headers, "bearer");
        let claims = token.and_then(|token| self.key.verify(token));
        if let Some(claims) = claims.and_then(ExecutorClaims::of) {
            return Ok((Caller::Executor(claims), None));
        }
        if realm == Realm::Executor {
            if token.is_some() || self.enabled.contains(&Flag::Executors) {
                return Err(unknown_executor(token.is_some()));
            }
            return Ok((Caller::Operator(None), None));
        }
        let certified = peer.and_then(Peer::principal);
        let proved = match self.passwords.check(headers).await {
            Err(error) if certified.is_none() => {
                let status = StatusCode::SERVICE_UNAVAILABLE;
                return Err(reply::retry_later(status, error.to_string(), Duration::ZERO).into());
            }
            checked => checked.ok().flatten(),
        };
        let by_password = proved.as_ref().map(|it| it.principal.clone());
        if let Some(principal) = by_password.or(certified) {
            return Ok((Caller::Operator(Some(principal)), proved));
        }
        let name = match required {
            Flag::ReadOnly => "readonly",
            _ => "readwrite",
        };
        let challenge = format!("Basic realm=\"mesos-agent-{name}\"");
        Err(Box::new(credentials::unauthorized(&challenge)))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use caprock_tls::Mode;
    use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};

    use super::*;

    fn authenticator(config: &AgentConfig) -> anyhow::Result<Authenticator> {
        let tls = Tls::new(Mode::Require)?;
        Authenticator::new(config, Key::new(b"secret"), MasterList::default(), tls)
    }

    /// Returns the caller, or the challenge of the refusal.
    async fn caller(
        config: &AgentConfig,
        (mode, realm): (Mode, Realm),
        authorization: Option<&str>,
    ) -> Result<Caller, String> {
        let headers = authorization.map(|it| (AUTHORIZATION, it.parse().unwrap()));
        let headers = HeaderMap::from_iter(headers);
        let (mut extensions, own) = (Extensions::new(), IpAddr::from([10, 0, 0, 1]));
        extensions.insert(Peer::plain((own, 4000).into(), own, mode));
        let authenticator = authenticator(config).unwrap();
        let found = authenticator.authenticate(realm, &headers, &extensions);
        let challenge = |it: Box<Reply>| it.headers()[WWW_AUTHENTICATE].to_str().unwrap().into();
        found.await.map(|(caller, _)| caller).map_err(challenge)
    }

    #[tokio::test]
    async fn executors_authenticate_with_their_token() {
        let mut config = AgentConfig::default();
        let claims = ExecutorClaims {
            framework: "F0".into(),
            executor: "e1".into(),
            container: "c1".into(),
        };
        let bearer = |secret: &[u8]| format!("Bearer {}", claims.token(&Key::new(secret)));
        for realm in [Realm::Executor, Realm::ReadWrite] {
            let found = caller(&config, (Mode::Require, realm), Some(&bearer(b"secret"))).await;
            assert_eq!(found, Ok(Caller::Executor(claims.clone())));
        }
        let closed = (Mode::Require, Realm::Executor);
        let forged = caller(&config, closed, Some(&bearer(b"other"))).await;
        assert!(forged.unwrap_err().contains("invalid_token"));
        config.authenticate_http_executors = true;
        let refused = caller(&config, (Mode::Allow, Realm::Executor), None).await;
        assert_eq!(
            refused.unwrap_err(),
            "Bearer realm=\"mesos-agent-executor\""
        );
    }

    #[tokio::test]
    async fn only_an_open_peer_needs_no_password() {
        let mut config = AgentConfig {
            http_credentials: Some(r#"[{"principal": "alice", "secret": "wonder"}]"#.into()),
            ..AgentConfig::default()
        };
        for realm in [Realm::ReadOnly, Realm::Query, Realm::ReadWrite] {
            assert!(caller(&config, (Mode::Require, realm), None).await.is_err());
            let open = caller(&config, (Mode::Allow, realm), None).await;
            assert_eq!(open, Ok(Caller::Operator(None)));
        }
        config.authenticate_http_readonly = true;
        let reading = (Mode::Allow, Realm::ReadOnly);
        assert!(caller(&config, reading, None).await.is_err());
        // The header encodes `alice:wonder`.
        let alice = caller(&config, reading, Some("Basic YWxpY2U6d29uZGVy")).await;
        assert_eq!(alice, Ok(Caller::Operator(Some("alice".into()))));
        config.http_credentials = None;
        assert!(authenticator(&config).is_err());
    }

    #[test]
    fn tokens_stay_valid_after_a_restart_and_without_the_flag() {
        let dir = tempfile::tempdir().unwrap();
        let token = |flag: Option<String>| {
            let config = AgentConfig {
                jwt_secret_key: flag,
                ..AgentConfig::default()
            };
            let store = CheckpointStore::open(dir.path()).unwrap();
            signing_key(&config, &store).unwrap().sign(&Claims::new())
        };
        assert_eq!(token(None), token(None));
        let file = dir.path().join("key");
        std::fs::write(&file, "secret").unwrap();
        let expected = Key::new(b"secret").sign(&Claims::new());
        assert_eq!(token(Some(file.display().to_string())), expected);
        assert_eq!(token(None), expected);
    }
}
