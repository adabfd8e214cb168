//! The single port of a process, which serves HTTP/1.1 and HTTP/2 (with prior knowledge, for gRPC).
//!
//! Reading order: [`bind`], [`serve`], then `run` for one connection.

mod forward_writes;
mod header_guard;
mod metered;
mod ping_timer;
mod pipeline;
mod placement;
mod probation;
mod spelling;

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_process::open_files::{self, Rank};
use caprock_tls::{Peer, Tls};
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Version};
use http_body::Body as _;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustix::net::sockopt;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::account::Account;
use crate::cors::Cors;
use crate::limits::Limits;
use crate::tally::{Place, Tally};
use crate::{accept, completion, problem};
use header_guard::{HeaderGuard, Requests};
pub use metered::Uncharged;
use metered::{MayStall, Metered};
pub use ping_timer::LastRead;
use ping_timer::PingTimer;
pub use pipeline::Pipeline;
use pipeline::Pipelined;
use placement::{Placed, Placement};
use probation::Probation;
use spelling::Spelling;

/// The length of the accept queue. After a failover, all clients connect at the same time.
const BACKLOG: u32 = 4096;
/// The delay after `accept` fails, for example because memory is short.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// An HTTP/2 connection is pinged after this much silence, and closed after as much again.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// TCP keepalive detects machines that disappear without closing their connections. Probes start
/// after this idle time.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
/// The connection is closed after this many unanswered probes.
const PROBES: u32 = 4;
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// The HTTP/2 flow control window of one request body.
const WINDOW_BYTES: u32 = 1 << 20;
/// The concurrent requests of an HTTP/2 connection. A gateway sends the calls of all its clients on
/// one, so those that wait for their turn must not use up the streams.
const STREAMS_MAX: u32 = 1 << 16;
/// The kernel takes no more data while this much is unsent. Otherwise it would buffer megabytes for
/// each client that does not read, outside of all limits.
const UNSENT_BYTES: u32 = 256 << 10;
/// How long a connection may take to shut down gracefully.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum interval between warnings about rejected clients.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The header that keeps nginx from delaying a stream until its buffer is full.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The body of any response, including gRPC responses.
pub type AnyBody = UnsyncBoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type Answering = BoxFuture<Result<Response<AnyBody>, Infallible>>;

/// A request extension with the local address that the client connected to.
#[derive(Debug, Clone, Copy)]
pub struct Dialled(pub SocketAddr);

/// A request extension in which a service keeps what it has learned about the connection.
#[derive(Debug, Clone, Default)]
pub struct Notes(pub Arc<parking_lot::Mutex<http::Extensions>>);

/// Handles the requests of a port. Each request has a [`Peer`] extension that identifies its
/// sender, and an [`Account`] extension.
pub trait Service: Send + Sync + 'static {
    /// Returns the limits that apply to clients.
    fn limits(&self) -> &Limits;

    /// Returns the priority of a request's sender, which decides who is served when few file
    /// descriptors are left.
    fn rank(&self, request: &Request<Incoming>) -> Rank;

    /// Returns the runtime for a connection that starts with this request, if it needs a dedicated
    /// one.
    fn runtime_for(&self, _request: &Request<Incoming>) -> Option<Handle> {
        None
    }

    /// Returns the client on whose behalf a trusted proxy sends this request.
    fn forwarded_for(&self, _request: &Request<Incoming>) -> Option<IpAddr> {
        None
    }

    /// Handles one request.
    fn answer(&self, request: Request<Incoming>) -> impl Future<Output = Response<AnyBody>> + Send;
}

/// Converts an ordinary response body to an [`AnyBody`].
pub fn any_body(body: crate::Body) -> AnyBody {
    crate::download::Abortable(body).boxed_unsync()
}

/// Binds the port; nothing is served yet.
///
/// # Errors
/// Fails if the port is in use, or the address is not local.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Connections of a previous process may still be in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves connections until `stopping` completes, then waits at most `drain` for them to close.
pub async fn serve<S: Service>(
    listener: TcpListener,
    service: S,
    tls: Tls,
    cors: Cors,
    stopping: impl Future<Output = ()>,
    drain: Duration,
) {
    let connections = Arc::new(Connections {
        service,
        tls,
        cors,
        spelling: Spelling::learn().await,
        stopping: CancellationToken::new(),
    });
    let tasks = TaskTracker::new();
    let mut last_warning = None;
    let per_address = Tally::default();
    tokio::pin!(stopping);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stopping => break,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let needed = Rank::needed_for(stream.as_raw_fd());
        if needed != Some(Rank::Client) {
            warn_of_rejections(&mut last_warning);
        }
        match needed {
            Some(needed) => {
                let limit = connections.service.limits().max_connections_per_address;
                let place = per_address.take(from.ip(), limit);
                start(&tasks, connections.clone(), stream, needed, place);
            }
            None => probation::refuse_immediately(&stream),
        }
    }
    drop(listener);
    connections.stopping.cancel();
    tasks.close();
    if tokio::time::timeout(drain, tasks.wait()).await.is_err() {
        tracing::debug!("connections still open after the drain timeout");
    }
}

fn warn_of_rejections(last: &mut Option<Instant>) {
    if last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
        *last = Some(Instant::now());
        tracing::warn!(
            limit = open_files::limit(),
            "too few file descriptors left; rejecting clients (raise ulimit -n)"
        );
    }
}

/// Builds a raw HTTP response that closes the connection.
fn closing_response(status: StatusCode, text: &str) -> String {
    let is_temporary = matches!(status.as_u16(), 429 | 503);
    let retry_after = is_temporary.then(|| HeaderValue::from(1));
    raw_response(status, "close", retry_after.as_ref(), text)
}

fn raw_response(
    status: StatusCode,
    connection: &str,
    retry_after: Option<&HeaderValue>,
    text: &str,
) -> String {
    let retry_after = retry_after.and_then(|seconds| seconds.to_str().ok());
    let retry_after = retry_after.map_or_else(String::new, |it| format!("Retry-After: {it}\r\n"));
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {}\r\nContent-Length: {}\r\n\
         {retry_after}Connection: {connection}\r\n\r\n{text}",
        crate::reply::TEXT,
        text.len()
    )
}

fn protocol(limits: &Limits, placement: Placement, timer: PingTimer) -> auto::Builder<Placement> {
    let mut builder = auto::Builder::new(placement);
    builder
        .http1()
        .timer(TokioTimer::new())
        // Idle connections of schedulers stay open, as libprocess leaves them.
        .header_read_timeout(None)
        // This exceeds the limit of `HeaderGuard`, so that its error is the one that clients see.
        .max_buf_size(limits.max_request_header.saturating_add(8192))
        // hyper would otherwise copy each body into its own buffer, which is not accounted for.
        .writev(true)
        // Some scripts match `Content-Length` case-sensitively.
        .title_case_headers(true);
    builder
        .http2()
        .timer(timer)
        .keep_alive_interval(Some(PING_TIMEOUT))
        .keep_alive_timeout(PING_TIMEOUT)
        .max_header_list_size(u32::try_from(limits.max_request_header).unwrap_or(u32::MAX))
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES * 4);
    builder
}

/// The state that all connections of a port share.
struct Connections<S> {
    service: S,
    tls: Tls,
    cors: Cors,
    spelling: Spelling,
    stopping: CancellationToken,
}

/// The state that all requests of a connection share.
struct ConnectionState {
    last_read: LastRead,
    may_stall: MayStall,
    account: Account,
    pipeline: Pipeline,
    requests: Arc<Requests>,
    peer: Peer,
    dialled: Dialled,
    notes: Notes,
    probation: Arc<Probation>,
    placement: Placement,
}

/// [`Connections`] without the type of its service, so that hyper is compiled once for all of them.
trait Port: Send + Sync {
    fn limits(&self) -> &Limits;
    fn tls(&self) -> &Tls;
    fn stopping(&self) -> &CancellationToken;

    /// Registers a request with its connection and adds its extensions. Returns the future that
    /// answers it.
    fn begin_request(
        self: Arc<Self>,
        request: Request<Incoming>,
        state: &ConnectionState,
    ) -> Answering;
}

/// Receives the requests of one connection from hyper.
struct Handler<'a> {
    port: &'a Arc<dyn Port>,
    state: &'a ConnectionState,
}

impl hyper::service::Service<Request<Incoming>> for Handler<'_> {
    type Response = Response<AnyBody>;
    type Error = Infallible;
    type Future = Answering;

    fn call(&self, request: Request<Incoming>) -> Answering {
        Arc::clone(self.port).begin_request(request, self.state)
    }
}

/// Starts the task of a connection. It is not generic, so that task is compiled in this crate.
#[inline(never)]
fn start(
    tasks: &TaskTracker,
    port: Arc<dyn Port>,
    stream: TcpStream,
    needed: Rank,
    place: Option<Place<IpAddr>>,
) {
    let placement = Placement::default();
    let connection = run(port, stream, needed, place, placement.clone());
    tasks.spawn(placement.run(Box::pin(connection)));
}

/// Serves a connection whose peer must have at least the rank `needed`. `place` is `None` if
/// its address has too many connections.
async fn run(
    port: Arc<dyn Port>,
    stream: TcpStream,
    needed: Rank,
    place: Option<Place<IpAddr>>,
    placement: Placement,
) {
    if let Err(error) = prepare(&stream) {
        tracing::debug!(%error, "cannot set socket options");
    }
    let limits = port.limits();
    let Ok(dialled) = stream.local_addr().map(Dialled) else {
        return;
    };
    let probation = Arc::new(Probation::new(needed, place));
    let accepted = tokio::select! {
        accepted = port.tls().accept(stream, limits.tls_handshake_timeout) => accepted,
        () = port.stopping().cancelled() => return,
        () = probation.failed() => return,
    };
    // The TLS layer has already reported a rejection to the peer and logged it.
    let Ok((stream, peer)) = accepted else {
        return;
    };
    let requests = Arc::new(Requests::default());
    let pipeline = Pipeline::default();
    let (account, may_stall) = (limits.account(peer.address.ip()), MayStall::default());
    let stream = Placed::new(stream, placement.clone());
    let stream = Metered::new(stream, account.clone(), may_stall.clone(), limits);
    let last_read = stream.last_read();
    let stream = Pipelined {
        stream,
        pipeline: pipeline.clone(),
    };
    let stream = HeaderGuard::new(stream, Arc::clone(&requests), limits);
    let state = ConnectionState {
        last_read,
        may_stall,
        account,
        pipeline,
        requests,
        peer,
        dialled,
        notes: Notes::default(),
        probation,
        placement,
    };
    let answer = Handler {
        port: &port,
        state: &state,
    };
    let timer = PingTimer(state.last_read.clone());
    let protocol = protocol(limits, state.placement.clone(), timer);
    let connection = protocol.serve_connection(TokioIo::new(stream), answer);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = state.account.evicted() => Ok(()),
        () = must_close(&*port, &state.peer, &state.probation) => {
            connection.as_mut().graceful_shutdown();
            let closing = tokio::time::timeout(CLOSE_TIMEOUT, connection);
            closing.await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection failed");
    }
}

/// Completes when the connection must be closed.
async fn must_close(port: &dyn Port, peer: &Peer, probation: &Probation) {
    tokio::select! {
        () = port.stopping().cancelled() => {}
        () = probation.failed() => {}
        reason = port.tls().distrusted(peer) => {
            tracing::info!(peer = %peer.address, reason, "closing a connection");
        }
    }
}

impl<S: Service> Port for Connections<S> {
    fn limits(&self) -> &Limits {
        self.service.limits()
    }

    fn tls(&self) -> &Tls {
        &self.tls
    }

    fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    fn begin_request(
        self: Arc<Self>,
        mut request: Request<Incoming>,
        state: &ConnectionState,
    ) -> Answering {
        state.requests.begin();
        // HTTP/2 sends frames between requests, and detects dead peers with pings.
        let is_http2 = request.version() >= Version::HTTP_2;
        let requests = (!is_http2).then(|| (Arc::clone(&state.requests), state.pipeline.clone()));
        if requests.is_some() && state.pipeline.begin() {
            request.extensions_mut().insert(state.pipeline.clone());
        }
        let probation = Arc::clone(&state.probation);
        request
            .extensions_mut()
            .insert(self.tls().current(&state.peer));
        request.extensions_mut().insert(state.dialled);
        request.extensions_mut().insert(state.notes.clone());
        if is_http2 {
            request.extensions_mut().insert(state.last_read.clone());
        }
        let account = match self.service.forwarded_for(&request) {
            Some(client) => state.account.on_behalf_of(client),
            None => state.account.clone(),
        };
        request.extensions_mut().insert(account.clone());
        let (is_grpc, may_stall) = (accept::is_grpc(request.headers()), state.may_stall.clone());
        let runtime = || self.service.runtime_for(&request);
        state.placement.decide(runtime);
        // The future is boxed because hyper keeps its memory while the response streams, which for
        // an agent is indefinitely.
        Box::pin(async move {
            let answer = self.answer(request, &probation).await;
            let answer = meter(completion::enforce(answer), is_grpc, account, &may_stall);
            if let Some((requests, pipeline)) = requests {
                pipeline.answer();
                requests.answer();
            }
            Ok(answer)
        })
    }
}

/// See [`Peer::is_misdirected`]. A process with a certificate of the cluster may use any name.
fn is_misdirected(request: &Request<Incoming>) -> bool {
    let peer = request.extensions().get::<Peer>();
    let Some(peer) = peer.filter(|it| it.is_open_by_user && it.certificate.is_none()) else {
        return false;
    };
    let authority = request.uri().authority().map(http::uri::Authority::as_str);
    let header = request.headers().get(http::header::HOST);
    let header = header.map(|it| String::from_utf8_lossy(it.as_bytes()));
    let mut hosts = authority.into_iter().chain(header.as_deref());
    hosts.any(|host| peer.is_misdirected(host))
}

impl<S: Service> Connections<S> {
    async fn answer(&self, request: Request<Incoming>, probation: &Probation) -> Response<AnyBody> {
        let wants_problems = problem::is_wanted(request.headers());
        let is_http1 = request.version() < Version::HTTP_2;
        let mut answer = self.admit_and_answer(request, probation).await;
        if wants_problems {
            answer = Box::pin(problem::convert(answer)).await;
        }
        if is_http1 && answer.body().size_hint().exact().is_none() {
            let never = HeaderValue::from_static("no");
            answer.headers_mut().insert(BUFFERING, never);
        }
        answer
    }

    async fn admit_and_answer(
        &self,
        mut request: Request<Incoming>,
        probation: &Probation,
    ) -> Response<AnyBody> {
        if !probation.passes(|| self.service.rank(&request)) {
            return probation::refuse(request, probation.refusal())
                .await
                .map(any_body);
        }
        if is_misdirected(&request) {
            let text = "Without a login, this port serves only localhost and loopback addresses: \
                        use http://127.0.0.1 with this port.";
            return crate::reply::text(http::StatusCode::FORBIDDEN, text).map(any_body);
        }
        if let Some(mut reply) = self.cors.preflight(&request) {
            self.cors.mark(request.headers(), reply.headers_mut());
            return reply.map(any_body);
        }
        let asked = (!self.cors.is_empty()).then(|| request.headers().clone());
        let is_script = crate::cors::is_jsonp(&request);
        let mut answer = match self.cors.admit(&mut request) {
            Ok(()) => self.service.answer(request).await,
            Err(rejected) => (*rejected).map(any_body),
        };
        if is_script {
            crate::cors::protect_script(answer.headers_mut());
        }
        if let Some(asked) = asked {
            self.cors.mark(&asked, answer.headers_mut());
        }
        let spelling = self.spelling.of(answer.headers());
        answer.extensions_mut().extend(spelling);
        answer
    }
}

/// Applies the limits on unread responses. The write timeout does not apply to gRPC, which has
/// pings, or to the output of a container, in RecordIO, which a pager may pause.
fn meter(
    answer: Response<AnyBody>,
    is_grpc: bool,
    account: Account,
    may_stall: &MayStall,
) -> Response<AnyBody> {
    may_stall.set(is_grpc || accept::content_type(answer.headers()) == Some(accept::RECORDIO));
    metered::charge(answer, account)
}

/// Sets the socket options of a connection that may be idle for a long time.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    // Offers and updates are small, and must not be delayed by Nagle's algorithm.
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, PROBE_INTERVAL)?;
    Ok(sockopt::set_tcp_keepcnt(stream, PROBES)?)
}
