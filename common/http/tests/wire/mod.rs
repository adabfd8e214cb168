//! A small test server, and a client that returns the raw bytes of responses.
#![allow(dead_code, reason = "each test file uses a part of it")]
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use caprock_http::limits::Limits;
use caprock_http::server::{self, AnyBody, Service, any_body};
use caprock_http::{reply, stream};
use caprock_process::open_files::Rank;
use caprock_tls::{Mode, Tls};
use http::header::{HeaderValue, WWW_AUTHENTICATE};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A body size that exceeds every buffer between the server and the client.
pub const LARGE: usize = 3_000_000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

struct Paths(Limits);

impl Service for Paths {
    fn limits(&self) -> &Limits {
        &self.0
    }

    fn rank(&self, request: &Request<Incoming>) -> Rank {
        match request.uri().path() {
            "/agent" => Rank::Attached,
            _ => Rank::Client,
        }
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<AnyBody> {
        let answer = match request.uri().path() {
            "/secret" => {
                let mut refused = reply::empty(StatusCode::UNAUTHORIZED);
                let challenge = HeaderValue::from_static("Basic realm=\"x\"");
                refused.headers_mut().insert(WWW_AUTHENTICATE, challenge);
                refused
            }
            "/stream" => {
                let (sender, mut stream) = stream::open("application/json", 2);
                let id = HeaderValue::from_static("7");
                stream.headers_mut().insert("mesos-stream-id", id);
                for record in [vec![b'x'; LARGE], b"{}".to_vec()] {
                    sender.try_send(stream::frame(&record)).unwrap();
                }
                stream
            }
            _ => reply::text(StatusCode::OK, "here"),
        };
        answer.map(any_body)
    }
}

/// Starts the server, which stops with the runtime.
pub fn start(cors: &str) -> SocketAddr {
    let listener = server::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = listener.local_addr().unwrap();
    let cors = cors.parse().unwrap_or_default();
    let never = std::future::pending();
    let tls = Tls::new(Mode::Allow).unwrap();
    tokio::spawn(server::serve(
        listener,
        Paths(Limits::default()),
        tls,
        cors,
        never,
        Duration::ZERO,
    ));
    address
}

/// Returns everything that the server sends until it closes the connection.
pub async fn exchange(address: SocketAddr, request: &str) -> Bytes {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    let read = stream.read_to_end(&mut answer);
    tokio::time::timeout(WAIT_TIMEOUT, read)
        .await
        .expect("the server ends the connection")
        .expect("the answer comes whole");
    answer.into()
}

/// Sends a GET, and returns the raw response as text.
pub async fn get(address: SocketAddr, path: &str, headers: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}\r\n");
    String::from_utf8_lossy(&exchange(address, &request).await).into_owned()
}
