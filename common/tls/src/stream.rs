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
use tokio_rustls::TlsStream;

use crate::explain;
use crate::handle::Shared;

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
}

impl Stream {
    pub(crate) fn plain(stream: TcpStream) -> Self {
        Self(Kind::Plain(stream))
    }

    pub(crate) fn accepted(stream: tokio_rustls::server::TlsStream<TcpStream>) -> Self {
        let stream = stream.into();
        let called = None;
        Self(Kind::Tls(Box::new(Encrypted { stream, called })))
    }

    pub(crate) fn called(
        stream: tokio_rustls::client::TlsStream<TcpStream>,
        address: String,
        shared: Arc<Shared>,
    ) -> Self {
        let stream = stream.into();
        let called = Some((address, shared));
        Self(Kind::Tls(Box::new(Encrypted { stream, called })))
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
            Kind::Tls(tls) => Pin::new(&mut tls.stream)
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
            Kind::Tls(tls) => Pin::new(&mut tls.stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Kind::Plain(stream) => Pin::new(stream).poll_write_vectored(context, bytes),
            Kind::Tls(tls) => Pin::new(&mut tls.stream).poll_write_vectored(context, bytes),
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
