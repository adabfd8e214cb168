//! Authenticates the callers of an agent: operators by password or certificate, executors by the
//! token that they were launched with (Mesos: docs/authentication.md, docs/authorization.md).

use std::net::SocketAddr;

use anyhow::{Context, bail};
use caprock_auth::credentials::{self, Passwords};
use caprock_auth::policy::{self, Flag, Realm};
use caprock_auth::token::{Claims, Key};
use caprock_http::Reply;
use caprock_process::invalid_setting::InvalidSetting;
use caprock_process::{doubtful_files, source};
use caprock_tls::{Mode, Peer};
use http::{Extensions, HeaderMap};

use crate::config::AgentConfig;

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// An operator, with a principal if authentication is on.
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

/// Authenticates the sender of a request.
#[derive(Debug, Default)]
pub struct Authenticator {
    pub passwords: Passwords,
    enabled: Vec<Flag>,
    executors: Option<Key>,
}

impl Authenticator {
    /// Reads the files that the settings name.
    pub fn new(config: &AgentConfig) -> anyhow::Result<Self> {
        let on = config.authenticate_http_readonly || config.authenticate_http_readwrite;
        let passwords = Passwords::read(config.http_credentials.as_deref(), on)
            .context("--http-credentials")?;
        doubtful_files::tolerate("--http-credentials", passwords.current().mistakes());
        let key = config.jwt_secret_key.as_deref();
        let key = key.map(|value| source::read_bytes(value).map(|key| Key::new(&key)));
        let key = key.transpose().context("--jwt-secret-key")?;
        if config.authenticate_http_executors && key.is_none() {
            let text = "--authenticate-http-executors needs --jwt-secret-key";
            bail!(InvalidSetting(text.into()));
        }
        let tls = config.tls.mode() == Mode::Require;
        let flags = [
            (Flag::ReadOnly, tls || config.authenticate_http_readonly),
            (Flag::ReadWrite, tls || config.authenticate_http_readwrite),
            (Flag::Executors, config.authenticate_http_executors),
        ];
        let enabled = flags.into_iter();
        let enabled = enabled.filter_map(|(flag, is_set)| is_set.then_some(flag));
        Ok(Self {
            passwords,
            enabled: enabled.collect(),
            executors: key.filter(|_| config.authenticate_http_executors),
        })
    }

    /// Warns if anonymous callers can launch containers.
    pub fn warn_if_open(&self, listen: SocketAddr) {
        if Realm::ReadWrite.required_by(&self.enabled).is_none() {
            let fix = "start the agent with --tls require, or with --http-credentials and \
                       --authenticate-http-readwrite";
            let as_root = rustix::process::geteuid().is_root();
            policy::warn_of_anonymous_commands(listen, as_root, fix);
        }
    }

    /// Returns the key of executors' tokens, if executors have to authenticate.
    pub fn executor_key(&self) -> Option<&Key> {
        self.executors.as_ref()
    }

    /// Authenticates the caller of a request. Executors also use the operator API, to launch nested
    /// containers.
    ///
    /// # Errors Returns the 401 response.
    pub fn authenticate(
        &self,
        realm: Realm,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<Caller, Box<Reply>> {
        let peer = extensions.get::<Peer>();
        let name = match realm.required_by(&self.enabled) {
            None => return Ok(Caller::Operator(None)),
            Some(Flag::ReadOnly) => "mesos-agent-readonly",
            Some(Flag::Executors) => "mesos-agent-executor",
            Some(_) => "mesos-agent-readwrite",
        };
        let token = credentials::token(headers, "bearer");
        if let (Some(key), Some(token)) = (&self.executors, token)
            && let Some(claims) = key.verify(token).and_then(ExecutorClaims::of)
        {
            return Ok(Caller::Executor(claims));
        }
        if realm == Realm::Executor {
            let invalid = r#", error="invalid_token", error_description="The token is not valid""#;
            let invalid = token.map_or("", |_| invalid);
            let challenge = format!("Bearer realm=\"{name}\"{invalid}");
            return Err(Box::new(credentials::unauthorized(&challenge)));
        }
        let proved = self.passwords.current().principal(headers);
        match proved.or_else(|| peer?.principal()) {
            Some(principal) => Ok(Caller::Operator(Some(principal))),
            None => {
                let challenge = format!("Basic realm=\"{name}\"");
                Err(Box::new(credentials::unauthorized(&challenge)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};

    use super::*;

    fn with(value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, value.parse().unwrap());
        headers
    }

    #[test]
    fn executors_authenticate_with_their_token() {
        let key = Key::new(b"secret");
        let authenticator = Authenticator {
            executors: Some(key.clone()),
            enabled: vec![Flag::ReadWrite, Flag::Executors],
            ..Authenticator::default()
        };
        let claims = ExecutorClaims {
            framework: "F0".into(),
            executor: "e1".into(),
            container: "c1".into(),
        };
        let headers = with(&format!("Bearer {}", claims.token(&key)));
        for realm in [Realm::Executor, Realm::ReadWrite] {
            let caller = authenticator
                .authenticate(realm, &headers, &Extensions::new())
                .unwrap();
            assert_eq!(caller, Caller::Executor(claims.clone()));
        }
        let refused =
            authenticator.authenticate(Realm::Executor, &HeaderMap::new(), &Extensions::new());
        let challenge = refused.unwrap_err().headers()[WWW_AUTHENTICATE].clone();
        assert_eq!(challenge, "Bearer realm=\"mesos-agent-executor\"");
        let forged = with(&format!("Bearer {}", claims.token(&Key::new(b"other"))));
        let refused = authenticator
            .authenticate(Realm::Executor, &forged, &Extensions::new())
            .unwrap_err();
        let challenge = refused.headers()[WWW_AUTHENTICATE].to_str().unwrap();
        assert!(challenge.contains("invalid_token"), "{challenge}");
    }

    #[test]
    fn operators_authenticate_with_their_password() {
        let list = r#"[{"principal": "alice", "secret": "wonder"}]"#;
        let authenticator = Authenticator {
            passwords: Passwords::read(Some(list), true).unwrap(),
            enabled: vec![Flag::ReadOnly],
            ..Authenticator::default()
        };
        let status = |realm, headers: &HeaderMap| {
            let caller = authenticator.authenticate(realm, headers, &Extensions::new());
            caller.map_err(|reply| reply.status().as_u16())
        };
        assert_eq!(status(Realm::ReadOnly, &HeaderMap::new()), Err(401));
        // The header encodes `alice:wonder`.
        let headers = with("Basic YWxpY2U6d29uZGVy");
        let alice = Caller::Operator(Some("alice".into()));
        assert_eq!(status(Realm::ReadOnly, &headers), Ok(alice));
        assert_eq!(
            status(Realm::ReadWrite, &HeaderMap::new()),
            Ok(Caller::Operator(None))
        );
        assert_eq!(
            status(Realm::Executor, &HeaderMap::new()),
            Ok(Caller::Operator(None))
        );
    }

    #[test]
    fn authentication_requires_its_credential_and_key_files() {
        let config = AgentConfig {
            authenticate_http_readonly: true,
            ..AgentConfig::default()
        };
        assert!(Authenticator::new(&config).is_err());
        let config = AgentConfig {
            authenticate_http_executors: true,
            ..AgentConfig::default()
        };
        assert!(Authenticator::new(&config).is_err());
    }
}
