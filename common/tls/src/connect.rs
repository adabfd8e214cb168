//! The client side of a connection, for hyper and tonic.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use http::Uri;
use http::uri::Scheme;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower::Service;

use crate::explain;
use crate::handle::{Mode, Settings, Tls};
use crate::stream::{ClientGuard, Stream};
use crate::trust::{Expected, Side};

/// The default timeout for connecting, and separately for the handshake.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long plaintext is used for a server without TLS before TLS is tried again, in case it was
/// upgraded.
const PLAIN_TEXT_FOR: Duration = Duration::from_secs(5);
/// The maximum number of remembered servers.
const SERVERS_MAX: usize = 4_096;

type BoxError = Box<dyn StdError + Send + Sync>;

/// Makes connections. Clones share the sessions that can be resumed.
#[derive(Debug, Clone)]
pub struct Connector {
    tls: Tls,
    expected: Expected,
    timeout: Duration,
    only_tls: bool,
    carries_credentials: bool,
    falls_back_on_any_error: bool,
    servers: Arc<Mutex<Servers>>,
}

/// Per-server state, by `host:port`.
#[derive(Debug, Default)]
struct Servers {
    /// The settings with which the sessions were created.
    settings: Option<Arc<Settings>>,
    /// The key also says whether any server is accepted, which changes with the openings.
    sessions: BTreeMap<(String, bool), Arc<ClientConfig>>,
    plain: BTreeMap<String, Instant>,
}

/// The protocol to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Language {
    Plain,
    /// TLS, with a fallback to plaintext for servers that do not support it.
    Either,
    Tls,
}

impl Connector {
    pub(crate) fn new(tls: Tls, expected: Expected) -> Self {
        Self {
            tls,
            expected,
            timeout: TIMEOUT,
            only_tls: false,
            carries_credentials: false,
            falls_back_on_any_error: false,
            servers: Arc::default(),
        }
    }

    /// Returns the TLS state that the connections use.
    pub fn tls(&self) -> &Tls {
        &self.tls
    }

    /// Sets the timeout for connecting, and separately for the handshake. Neither includes the
    /// lookup of a name.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Falls back to plaintext, if it is allowed, after any failed handshake. A Mesos agent that
    /// lacks TLS closes the connection without a response, and one that has it may share no cipher.
    #[must_use]
    pub fn with_fallback_on_any_error(mut self) -> Self {
        self.falls_back_on_any_error = true;
        self
    }

    /// Makes connections for passwords and tokens: a server on another machine must use TLS, and is
    /// verified.
    #[must_use]
    pub fn for_credentials(mut self) -> Self {
        self.carries_credentials = true;
        self
    }

    /// Uses TLS and verifies the server, even if the wide opening includes it.
    #[must_use]
    pub fn with_tls_only(mut self) -> Self {
        self.only_tls = true;
        self
    }

    /// Strips `https://` from the addresses. If any address has it, TLS is required for all of
    /// them.
    #[must_use]
    pub fn with_addresses(mut self, addresses: &[String]) -> (Self, Vec<String>) {
        let bare = |address: &String| {
            let bare = address.strip_prefix("https://");
            bare.unwrap_or(address).to_owned()
        };
        let bare: Vec<String> = addresses.iter().map(bare).collect();
        self.only_tls |= bare != addresses;
        (self, bare)
    }

    /// Connects to the host and port of a URL.
    ///
    /// # Errors
    /// Fails if the server is unreachable or has the wrong identity.
    pub async fn connect(self, to: Uri) -> Result<Stream, BoxError> {
        let address = to.authority().map_or_else(String::new, ToString::to_string);
        if self.tls.mode() == Mode::Off && to.scheme() == Some(&Scheme::HTTPS) {
            let text = format!("https://{address} requires TLS, but --tls is off");
            return Err(io::Error::other(text).into());
        }
        let tcp = self.dial(&to, &address).await?;
        let mut language = self.language(&to, &address, tcp.peer_addr()?.ip());
        if self.carries_credentials && !is_within_this_machine(&tcp)? {
            language = Language::Tls;
        }
        if language == Language::Plain {
            return Ok(Stream::plain(tcp));
        }
        let handshake = self.handshake(&to, &address, language, tcp);
        let handshake = tokio::time::timeout(self.timeout, handshake);
        let error = match handshake.await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error,
            Err(_) => io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out"),
        };
        let falls_back = self.falls_back_on_any_error || explain::is_plain_text(&error);
        if language == Language::Either && falls_back {
            self.servers.lock().remember_plain(address.clone());
            return Ok(Stream::plain(self.dial(&to, &address).await?));
        }
        let Some(cause) = explain::of_tls(&error).map(explain::cause) else {
            return Err(error.into());
        };
        let complaints = &self.tls.shared.complaints;
        if complaints.is_due(&format!("{address} {cause}")) {
            tracing::warn!(%address, %cause, "cannot establish a TLS connection");
        }
        Err(io::Error::new(error.kind(), cause).into())
    }

    async fn dial(&self, to: &Uri, address: &str) -> io::Result<TcpStream> {
        let default_port = match to.port_u16() {
            Some(_) => "",
            None if to.scheme() == Some(&Scheme::HTTPS) => ":443",
            None => ":80",
        };
        caprock_resolver::connect(&format!("{address}{default_port}"), self.timeout).await
    }

    async fn handshake(
        &self,
        to: &Uri,
        address: &str,
        language: Language,
        tcp: TcpStream,
    ) -> io::Result<Stream> {
        let settings = self.tls.settings();
        let trust = &settings.trust;
        let config = self.config(&settings, address, language);
        let config = config.map_err(io::Error::other)?;
        let host = to.host().unwrap_or_default();
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(io::Error::other)?;
        let is_closed = self.tls.mode_from(tcp.peer_addr()?.ip()) == Mode::Require;
        let stream = TlsConnector::from(config).connect(name, tcp).await?;
        let chain = stream.get_ref().1.peer_certificates().and_then(|chain| {
            let first = crate::Certificate::read(chain.first()?).ok()?;
            let was_verified =
                language == Language::Tls || (first.identity.is_some() && trust.has_authorities());
            was_verified.then(|| trust.remember(Side::Server, chain, &first))
        });
        let shared = Arc::clone(&self.tls.shared);
        let needs_certificate = is_closed && !settings.has_certificate();
        let guard = chain.map(|chain| ClientGuard::new(&shared, chain, needs_certificate));
        Ok(Stream::called(stream, address.to_owned(), shared, guard))
    }

    fn language(&self, to: &Uri, address: &str, host: IpAddr) -> Language {
        let link = matches!(self.expected, Expected::Role(_));
        match (self.tls.mode_to(host), to.scheme() == Some(&Scheme::HTTPS)) {
            (_, true) | (Mode::Require, _) => Language::Tls,
            (Mode::Allow, false) if self.only_tls => Language::Tls,
            // A client that is configured with CAs must not fall back to an unauthenticated server.
            (Mode::Allow, false) if !link && self.tls.settings().trust.has_authorities() => {
                Language::Tls
            }
            (Mode::Allow, false) if link && !self.servers.lock().is_plain(address) => {
                Language::Either
            }
            (Mode::Off | Mode::Allow, false) => Language::Plain,
        }
    }

    /// Returns the settings for one server, which hold its sessions.
    fn config(
        &self,
        settings: &Arc<Settings>,
        address: &str,
        language: Language,
    ) -> Result<Arc<ClientConfig>, rustls::Error> {
        let mut servers = self.servers.lock();
        let current = servers.settings.as_ref();
        if !current.is_some_and(|current| Arc::ptr_eq(current, settings)) {
            servers.sessions.clear();
            servers.settings = Some(Arc::clone(settings));
        }
        // Settings that accept any server must never be used for one that has to be verified.
        let key = (address.to_owned(), language == Language::Either);
        if let Some(config) = servers.sessions.get(&key) {
            return Ok(Arc::clone(config));
        }
        let config = settings.client(self.expected, language == Language::Either)?;
        let config = Arc::new(config);
        if servers.sessions.len() >= SERVERS_MAX {
            servers.sessions.clear();
        }
        let kept = Arc::clone(&config);
        servers.sessions.insert(key, kept);
        Ok(config)
    }
}

fn is_within_this_machine(tcp: &TcpStream) -> io::Result<bool> {
    let server = tcp.peer_addr()?.ip().to_canonical();
    Ok(server.is_loopback() || server == tcp.local_addr()?.ip().to_canonical())
}

impl Servers {
    fn is_plain(&self, address: &str) -> bool {
        let since = self.plain.get(address);
        since.is_some_and(|since| since.elapsed() < PLAIN_TEXT_FOR)
    }

    fn remember_plain(&mut self, address: String) {
        if self.plain.len() >= SERVERS_MAX {
            self.plain.clear();
        }
        self.plain.insert(address, Instant::now());
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let connecting = self.clone().connect(to);
        Box::pin(async move { connecting.await.map(TokioIo::new) })
    }
}
