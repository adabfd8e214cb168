//! The settings of both sides of a connection, which may be replaced at any time.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use rustls::client::Resumption;
use rustls::crypto::ring;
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
use crate::trust::{Clients, Expected, Servers, Trust};

/// curl and browsers speak HTTP/1.1 here, as on a port without TLS; clients of gRPC know only the
/// other.
const PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"h2"];
/// Sessions with one server that can be resumed.
const SESSIONS: usize = 8;
/// Timers do not follow a step of the wall clock, so expiry is also checked at this interval.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// What a process speaks, and asks of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Plain text only.
    Off,
    /// TLS with everybody who knows it, plain text with the others.
    #[default]
    Allow,
    /// TLS only, with processes of the own cluster only.
    Require,
}

impl Mode {
    /// The name on the command line.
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

impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let modes = [Self::Off, Self::Allow, Self::Require];
        let named = modes.into_iter().find(|mode| mode.as_str() == text);
        named.ok_or_else(|| format!("'{text}' is none of off, allow, require"))
    }
}

/// Certificates that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the private key does not belong to the certificate")]
    OtherKey,
    #[error("no certificate could be made: {0}")]
    SelfMade(#[from] rcgen::Error),
    #[error("{}", crate::explain::cause(.0))]
    Rustls(#[from] Error),
}

/// TLS of a process. Clones share everything.
#[derive(Debug, Clone)]
pub struct Tls {
    pub(crate) shared: Arc<Shared>,
    /// Whether processes of this machine may speak plain text, whatever the mode.
    pub(crate) plain_from_here: bool,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) mode: Mode,
    /// What files say, and what the cluster says.
    sources: Mutex<(Material, Material)>,
    pub(crate) now: watch::Sender<Arc<Settings>>,
    pub(crate) complaints: Complaints,
}

/// What follows from one [`Material`].
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) trust: Arc<Trust>,
    /// The own certificate; none if nobody else has signed it.
    own: Option<(Certificate, Arc<SingleCertAndKey>)>,
}

impl Tls {
    /// TLS with a certificate that this process makes for itself: until there is a better one,
    /// connections are encrypted but not authenticated.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn new(mode: Mode) -> Result<Self, TlsError> {
        let settings = Settings::new(&Material::default())?;
        Ok(Self {
            shared: Arc::new(Shared {
                mode,
                sources: Mutex::default(),
                now: watch::Sender::new(Arc::new(settings)),
                complaints: Complaints::default(),
            }),
            plain_from_here: false,
        })
    }

    /// Lets processes of this machine speak plain text even where TLS is required.
    #[must_use]
    pub fn with_plain_text_from_here(self) -> Self {
        Self {
            plain_from_here: true,
            ..self
        }
    }

    /// What this process asks of others.
    pub fn mode(&self) -> Mode {
        self.shared.mode
    }

    /// Who this process is, by its certificate.
    pub fn identity(&self) -> Option<Identity> {
        let settings = self.settings();
        let (certificate, _) = settings.own.as_ref()?;
        certificate.identity.clone()
    }

    /// When the own certificate ends, in seconds since 1970; 0 without one.
    pub fn certificate_end(&self) -> f64 {
        let end = self.settings().own.as_ref().map(|(own, _)| own.not_after);
        let since = end.and_then(|end| end.duration_since(std::time::UNIX_EPOCH).ok());
        since.unwrap_or_default().as_secs_f64()
    }

    /// Uses the certificates that the cluster has given from now on; those of files stay in force
    /// beside them. Connections stay open unless their peer is no longer trusted.
    ///
    /// # Errors
    /// They are no certificates, or the key is that of another one. Nothing has changed then.
    pub fn replace(&self, material: Material) -> Result<(), TlsError> {
        self.change(|(_, cluster)| *cluster = material)
    }

    /// Uses the certificates of files from now on, before those that the cluster gives.
    ///
    /// # Errors
    /// As for [`Self::replace`].
    pub fn replace_files(&self, material: Material) -> Result<(), TlsError> {
        self.change(|(files, _)| *files = material)
    }

    /// What is in force, from both sources: for a child process that speaks in this one's name.
    pub fn material(&self) -> Material {
        let sources = self.shared.sources.lock();
        let sources = sources.unwrap_or_else(PoisonError::into_inner);
        sources.0.over(&sources.1)
    }

    fn change(&self, change: impl FnOnce(&mut (Material, Material))) -> Result<(), TlsError> {
        let sources = self.shared.sources.lock();
        let mut sources = sources.unwrap_or_else(PoisonError::into_inner);
        let mut changed = sources.clone();
        change(&mut changed);
        let settings = Settings::new(&changed.0.over(&changed.1))?;
        *sources = changed;
        self.shared.now.send_replace(Arc::new(settings));
        Ok(())
    }

    /// Returns, with the reason, when the certificate of this peer is revoked or expires, or when
    /// its CA is retired.
    pub async fn distrusted(&self, peer: &Peer) -> &'static str {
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

    /// Logs once in a while that a peer was refused something.
    pub fn note_refusal(&self, peer: &Peer, reason: &str) {
        let complaint = format!("{} {reason}", peer.address.ip());
        if self.shared.complaints.is_due(&complaint) {
            tracing::warn!("{} was refused: {reason}", peer.address);
        }
    }

    /// Connects to processes with this role, wherever they run. Their addresses have no scheme, or
    /// `http://`: what is spoken is for the mode to say. Without TLS it is plain text towards those
    /// that know nothing else.
    pub fn link(&self, role: Role) -> Connector {
        Connector::new(self.clone(), Expected::Role(role))
    }

    /// Connects to the hosts of URLs: with TLS to `https://`, else in plain text unless this
    /// process knows whom to trust.
    pub fn client(&self) -> Connector {
        Connector::new(self.clone(), Expected::Host)
    }

    pub(crate) fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.shared.now.borrow())
    }
}

impl Settings {
    fn new(material: &Material) -> Result<Self, TlsError> {
        let provider = Arc::new(ring::default_provider());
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
        // Sessions are kept by the clients, sealed; one ticket is enough for one connection.
        server.ticketer = ring::Ticketer::new()?;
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

    /// The settings for connections to one server.
    pub(crate) fn client(&self, expected: Expected, anybody: bool) -> Result<ClientConfig, Error> {
        let provider = Arc::new(ring::default_provider());
        let trust = match anybody || self.trust.has_authorities() {
            true => Arc::clone(&self.trust),
            // As curl does without --cacert.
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

/// A certificate that proves nothing.
fn self_made() -> Result<OwnCertificate, rcgen::Error> {
    let made = rcgen::generate_simple_self_signed(["caprock".to_owned()])?;
    Ok(OwnCertificate {
        chain: vec![made.cert.into()],
        key: PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()).into(),
    })
}
