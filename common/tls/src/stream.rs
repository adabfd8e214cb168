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

/// One connection.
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
    /// Who was called. Only when something comes from there it shows whether our certificate was
    /// good enough.
    called: Option<(String, Arc<Shared>)>,
    /// Present on the client side of a connection to an authenticated server.
    server: Option<ServerGuard>,
}

/// Fails all further I/O once the server's certificate is revoked or its CA is retired.
#[derive(Debug)]
struct ServerGuard {
    chain: VerifiedChain,
    settings: watch::Receiver<Arc<Settings>>,
    reason_to_close: Option<&'static str>,
}

impl ServerGuard {
    fn check(&mut self) -> io::Result<()> {
        if self.reason_to_close.is_none() && self.settings.has_changed().unwrap_or(false) {
            let trust = Arc::clone(&self.settings.borrow_and_update().trust);
            self.reason_to_close = trust.reason_to_close(&self.chain);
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
            server: None,
        })))
    }

    pub(crate) fn called(
        stream: tokio_rustls::client::TlsStream<TcpStream>,
        address: String,
        shared: Arc<Shared>,
        chain: Option<VerifiedChain>,
    ) -> Self {
        let server = chain.map(|chain| {
            let mut settings = shared.now.subscribe();
            // Trust may have changed during the handshake.
            settings.mark_changed();
            ServerGuard {
                chain,
                settings,
                reason_to_close: None,
            }
        });
        let stream = stream.into();
        let called = Some((address, shared));
        Self(Kind::Tls(Box::new(Encrypted {
            stream,
            called,
            server,
        })))
    }

    /// Whether it speaks TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.0, Kind::Tls(_))
    }

    /// Lets another runtime wait for the bytes from now on.
    ///
    /// # Errors
    /// No file is left; nothing has changed then.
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
    /// The stream, if the server is still trusted.
    fn checked(&mut self) -> io::Result<Pin<&mut TlsStream<TcpStream>>> {
        if let Some(server) = &mut self.server {
            server.check()?;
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
            tracing::warn!("no connection to {address}: {cause}");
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
