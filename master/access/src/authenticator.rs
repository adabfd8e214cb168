//! Authenticates the callers of a master by password, token or certificate (Mesos:
//! docs/authentication.md, src/authentication/http/basic_authenticator_factory.cpp).

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use arc_swap::ArcSwap;
use caprock_auth::credentials::{self, Credentials, Passwords};
use caprock_auth::policy::{Flag, Realm};
use caprock_auth::{logout, names};
use caprock_http::{Reply, reply};
use caprock_libprocess::cram_md5;
use caprock_login::{Logins, Refusal};
use caprock_master_api::headers::{DRIVER_PROOF, certified_principal, is_open};
use caprock_master_state::audit::Run;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::published::Published;
use caprock_model::opening::{Origin, Purpose};
use caprock_tls::Tls;
use http::header::WWW_AUTHENTICATE;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;

use crate::openings::Callers;

/// What the bearer token of a request proves. `bearer::admit` adds it to the request.
#[derive(Debug, Clone)]
pub struct Bearer {
    pub principal: Result<String, Refusal>,
    /// Why its holder may lack rights.
    pub warning: Option<String>,
    pub run: Option<Run>,
}

impl From<Refusal> for Bearer {
    fn from(refusal: Refusal) -> Self {
        Self {
            principal: Err(refusal),
            warning: None,
            run: None,
        }
    }
}

/// Finds the principal of a request.
#[derive(Debug, Default)]
pub struct Authenticator {
    pub passwords: Passwords,
    pub logins: Logins,
    /// The realms in which even open peers must authenticate.
    enabled: ArcSwap<Vec<Flag>>,
    authenticates_agents: AtomicBool,
    /// The text from which `logins` has its settings.
    oidc: Mutex<Option<String>>,
    pub(crate) published: Option<Arc<Published>>,
    pub(crate) tls: Option<Tls>,
    pub callers: Callers,
}

impl Authenticator {
    /// Reads the credentials that the flags name.
    pub fn new(config: &MasterConfig) -> anyhow::Result<Self> {
        let passwords = Passwords::read(config.credentials.as_deref(), config.needs_passwords())
            .context("--credentials")?;
        let this = Self {
            passwords,
            ..Self::default()
        };
        this.follow(config)?;
        Ok(this)
    }

    /// Applies the passwords, the login providers and the `--authenticate-*` flags.
    ///
    /// # Errors
    /// Fails if a setting is invalid, which then keeps its previous value.
    pub fn follow(&self, config: &MasterConfig) -> anyhow::Result<()> {
        let flags = [
            (Flag::ReadOnly, config.authenticate_http_readonly),
            (Flag::ReadWrite, config.authenticate_http_readwrite),
            (Flag::HttpFrameworks, config.authenticate_http_frameworks),
            (Flag::Frameworks, config.authenticate_frameworks),
        ];
        let enabled = flags.into_iter().filter(|(_, is_set)| *is_set);
        (self.enabled).store(Arc::new(enabled.map(|(flag, _)| flag).collect()));
        (self.authenticates_agents).store(config.authenticate_agents, Ordering::SeqCst);
        let credentials = Credentials::read(config.credentials.as_deref(), false);
        self.passwords
            .replace(credentials.context("--credentials")?);
        let mut oidc = self.oidc.lock();
        if *oidc != config.oidc {
            self.logins.load(config.oidc.as_deref()).context("--oidc")?;
            oidc.clone_from(&config.oidc);
        }
        Ok(())
    }

    /// Takes the revoked users, the logouts and the narrow openings from this registry.
    #[must_use]
    pub fn with_revocations_of(self, published: &Arc<Published>) -> Self {
        let published = Some(Arc::clone(published));
        Self { published, ..self }
    }

    /// Takes the wide opening from this process's TLS state.
    #[must_use]
    pub fn with_wide_opening_of(self, tls: &Tls) -> Self {
        let tls = Some(tls.clone());
        Self { tls, ..self }
    }

    /// Returns why the bearer token of a request was not accepted.
    pub fn refusal(parts: &Parts) -> Option<&Refusal> {
        parts.extensions.get::<Bearer>()?.principal.as_ref().err()
    }

    /// Returns why the holder of a request's valid token may lack rights.
    pub fn warning(parts: &Parts) -> Option<&str> {
        parts.extensions.get::<Bearer>()?.warning.as_deref()
    }

    /// Checks that no administrator has ended the access of this principal.
    ///
    /// # Errors
    /// Fails if the principal is revoked.
    pub fn check_not_revoked(&self, principal: &str) -> Result<(), Refusal> {
        match (self.published.as_ref()).is_some_and(|it| it.registry().is_revoked(principal)) {
            true => Err(Refusal::Invalid(format!(
                "an administrator has revoked the access of '{principal}'"
            ))),
            false => Ok(()),
        }
    }

    /// Checks that the principal has not logged out of the token with this digest.
    ///
    /// # Errors
    /// Fails if the login has ended.
    pub fn check_logged_in(&self, principal: &str, digest: &str) -> Result<(), Refusal> {
        let published = self.published.as_ref();
        if published.is_some_and(|it| it.registry().is_logged_out(principal, digest)) {
            let text = "this login has ended with a logout: log in again";
            return Err(Refusal::Invalid(text.to_owned()));
        }
        Ok(())
    }

    /// Returns whether this principal needs tokens, and is revoked or its last one has expired.
    pub fn has_expired(&self, principal: Option<&str>) -> bool {
        principal.is_some_and(|name| {
            self.logins.callers.has_expired(name, caprock_login::now())
                || self.check_not_revoked(name).is_err()
        })
    }

    /// Returns whether this is the secret of the principal.
    pub fn knows(&self, principal: &str, secret: &str) -> bool {
        let is_outdated = (self.published.as_ref()).is_some_and(|it| it.settings.lacks_logins());
        !is_outdated && self.passwords.current().has(principal, secret)
    }

    /// Returns whether any principal has a password.
    pub fn has_passwords(&self) -> bool {
        !self.passwords.current().is_empty()
    }

    /// Returns the password of a principal.
    pub fn password_of(&self, principal: &str) -> Option<String> {
        let passwords = self.passwords.current();
        passwords.secret(principal).map(str::to_owned)
    }

    /// Returns whether this request needs a principal in a realm.
    pub fn requires(&self, realm: Realm, parts: &Parts) -> bool {
        self.required_by(realm, parts).is_some()
    }

    fn required_by(&self, realm: Realm, parts: &Parts) -> Option<Flag> {
        if is_open(parts) {
            realm.required_by(&self.enabled.load())
        } else {
            realm.flags().first().copied()
        }
    }

    /// Returns the principal that a token, a password or a certificate proves.
    pub fn identify(&self, parts: &Parts) -> Option<String> {
        if let Some(Ok(principal)) = parts.extensions.get::<Bearer>().map(|it| &it.principal) {
            return Some(principal.clone());
        }
        let by_password = self.passwords.current().principal(&parts.headers);
        let by_password = by_password.filter(|name| {
            let session = logout::digest_of(&parts.headers);
            session.is_none_or(|it| self.check_logged_in(name, &it).is_ok())
        });
        by_password.or_else(|| certified_principal(parts).filter(|name| !names::is_external(name)))
    }

    /// Returns the principal of an HTTP request. As in Mesos, an open peer has none if the realm
    /// needs none. A request without credentials may get that of a narrow opening.
    ///
    /// # Errors
    /// Returns a 401 response for missing or wrong credentials.
    pub fn authenticate(&self, realm: Realm, parts: &Parts) -> Result<Option<String>, Box<Reply>> {
        self.check_plaintext(realm, parts)?;
        self.verify(realm, parts).or_else(|refusal| {
            let principal = self.opened_as(realm, parts).map(Some);
            principal.ok_or_else(|| Self::unvouched(parts).unwrap_or(refusal))
        })
    }

    fn verify(&self, realm: Realm, parts: &Parts) -> Result<Option<String>, Box<Reply>> {
        if let Some(proof) = parts.headers.get(DRIVER_PROOF)
            && realm == Realm::Scheduler
        {
            return self.authenticate_driver(&String::from_utf8_lossy(proof.as_bytes()), parts);
        }
        let Some(flag) = self.required_by(realm, parts) else {
            return Ok(None);
        };
        let principal = self.identify(parts);
        principal
            .map(Some)
            .ok_or_else(|| Self::refusal(parts).map_or_else(|| unauthorized(flag), refused))
    }

    /// Returns the principal that a Mesos agent's CRAM-MD5 proof establishes, or else that of the
    /// opening of its address.
    ///
    /// # Errors
    /// Fails if the proof is wrong, or it is missing although agents must authenticate.
    pub fn mesos_agent(
        &self,
        proof: &str,
        is_open: bool,
        address: Option<IpAddr>,
    ) -> Result<Option<String>, &'static str> {
        let origin = address.map(Origin::from).unwrap_or_default();
        let opened_as = self.principal_at(&origin, Purpose::MesosAgents);
        let is_optional = !self.authenticates_agents.load(Ordering::SeqCst) || opened_as.is_some();
        // Without agent authentication, any agent's certificate would be enough to pose as a Mesos
        // agent.
        if is_optional && !is_open && !self.is_opened(&origin, Purpose::MesosAgents) {
            return Err("admit it with `caprock cluster open ADDRESS --for mesos-agents`");
        }
        let passwords = self.passwords.current();
        match cram_md5::principal(&passwords, proof) {
            Some(principal) => Ok(Some(principal.to_owned())),
            None if is_optional && (proof.is_empty() || passwords.is_empty()) => Ok(opened_as),
            None if proof.is_empty() => {
                Err("the masters have --authenticate-agents: start the agent with --credential")
            }
            None => Err("its --credential is not in the masters' --credentials"),
        }
    }

    /// Returns the principal of a driver's proof. As in Mesos, a wrong secret is rejected even if
    /// none is required.
    fn authenticate_driver(
        &self,
        proof: &str,
        parts: &Parts,
    ) -> Result<Option<String>, Box<Reply>> {
        let is_required = self.requires(Realm::Driver, parts);
        let passwords = self.passwords.current();
        match cram_md5::principal(&passwords, proof) {
            Some(principal) => Ok(Some(principal.to_owned())),
            None if !is_required && (proof.is_empty() || passwords.is_empty()) => Ok(None),
            None => Err(unauthorized(Flag::Frameworks)),
        }
    }
}

/// Builds the response to a token that was not accepted (RFC 6750).
fn refused(refusal: &Refusal) -> Box<Reply> {
    Box::new(match refusal {
        Refusal::Unavailable(text) => reply::text(StatusCode::SERVICE_UNAVAILABLE, text),
        Refusal::Forbidden(text) => reply::text(StatusCode::FORBIDDEN, text),
        Refusal::Invalid(text) => {
            let mut reply = reply::text(StatusCode::UNAUTHORIZED, text);
            let challenge = HeaderValue::from_static("Bearer error=\"invalid_token\"");
            reply.headers_mut().insert(WWW_AUTHENTICATE, challenge);
            reply
        }
    })
}

/// Builds a 401 response with Mesos' name of the realm.
fn unauthorized(flag: Flag) -> Box<Reply> {
    let name = match flag {
        Flag::ReadOnly => "readonly",
        Flag::ReadWrite => "readwrite",
        Flag::HttpFrameworks | Flag::Frameworks | Flag::Executors => "scheduler",
    };
    let challenge = format!("Basic realm=\"mesos-master-{name}\"");
    Box::new(credentials::unauthorized(&challenge))
}

#[cfg(test)]
mod tests {
    use caprock_tls::{Mode, Peer};

    use super::*;

    fn anonymous() -> Parts {
        from_peer(Mode::Allow)
    }

    fn from_peer(mode: Mode) -> Parts {
        let (mut parts, ()) = http::Request::new(()).into_parts();
        let own = IpAddr::from([10, 0, 0, 1]);
        let peer = Peer::plain((own, 4000).into(), own, mode);
        parts.extensions.insert(peer);
        parts
    }

    #[test]
    fn peer_outside_the_opening_needs_a_principal_in_every_realm_but_the_public_one() {
        let authenticator = Authenticator::new(&MasterConfig::default()).unwrap();
        for realm in Realm::ALL {
            let closed = authenticator.authenticate(realm, &from_peer(Mode::Require));
            assert_eq!(closed.is_ok(), realm == Realm::Public, "{realm:?}");
            assert!(authenticator.authenticate(realm, &anonymous()).is_ok());
        }
    }

    fn authenticator() -> Authenticator {
        Authenticator {
            enabled: ArcSwap::from_pointee(vec![Flag::HttpFrameworks]),
            ..Authenticator::default()
        }
    }

    #[test]
    fn the_challenge_names_the_realm() {
        let error = authenticator()
            .authenticate(Realm::Scheduler, &anonymous())
            .unwrap_err();
        assert_eq!(
            error.headers()["www-authenticate"],
            "Basic realm=\"mesos-master-scheduler\""
        );
    }

    #[test]
    fn disabled_realm_needs_no_principal() {
        let passed = authenticator().authenticate(Realm::ReadOnly, &anonymous());
        assert_eq!(passed.map_err(|r| r.status()), Ok(None));
    }

    #[test]
    fn mesos_agents_must_authenticate_outside_the_opening() {
        let config = MasterConfig::default();
        for is_open in [true, false] {
            let authenticator = Authenticator::new(&config).unwrap();
            assert_eq!(
                authenticator.mesos_agent("", is_open, None).is_ok(),
                is_open
            );
        }
    }

    #[test]
    fn authentication_without_credentials_is_rejected_at_startup() {
        let config = MasterConfig {
            authenticate_http_readonly: true,
            ..MasterConfig::default()
        };
        assert!(Authenticator::new(&config).is_err());
    }

    #[test]
    fn provider_needs_no_passwords() {
        let mut config = MasterConfig {
            oidc: Some("{}".to_owned()),
            ..MasterConfig::default()
        };
        Authenticator::new(&config).unwrap();
        config.authenticate_http_readwrite = true;
        Authenticator::new(&config).unwrap();
    }

    #[test]
    fn certificate_cannot_prove_a_name_of_the_provider() {
        for (name, is_accepted) in [("ann", true), ("oidc:ann", false), ("group:ops", false)] {
            let own = IpAddr::from([10, 0, 0, 1]);
            let mut peer = Peer::plain((own, 4000).into(), own, Mode::Require);
            let certificate = caprock_tls::Certificate {
                identity: None,
                name: name.to_owned(),
                hosts: [].into(),
                serial: caprock_tls::Serial::new(&[1]),
                not_before: std::time::UNIX_EPOCH,
                not_after: std::time::UNIX_EPOCH,
            };
            peer.certificate = Some(certificate.into());
            let mut parts = anonymous();
            parts.extensions.insert(peer);
            assert_eq!(authenticator().identify(&parts).is_some(), is_accepted);
        }
    }
}
