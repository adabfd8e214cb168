//! The server side of a new connection: detects TLS or plaintext, and identifies the peer.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::explain;
use crate::handle::{Mode, Tls};
use crate::peer::Peer;
use crate::stream::Stream;
use crate::trust::Side;

/// The first byte of every TLS connection. No plaintext request starts with it.
const HANDSHAKE: u8 = 22;
/// How long a rejected client may take to read the reason.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of rejected plaintext requests that are remembered.
const REJECTED_MAX: usize = 256;
const PATH_BYTES_MAX: usize = 128;

/// The reason why a connection was not accepted. It has already been logged.
#[derive(Debug, thiserror::Error)]
pub enum NotAccepted {
    #[error("the connection broke: {0}")]
    Broken(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
}

impl Tls {
    /// Detects the protocol of a new connection, and identifies its peer.
    ///
    /// # Errors
    /// Fails if plaintext or the certificate is rejected, or if the client disconnects.
    pub async fn accept(
        &self,
        tcp: TcpStream,
        handshake_timeout: Duration,
    ) -> Result<(Stream, Peer), NotAccepted> {
        let peer = self.peer(tcp.peer_addr()?, tcp.local_addr()?);
        if peer.mode == Mode::Off {
            return Ok((Stream::plain(tcp), peer));
        }
        let mut first = [0; 1];
        // A TCP health check or a cancelled probe sends nothing, so it has not used plaintext.
        if tcp.peek(&mut first).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        if first[0] == HANDSHAKE && self.mode() != Mode::Off {
            let handshake =
                caprock_process::pauses::timeout(handshake_timeout, self.handshake(tcp, &peer));
            let accepted = handshake.await.unwrap_or_else(|_| {
                let text = "the TLS handshake timed out (--tls-handshake-timeout)".to_owned();
                Err(NotAccepted::Refused(text))
            });
            return accepted.inspect_err(|error| self.complain(peer.address, error));
        }
        if self.allows_plaintext_from(&peer) {
            return Ok((Stream::plain(tcp), peer));
        }
        let rejection = tokio::time::timeout(REJECTION_TIMEOUT, refuse_plain_text(self, tcp));
        if let Ok(Err(error)) = rejection.await {
            tracing::debug!(%error, "the client did not read the rejection");
        }
        let text = "it uses plaintext, and has no opening; `caprock cluster open` adds one";
        let error = NotAccepted::Refused(text.to_owned());
        self.complain(peer.address, &error);
        Err(error)
    }

    /// Decides whether a new connection comes from the wide opening.
    fn peer(&self, address: SocketAddr, local: SocketAddr) -> Peer {
        let mut peer = Peer::plain(address, local.ip(), self.mode_from(address.ip()));
        if !peer.is_open() && self.shared.openings.borrow().is_of_user(address, local) {
            peer.mode = self.open_mode();
            peer.is_open_by_user = true;
        }
        peer
    }

    async fn handshake(&self, tcp: TcpStream, peer: &Peer) -> Result<(Stream, Peer), NotAccepted> {
        let settings = self.settings();
        let acceptor = TlsAcceptor::from(Arc::clone(&settings.server));
        let stream = acceptor.accept(tcp).await.map_err(|error| {
            let cause = |it: &Error| explain::cause_for_server(it, settings.has_certificate());
            match explain::of_tls(&error).map(cause) {
                Some(cause) => NotAccepted::Refused(cause),
                None => NotAccepted::Broken(error),
            }
        })?;
        let shown = stream.get_ref().1.peer_certificates();
        let certificate = match shown.and_then(<[_]>::first) {
            Some(der) => {
                let refused = |error| explain::cause(&Error::InvalidCertificate(error));
                let refused = |error| NotAccepted::Refused(refused(error));
                let certificate = settings.trust.read(der).map_err(refused)?;
                settings.trust.check_again(&certificate).map_err(refused)?;
                Some(Arc::new(certificate))
            }
            None => None,
        };
        let chain = shown.zip(certificate.as_deref());
        let chain = chain.map(|(all, first)| settings.trust.remember(Side::Client, all, first));
        let peer = Peer {
            is_encrypted: true,
            chain: chain.map(Arc::new),
            certificate,
            ..peer.clone()
        };
        Ok((Stream::accepted(stream), peer))
    }

    /// Remembers a rejected request, so that an operator can see which opening is missing.
    fn note_rejection(&self, from: SocketAddr, path: String) {
        let host = from.ip().to_canonical();
        let mut rejected = self.shared.rejected.lock();
        rejected.retain(|(other_host, other_path, _)| *other_host != host || *other_path != path);
        if rejected.len() >= REJECTED_MAX {
            rejected.pop_front();
        }
        rejected.push_back((host, path, Instant::now()));
    }

    fn complain(&self, from: SocketAddr, error: &NotAccepted) {
        let NotAccepted::Refused(cause) = error else {
            return tracing::debug!(%from, %error, "cannot accept a connection");
        };
        // Throttle by IP address, because each attempt has a different port.
        if self
            .shared
            .complaints
            .is_due(&format!("{} {cause}", from.ip()))
        {
            tracing::warn!(%from, %cause, "rejected a connection");
        }
    }
}

fn path_of(request: &[u8]) -> String {
    let target = request.split(|it| *it == b' ').nth(1).unwrap_or_default();
    let path = target.split(|it| *it == b'?').next().unwrap_or_default();
    String::from_utf8_lossy(&path[..path.len().min(PATH_BYTES_MAX)]).into_owned()
}

/// Sends the rejection in the client's protocol, HTTP/1.1 or HTTP/2.
async fn refuse_plain_text(tls: &Tls, mut tcp: TcpStream) -> io::Result<()> {
    const TEXT: &str = "This port accepts only TLS: use https:// instead of http://.\n";
    /// The starts of the paths at which frameworks find the leader and subscribe.
    const FRAMEWORK_PATHS: [&str; 4] = ["/api/v1/scheduler", "/master/", "/redirect", "/state"];
    let mut request = [0; 4096];
    let length = tcp.read(&mut request).await?;
    let (from, path) = (tcp.peer_addr()?, path_of(&request[..length]));
    let mut text = TEXT.to_owned();
    if FRAMEWORK_PATHS.iter().any(|start| path.starts_with(start)) {
        text += &format!(
            "A framework that cannot use TLS needs an opening: `caprock cluster open {} --for \
             frameworks,read --as NAME`, or --open on its gateway.\n",
            from.ip().to_canonical()
        );
    }
    tls.note_rejection(from, path);
    let answer = match request[..length].starts_with(b"PRI") {
        true => go_away(TEXT.trim_end()),
        false => format!(
            "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
             Caprock-Error-Code: tls_required\r\n\
             Content-Length: {}\r\nConnection: close\r\n\r\n{text}",
            text.len()
        )
        .into_bytes(),
    };
    tcp.write_all(&answer).await?;
    tcp.shutdown().await?;
    // Drain the request, because closing with unread data would reset the connection and lose the
    // response.
    while tcp.read(&mut request).await? > 0 {}
    Ok(())
}

/// Builds the two HTTP/2 frames that close a connection: an empty SETTINGS, and a GOAWAY with the
/// reason.
fn go_away(text: &str) -> Vec<u8> {
    const INADEQUATE_SECURITY: u8 = 12;
    let length = u8::try_from(8 + text.len()).unwrap_or(8);
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let head = [0, 0, length, 7, 0, 0, 0, 0, 0];
    let reason = [0, 0, 0, 0, 0, 0, 0, INADEQUATE_SECURITY];
    let text = &text.as_bytes()[..usize::from(length) - 8];
    [&settings[..], &head, &reason, text].concat()
}
