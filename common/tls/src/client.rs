//! HTTP clients and gRPC channels over a [`Connector`].
//!
//! hyper and tonic are generic, so each crate that connects through them compiles its own HTTP/1
//! and HTTP/2. The functions here are neither generic, `async` nor inlined, to compile them once.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::{Builder, Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tonic::transport::{self, Channel, Endpoint};

use crate::Connector;

pub use hyper_util::client::legacy::Error;
pub use tonic::body::Body as StreamedBody;

/// A gRPC channel that is being connected.
pub type Connecting = Pin<Box<dyn Future<Output = Result<Channel, transport::Error>> + Send>>;

impl Connector {
    /// Connects a gRPC channel.
    #[inline(never)]
    pub fn channel(self, endpoint: Endpoint) -> Connecting {
        let endpoint = with_origin(endpoint);
        Box::pin(async move { endpoint.connect_with_connector(self).await })
    }

    /// Returns a gRPC channel that connects on its first call.
    #[inline(never)]
    pub fn lazy_channel(self, endpoint: &Endpoint) -> Channel {
        with_origin(endpoint.clone()).connect_with_connector_lazy(self)
    }
}

/// Keeps the IP address of `IP@host:port` out of requests, because HTTP/2 forbids a user name in
/// their authority.
fn with_origin(endpoint: Endpoint) -> Endpoint {
    let mut parts = endpoint.uri().clone().into_parts();
    let authority = parts.authority.as_ref().map(|it| it.as_str());
    let Some((_, host_and_port)) = authority.and_then(|it| it.rsplit_once('@')) else {
        return endpoint;
    };
    parts.authority = host_and_port.parse().ok();
    match Uri::from_parts(parts) {
        Ok(origin) => endpoint.origin(origin),
        Err(_) => endpoint,
    }
}

/// A pool of HTTP connections. Clones share it.
#[derive(Debug, Clone)]
pub struct HttpClient(Client<Connector, Either<Full<Bytes>, StreamedBody>>);

impl HttpClient {
    /// Creates an HTTP/1.1 client.
    pub fn new(connector: Connector) -> Self {
        Self(builder().build(connector))
    }

    /// Creates an HTTP/1.1 client that keeps at most `idle_max` idle connections to each server.
    /// With an `idle_timeout`, a background task closes them.
    pub fn with_pool(
        connector: Connector,
        idle_max: usize,
        idle_timeout: Option<Duration>,
    ) -> Self {
        let mut builder = builder();
        if let Some(timeout) = idle_timeout {
            builder
                .pool_idle_timeout(timeout)
                .pool_timer(TokioTimer::new());
        }
        Self(builder.pool_max_idle_per_host(idle_max).build(connector))
    }

    /// Creates an HTTP/2 client. It pings a connection that is silent for `ping_timeout`, and
    /// closes it if the ping takes as long.
    pub fn http2(connector: Connector, ping_timeout: Duration) -> Self {
        let client = builder()
            .http2_only(true)
            .timer(TokioTimer::new())
            .http2_keep_alive_interval(ping_timeout)
            .http2_keep_alive_timeout(ping_timeout)
            .build(connector);
        Self(client)
    }

    /// Sends a request whose body is complete.
    #[inline(never)]
    pub fn send(&self, request: Request<Bytes>) -> ResponseFuture {
        self.0.request(request.map(Full::new).map(Either::Left))
    }

    /// Sends a request whose body is a stream.
    #[inline(never)]
    pub fn stream(&self, request: Request<StreamedBody>) -> ResponseFuture {
        self.0.request(request.map(Either::Right))
    }
}

fn builder() -> Builder {
    Builder::new(TokioExecutor::new())
}

/// Lets a gRPC client use the pool.
impl tower::Service<Request<StreamedBody>> for HttpClient {
    type Response = Response<Incoming>;
    type Error = Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<StreamedBody>) -> ResponseFuture {
        self.stream(request)
    }
}
