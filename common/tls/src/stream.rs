//! The bytes of a connection, encrypted or not.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::client::legacy::connect::{Connected, Connection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_rustls::TlsStream;

use crate::explain;
use crate::handle::{Settings, Shared};
use crate::trust::VerifiedChain;

/// A connection, either TLS or plaintext.
#[derive(Debug)]
pub struct Stream(Kind);

#[derive(Debug)]
enum Kind {
    Plain(TcpStream),
    Tls(Box<Encrypted>),
}

#[derive(Debug)]
struct Encrypted {
    stream: TlsStream<TcpStream>,
    /// The server's address, for error messages. A rejection of our certificate shows up only on
    /// the first read.
    called: Option<(String, Arc<Shared>)>,
    /// Present on the client side of a connection to an authenticated server.
    guard: Option<ClientGuard>,
}

/// Fails all further I/O of a client once its handshake is out of date, so that it reconnects.
#[derive(Debug)]
pub(crate) struct ClientGuard {
    /// The server's certificate may be revoked, or its CA retired.
    chain: VerifiedChain,
    /// The client had no certificate yet. The server would refuse its requests for as long as the
    /// connection lives, which for Raft is indefinitely.
    needs_certificate: bool,
    settings: watch::Receiver<Arc<Settings>>,
    reason_to_close: Option<&'static str>,
}

impl ClientGuard {
    pub(crate) fn new(shared: &Shared, chain: VerifiedChain, needs_certificate: bool) -> Self {
        let mut settings = shared.now.subscribe();
        // The settings may have changed during the handshake.
        settings.mark_changed();
        Self {
            chain,
            needs_certificate,
            settings,
            reason_to_close: None,
        }
    }

    fn check(&mut self) -> io::Result<()> {
        if self.reason_to_close.is_none() && self.settings.has_changed().unwrap_or(false) {
            let settings = Arc::clone(&self.settings.borrow_and_update());
            self.reason_to_close = match self.needs_certificate && settings.has_certificate() {
                true => Some("reconnecting with the new certificate"),
                false => settings.trust.reason_to_close(&self.chain),
            };
        }
        match self.reason_to_close {
            Some(reason) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)),
            None => Ok(()),
        }
    }
}

impl Stream {
    pub(crate) fn plain(stream: TcpStream) -> Self {
        Self(Kind::Plain(stream))
    }

    pub(crate) fn accepted(stream: tokio_rustls::server::TlsStream<TcpStream>) -> Self {
        let stream = stream.into();
        Self(Kind::Tls(Box::new(Encrypted {
            stream,
            called: None,
            guard: None,
        })))
    }

    pub(crate) fn called(
        stream: tokio_rustls::client::TlsStream<TcpStream>,
        address: String,
        shared: Arc<Shared>,
        guard: Option<ClientGuard>,
    ) -> Self {
        let stream = stream.into();
        let called = Some((address, shared));
        Self(Kind::Tls(Box::new(Encrypted {
            stream,
            called,
            guard,
        })))
    }

    /// Returns whether it uses TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.0, Kind::Tls(_))
    }

    /// Moves the connection to another runtime.
    ///
    /// # Errors
    /// Fails without any change if no file descriptor is available.
    pub fn move_to(&mut self, runtime: &Handle) -> io::Result<()> {
        let tcp = match &mut self.0 {
            Kind::Plain(tcp) => tcp,
            Kind::Tls(tls) => tls.stream.get_mut().0,
        };
        let same = tcp.as_fd().try_clone_to_owned()?;
        let _entered = runtime.enter();
        *tcp = TcpStream::from_std(same.into())?;
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn handshake(&self) -> Option<rustls::HandshakeKind> {
        match &self.0 {
            Kind::Plain(_) => None,
            Kind::Tls(tls) => tls.stream.get_ref().1.handshake_kind(),
        }
    }
}

impl Encrypted {
    /// Returns the stream, or an error if the client must reconnect.
    fn checked(&mut self) -> io::Result<Pin<&mut TlsStream<TcpStream>>> {
        if let Some(guard) = &mut self.guard {
            guard.check()?;
        }
        Ok(Pin::new(&mut self.stream))
    }

    fn explain(&mut self, error: io::Error) -> io::Error {
        let Some(cause) = explain::of_tls(&error).map(explain::cause) else {
            return error;
        };
        if let Some((address, shared)) = self.called.take()
            && shared.complaints.is_due(&format!("{address} {cause}"))
        {
            tracing::warn!(%address, %cause, "cannot establish a TLS connection");
        }
        io::Error::new(error.kind(), cause)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Kind::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Kind::Tls(tls) => tls
                .checked()?
                .poll_read(context, buffer)
                .map_err(|error| tls.explain(error)),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Kind::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Kind::Tls(tls) => tls.checked()?.poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Kind::Plain(stream) => Pin::new(stream).poll_write_vectored(context, bytes),
            Kind::Tls(tls) => tls.checked()?.poll_write_vectored(context, bytes),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            Kind::Plain(stream) => stream.is_write_vectored(),
            Kind::Tls(tls) => tls.stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Kind::Plain(stream) => Pin::new(stream).poll_flush(context),
            Kind::Tls(tls) => Pin::new(&mut tls.stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Kind::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Kind::Tls(tls) => Pin::new(&mut tls.stream).poll_shutdown(context),
        }
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        match &self.0 {
            Kind::Plain(stream) => stream.connected(),
            Kind::Tls(tls) => tls.stream.get_ref().0.connected(),
        }
    }
}
