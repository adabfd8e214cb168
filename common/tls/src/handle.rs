//! The settings of both sides of a connection, which may be replaced at any time.

use std::collections::VecDeque;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use ipnet::IpNet;
use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, Error, ServerConfig};
use tokio::sync::watch;

use crate::certificate::Certificate;
use crate::connect::Connector;
use crate::explain::Complaints;
use crate::identity::{Identity, Role};
use crate::material::{Material, OwnCertificate};
use crate::peer::Peer;
use crate::sources::{self, Sources};
use crate::trust::{Clients, Expected, Servers, Trust};
use crate::validity::Validity;

/// HTTP/1.1 comes first, so that curl and browsers use it as on a plaintext port. gRPC clients
/// offer only HTTP/2.
const PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"h2"];
/// The number of resumable sessions per server.
const SESSIONS: usize = 8;
/// Timers do not follow a step of the wall clock, so expiry is also checked at this interval.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Whether a process, or one of its connections, uses and requires TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Plaintext only.
    Off,
    /// TLS with peers that support it, and plaintext with the others.
    Allow,
    /// TLS only, and only with processes of the same cluster.
    #[default]
    Require,
}

impl Mode {
    /// Returns the name on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Allow => "allow",
            Self::Require => "require",
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A text that names no [`Mode`].
#[derive(Debug, thiserror::Error)]
#[error("invalid TLS mode '{0}': expected off, allow or require")]
pub struct BadMode(String);

impl FromStr for Mode {
    type Err = BadMode;

    fn from_str(text: &str) -> Result<Self, BadMode> {
        let modes = [Self::Off, Self::Allow, Self::Require];
        let named = modes.into_iter().find(|mode| mode.as_str() == text);
        named.ok_or_else(|| BadMode(text.to_owned()))
    }
}

/// An error from loading certificates.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the private key does not belong to the certificate")]
    OtherKey,
    #[error("cannot create a certificate: {0}")]
    SelfMade(#[from] rcgen::Error),
    #[error("{}", crate::explain::cause(.0))]
    Rustls(#[from] Error),
}

/// The TLS state of a process, shared by all clones.
#[derive(Debug, Clone)]
pub struct Tls {
    pub(crate) shared: Arc<Shared>,
    /// Whether local processes may use plaintext in any mode.
    pub(crate) plain_from_here: bool,
    /// Networks whose hosts may use plaintext in any mode.
    plain_networks: Arc<[IpNet]>,
    /// Whether connections to the sources of narrow openings may use plaintext.
    plain_to_narrow: bool,
}

#[derive(Debug)]
pub(crate) struct Shared {
    /// The value of `--tls`.
    flag: Option<Mode>,
    /// Whether this process has joined through a wide opening, which it may not know.
    has_joined_openly: AtomicBool,
    pub(crate) openings: Arc<watch::Sender<Sources>>,
    /// The material from files, and the material from the cluster.
    sources: Mutex<(Material, Material)>,
    pub(crate) now: watch::Sender<Arc<Settings>>,
    file_validity: watch::Sender<Option<Validity>>,
    pub(crate) complaints: Complaints,
    /// The rejected plaintext requests, oldest first.
    pub(crate) rejected: Mutex<VecDeque<(IpAddr, String, Instant)>>,
}

/// The settings derived from one [`Material`].
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) trust: Arc<Trust>,
    /// This process's certificate, or `None` if it is self-signed.
    own: Option<(Certificate, Arc<SingleCertAndKey>)>,
}

impl Tls {
    /// Sets up TLS with a self-signed certificate. Until it is replaced, connections are encrypted
    /// but not authenticated. Every source is open, unless the mode is [`Mode::Require`]; masters,
    /// agents and gateways use [`crate::Flags::start`] instead.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn new(mode: Mode) -> Result<Self, TlsError> {
        Self::with_sources(Some(mode), Arc::new(watch::Sender::new(Sources::all())))
    }

    /// Sets up TLS without this process's certificates, but with its mode and its openings.
    ///
    /// # Errors
    /// Fails like [`Self::new`].
    pub fn without_certificates(&self) -> Result<Self, TlsError> {
        Self::with_sources(self.shared.flag, Arc::clone(&self.shared.openings))
    }

    pub(crate) fn with_sources(
        flag: Option<Mode>,
        openings: Arc<watch::Sender<Sources>>,
    ) -> Result<Self, TlsError> {
        if flag == Some(Mode::Require) {
            openings.send_modify(|sources| {
                sources.open.clear();
                sources.users.clear();
            });
        }
        let settings = Settings::new(&Material::default())?;
        Ok(Self {
            shared: Arc::new(Shared {
                flag,
                has_joined_openly: AtomicBool::new(false),
                openings,
                sources: Mutex::default(),
                now: watch::Sender::new(Arc::new(settings)),
                file_validity: watch::Sender::new(None),
                complaints: Complaints::default(),
                rejected: Mutex::default(),
            }),
            plain_from_here: false,
            plain_networks: Arc::default(),
            plain_to_narrow: false,
        })
    }

    /// Lets local processes use plaintext even if TLS is required.
    #[must_use]
    pub fn with_plain_text_from_here(self) -> Self {
        Self {
            plain_from_here: true,
            ..self
        }
    }

    /// Lets connections from and to these networks use plaintext even if TLS is required. The
    /// server must restrict the requests of such a [`Peer`].
    #[must_use]
    pub fn with_plaintext_networks(self, networks: &[IpNet]) -> Self {
        Self {
            plain_networks: networks.into(),
            ..self
        }
    }

    /// Lets connections to the sources of narrow openings use plaintext, such as the responses to a
    /// Mesos agent.
    #[must_use]
    pub fn with_plaintext_to_narrow_sources(self) -> Self {
        Self {
            plain_to_narrow: true,
            ..self
        }
    }

    /// Replaces the networks of the wide opening, unless `--tls require` cancels it. Connections
    /// of the sources that leave it are closed.
    pub fn set_open(&self, networks: &[IpNet]) {
        if self.shared.flag != Some(Mode::Require) {
            let replace = |sources: &mut Sources| {
                std::mem::replace(&mut sources.open, networks.to_vec()) != networks
            };
            self.shared.openings.send_if_modified(replace);
        }
    }

    /// Lets this process connect to servers that it cannot verify, until it has a certificate or
    /// unless it has `--tls require`. It opens no source.
    pub fn note_open_join(&self) {
        self.shared.has_joined_openly.store(true, Ordering::Relaxed);
    }

    /// Returns the networks of the wide opening.
    pub fn open_networks(&self) -> Vec<IpNet> {
        self.shared.openings.borrow().open.clone()
    }

    /// Returns whether any source is open.
    pub fn has_wide_opening(&self) -> bool {
        self.shared.openings.borrow().has_wide_opening()
    }

    /// Replaces the sources of narrow openings. They may use plaintext, but their [`Peer`] is not
    /// open, so the server must restrict their requests. The plaintext connections of a removed
    /// source are closed.
    pub fn set_narrow_sources(&self, networks: &[IpNet]) {
        let replace = |sources: &mut Sources| {
            std::mem::replace(&mut sources.narrow, networks.to_vec()) != networks
        };
        self.shared.openings.send_if_modified(replace);
    }

    /// Returns the mode for connections from this address, whichever user makes them.
    pub fn mode_from(&self, host: IpAddr) -> Mode {
        if sources::contains(&self.shared.openings.borrow().open, host) {
            self.open_mode()
        } else {
            Mode::Require
        }
    }

    /// Returns the mode of an open peer.
    pub fn open_mode(&self) -> Mode {
        self.shared.flag.unwrap_or(Mode::Allow)
    }

    /// Returns whether this peer may use plaintext.
    pub(crate) fn allows_plaintext_from(&self, peer: &Peer) -> bool {
        let host = peer.address.ip();
        peer.is_open()
            || (self.plain_from_here && peer.is_local)
            || sources::contains(&self.plain_networks, host)
            || sources::contains(&self.shared.openings.borrow().narrow, host)
    }

    /// Returns the mode for a connection to this host.
    pub(crate) fn mode_to(&self, host: IpAddr) -> Mode {
        let (mode, has_certificate) = (self.mode(), self.settings().has_certificate());
        let openings = self.shared.openings.borrow();
        let is_listed = sources::contains(&self.plain_networks, host)
            || (self.plain_to_narrow && sources::contains(&openings.narrow, host));
        // A process that has joined without a token cannot verify a server, wherever it is.
        let is_outside = self.shared.flag.is_none() && has_certificate && !openings.covers(host);
        match mode {
            Mode::Off => Mode::Off,
            _ if is_listed => Mode::Allow,
            _ if is_outside => Mode::Require,
            mode => mode,
        }
    }

    /// Returns the mode of the process: that of `--tls`, or else [`Mode::Require`] unless it has a
    /// wide opening. It says nothing about a request; ask [`Peer::is_open`] for that.
    pub fn mode(&self) -> Mode {
        match self.shared.flag {
            Some(mode) => mode,
            None if self.has_wide_opening() => Mode::Allow,
            None if self.shared.has_joined_openly.load(Ordering::Relaxed) => Mode::Allow,
            None => Mode::Require,
        }
    }

    /// Returns the identity in this process's certificate.
    pub fn identity(&self) -> Option<Identity> {
        let settings = self.settings();
        let (certificate, _) = settings.own.as_ref()?;
        certificate.identity.clone()
    }

    /// Returns the expiry time of this process's certificate in seconds since 1970, or 0 if it has
    /// none.
    pub fn certificate_end(&self) -> f64 {
        let end = self.settings().own.as_ref().map(|(own, _)| own.not_after);
        let since = end.and_then(|end| end.duration_since(std::time::UNIX_EPOCH).ok());
        since.unwrap_or_default().as_secs_f64()
    }

    /// Switches to these certificates from the cluster. Certificates from files remain in use too.
    /// Connections stay open unless their peer is no longer trusted.
    ///
    /// # Errors
    /// Fails without any change if the certificates are invalid or the key does not match.
    pub fn replace(&self, material: Material) -> Result<(), TlsError> {
        self.change(|(_, cluster)| *cluster = material)
    }

    /// Switches to these certificates from files, which take precedence over the cluster's.
    ///
    /// # Errors
    /// Fails like [`Self::replace`].
    pub fn replace_files(&self, material: Material) -> Result<(), TlsError> {
        let validity = material.validity().filter(|_| self.mode() != Mode::Off);
        self.change(|(files, _)| *files = material)?;
        let replace = |current: &mut _| std::mem::replace(current, validity) != validity;
        self.shared.file_validity.send_if_modified(replace);
        Ok(())
    }

    /// Follows the validity of the certificate from files, if this process uses one.
    pub fn file_validity(&self) -> watch::Receiver<Option<Validity>> {
        self.shared.file_validity.subscribe()
    }

    /// Returns the merged material from both sources, for a child process that acts on behalf of
    /// this one.
    pub fn material(&self) -> Material {
        let sources = self.shared.sources.lock();
        sources.0.over(&sources.1)
    }

    fn change(&self, change: impl FnOnce(&mut (Material, Material))) -> Result<(), TlsError> {
        let mut sources = self.shared.sources.lock();
        let mut changed = sources.clone();
        change(&mut changed);
        let settings = Settings::new(&changed.0.over(&changed.1))?;
        *sources = changed;
        self.shared.now.send_replace(Arc::new(settings));
        Ok(())
    }

    /// Returns, with the reason, when the connection of this peer must be closed: its certificate
    /// is revoked or expires, its CA is retired, or its source loses its opening.
    pub async fn distrusted(&self, peer: &Peer) -> &'static str {
        tokio::select! {
            reason = self.certificate_distrusted(peer) => reason,
            () = self.opening_lost(peer) => "its source has lost its opening",
        }
    }

    /// Returns the peer of a connection for its next request. It is open while its source is in the
    /// wide opening.
    pub fn current(&self, peer: &Peer) -> Peer {
        let mut current = peer.clone();
        if !peer.is_open_by_user {
            current.mode = self.mode_from(peer.address.ip());
        }
        current
    }

    /// Returns the senders of recently rejected plaintext requests, with their paths and times.
    pub fn rejected_plaintext(&self) -> Vec<(IpAddr, String, Instant)> {
        self.shared.rejected.lock().iter().cloned().collect()
    }

    async fn opening_lost(&self, peer: &Peer) {
        // Reconnecting would interrupt Raft and the agents' sessions, which need no opening.
        let role = peer.identity().map(Identity::role);
        if peer.is_open_by_user || matches!(role, Some(Role::Master | Role::Agent)) {
            return std::future::pending().await;
        }
        let (mut openings, host) = (self.shared.openings.subscribe(), peer.address.ip());
        // A scheduler may lose its tasks with its connection, so one that has a narrow opening
        // stays connected. Its later requests are judged by `Self::current`.
        let is_narrow = || sources::contains(&self.shared.openings.borrow().narrow, host);
        let mut was_open = peer.is_open();
        loop {
            let is_open = self.mode_from(host) != Mode::Require;
            was_open |= is_open;
            let needs_none = !was_open && (peer.is_encrypted || self.allows_plaintext_from(peer));
            if !(is_open || needs_none || is_narrow()) || openings.changed().await.is_err() {
                return;
            }
        }
    }

    async fn certificate_distrusted(&self, peer: &Peer) -> &'static str {
        let Some(chain) = &peer.chain else {
            return std::future::pending().await;
        };
        let mut settings = self.shared.now.subscribe();
        loop {
            let trust = Arc::clone(&settings.borrow_and_update().trust);
            if let Some(reason) = trust.reason_to_close(chain) {
                return reason;
            }
            drop(trust);
            let left = chain.expires.duration_since(SystemTime::now());
            let wait = left.unwrap_or_default().min(EXPIRY_CHECK_INTERVAL);
            // A change and a timeout both lead to another check. This handle owns the sender.
            drop(tokio::time::timeout(wait, settings.changed()).await);
        }
    }

    /// Logs, with rate limiting, that a peer's request was denied.
    pub fn note_refusal(&self, peer: &Peer, reason: &str) {
        let complaint = format!("{} {reason}", peer.address.ip());
        if self.shared.complaints.is_due(&complaint) {
            tracing::warn!(peer = %peer.address, %reason, "denied a request");
        }
    }

    /// Returns a connector for processes with this role, at any host. Their addresses have no
    /// scheme or `http://`; the TLS mode selects the protocol, and may allow plaintext for peers
    /// without TLS.
    pub fn link(&self, role: Role) -> Connector {
        Connector::new(self.clone(), Expected::Role(role))
    }

    /// Returns a connector for URLs. It uses TLS for `https://` or if this process has trusted CAs,
    /// and plaintext otherwise.
    pub fn client(&self) -> Connector {
        Connector::new(self.clone(), Expected::Host)
    }

    pub(crate) fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.shared.now.borrow())
    }
}

impl Settings {
    fn new(material: &Material) -> Result<Self, TlsError> {
        let provider = Arc::new(crate::provider());
        let load = |own: OwnCertificate| {
            let key = CertifiedKey::from_der(own.chain, own.key, &provider);
            key.map_err(|error| match error {
                Error::InconsistentKeys(_) => TlsError::OtherKey,
                error => TlsError::Rustls(error),
            })
        };
        let own = match material.own.clone() {
            Some(own) => {
                let key = load(own)?;
                let certificate = Certificate::read(key.end_entity_cert()?);
                let mut certificate = certificate.map_err(Error::InvalidCertificate)?;
                certificate.identify(&material.roles);
                Some((certificate, Arc::new(SingleCertAndKey::from(key))))
            }
            None => None,
        };
        let shown = match &own {
            Some((_, key)) => Arc::clone(key),
            None => Arc::new(SingleCertAndKey::from(load(self_made()?)?)),
        };
        let identity = own.as_ref().and_then(|(own, _)| own.identity.as_ref());
        let cluster = identity.map(|identity| identity.cluster().to_owned());
        let trust = Arc::new(Trust::new(material, cluster, Arc::clone(&provider))?);
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::new(Clients(Arc::clone(&trust))))
            .with_cert_resolver(shown);
        server.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
        // Clients keep their sessions as encrypted tickets, and each connection needs only one.
        server.ticketer = aws_lc_rs::Ticketer::new()?;
        server.send_tls13_tickets = 1;
        Ok(Self {
            server: Arc::new(server),
            trust,
            own,
        })
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.own.is_some()
    }

    /// Builds the settings for connections to one server.
    pub(crate) fn client(&self, expected: Expected, anybody: bool) -> Result<ClientConfig, Error> {
        let provider = Arc::new(crate::provider());
        let trust = match anybody || self.trust.has_authorities() {
            true => Arc::clone(&self.trust),
            // Use the system's CAs, as curl does without --cacert.
            false => Arc::new(Trust::of_this_machine(Arc::clone(&provider))),
        };
        let verifier = Servers {
            trust,
            expected,
            anybody,
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.own {
            Some((_, key)) => builder.with_client_cert_resolver(Arc::clone(key) as _),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::in_memory_sessions(SESSIONS);
        Ok(config)
    }
}

/// Creates a self-signed certificate, which authenticates nothing.
fn self_made() -> Result<OwnCertificate, rcgen::Error> {
    // Every process and command makes one, and rcgen's default of P-384 takes milliseconds.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let parameters = rcgen::CertificateParams::new(["caprock".to_owned()])?;
    Ok(OwnCertificate {
        chain: vec![parameters.self_signed(&key)?.into()],
        key: PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
    })
}
