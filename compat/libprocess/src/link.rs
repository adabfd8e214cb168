//! The connection to a driver's port. It carries all messages to the driver in order, and its
//! closing is the only sign that the driver has exited.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::message::FROM;
use crate::{Message, Pid};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An open connection.
#[derive(Debug)]
pub struct Link {
    from: String,
    to: Pid,
    requests: Mutex<SendRequest<Full<Bytes>>>,
    closed: CancellationToken,
    _connection: AbortOnDropHandle<()>,
}

/// Returns whether a link error proves that the driver has exited.
pub fn is_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionRefused | ErrorKind::NotFound
    )
}

impl Link {
    /// Connects to a driver. `from` must be the PID that the driver connected to, because it
    /// ignores all others.
    pub async fn open(from: &str, to: &Pid) -> io::Result<Self> {
        let stream =
            tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(to.address)).await??;
        caprock_http::server::prepare(&stream)?;
        Self::over(stream, from, to).await
    }

    /// Opens a link like [`Self::open`], on a connection that the caller has made.
    pub async fn over<S>(stream: S, from: &str, to: &Pid) -> io::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let handshake = http1::Builder::new()
            .title_case_headers(true)
            .handshake(TokioIo::new(stream));
        let (requests, connection) = handshake.await.map_err(io::Error::other)?;
        let closed = CancellationToken::new();
        let guard = closed.clone().drop_guard();
        let connection = tokio::spawn(async move {
            let _guard = guard;
            if let Err(error) = connection.await {
                tracing::debug!(%error, "driver connection failed");
            }
        });
        Ok(Self {
            from: from.to_owned(),
            to: to.clone(),
            requests: Mutex::new(requests),
            closed,
            _connection: AbortOnDropHandle::new(connection),
        })
    }

    /// Sends a message, and waits until the driver has it in its queue.
    pub async fn send(&self, message: Message) -> io::Result<()> {
        let request = Request::post(format!("/{}/{}", self.to.id, message.name))
            .header(header::HOST, self.to.address.to_string())
            .header(FROM, &self.from)
            .body(Full::new(message.body))
            .map_err(io::Error::other)?;
        let mut requests = self.requests.lock().await;
        requests.ready().await.map_err(io::Error::other)?;
        let mut answer = requests
            .send_request(request)
            .await
            .map_err(io::Error::other)?;
        while let Some(frame) = answer.frame().await {
            frame.map_err(io::Error::other)?;
        }
        match answer.status() {
            StatusCode::ACCEPTED | StatusCode::OK => Ok(()),
            status => Err(io::Error::new(
                ErrorKind::NotFound,
                format!("no driver: {status}"),
            )),
        }
    }

    /// Waits until the connection is closed.
    pub async fn closed(&self) -> io::Error {
        self.closed.cancelled().await;
        ErrorKind::ConnectionAborted.into()
    }
}
