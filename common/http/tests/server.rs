//! Tests the raw bytes that clients receive from the server.

mod wire;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use caprock_http::cors::Cors;
use caprock_http::limits::Limits;
use caprock_http::reply;
use caprock_http::server::{self, AnyBody, Service};
use caprock_process::open_files::Rank;
use caprock_tls::{Mode, Tls};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use tokio::runtime::{Builder, Handle};
use wire::{LARGE, exchange, get, start};

#[tokio::test]
async fn header_names_are_spelled_as_in_mesos() {
    let address = start("");
    let answer = get(address, "/", "").await;
    assert!(answer.contains("\r\nContent-Length: 4\r\n"), "{answer}");
    assert!(answer.contains("\r\nContent-Type: text/plain"), "{answer}");
    let refused = get(address, "/secret", "").await;
    assert!(refused.contains("\r\nWWW-Authenticate: Basic"), "{refused}");
    assert!(refused.contains("\r\nDate: "), "{refused}");
}

#[tokio::test]
async fn a_record_is_one_chunk_however_large() {
    let answer = get(start(""), "/stream", "").await;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("\r\nMesos-Stream-Id: 7"), "{head}");
    assert!(head.contains("\r\nTransfer-Encoding: chunked"), "{head}");
    assert!(head.contains("\r\nX-Accel-Buffering: no"), "{head}");
    let large = format!("{LARGE}\n{}", "x".repeat(LARGE));
    let expected = format!("{:X}\r\n{large}\r\n4\r\n2\n{{}}\r\n0\r\n\r\n", large.len());
    assert!(body == expected, "{} bytes, {:?}", body.len(), &body[..40]);
}

#[tokio::test]
async fn too_long_headers_are_refused() {
    let address = start("");
    let long = format!("X-Long: {}\r\n", "x".repeat(1 << 20));
    assert!(get(address, "/", &long).await.starts_with("HTTP/1.1 431 "));
    let many = "X-Many: 1\r\n".repeat(1000);
    assert!(get(address, "/", &many).await.starts_with("HTTP/1.1 431 "));
    let answer = get(address, &format!("/{}", "x".repeat(100_000)), "").await;
    assert!(answer.starts_with("HTTP/1.1 414 "), "{answer}");
    assert!(get(address, "/", "").await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn only_trusted_origins_get_cors_headers() {
    let address = start("https://ui.example.com");
    let question = "OPTIONS /secret HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
        Origin: https://ui.example.com\r\nAccess-Control-Request-Method: POST\r\n\
        Access-Control-Request-Headers: authorization\r\n\r\n";
    let answer = exchange(address, question).await;
    let answer = String::from_utf8_lossy(&answer);
    assert!(answer.starts_with("HTTP/1.1 204 "), "{answer}");
    for header in [
        "Access-Control-Allow-Origin: https://ui.example.com",
        "Access-Control-Allow-Headers: authorization",
        "Access-Control-Allow-Credentials: true",
    ] {
        assert!(answer.contains(header), "{answer}");
    }
    let answer = get(address, "/", "Origin: https://ui.example.com\r\n").await;
    assert!(answer.contains("Access-Control-Expose-Headers: Mesos-Stream-Id"));
    let answer = get(address, "/", "Origin: https://other.example\r\n").await;
    assert!(!answer.contains("Access-Control"), "{answer}");
}

/// Responds with the name of its thread, and serves some requests on another runtime.
struct Threads(Limits, Handle);

impl Service for Threads {
    fn limits(&self) -> &Limits {
        &self.0
    }

    fn rank(&self, _: &Request<Incoming>) -> Rank {
        Rank::Client
    }

    fn runtime_for(&self, request: &Request<Incoming>) -> Option<Handle> {
        (request.uri().path() == "/member").then(|| self.1.clone())
    }

    async fn answer(&self, _: Request<Incoming>) -> Response<AnyBody> {
        let thread = std::thread::current().name().unwrap_or_default().to_owned();
        reply::text(StatusCode::OK, thread).map(server::any_body)
    }
}

#[test]
fn moved_connection_is_served_while_the_main_runtime_is_blocked() -> io::Result<()> {
    let mut members = Builder::new_multi_thread();
    let members = members.thread_name("members").enable_all().build()?;
    // This runtime makes progress only while this thread blocks on it.
    let port = Builder::new_current_thread().enable_all().build()?;
    let address = port.block_on(async {
        let listener = server::bind(([127, 0, 0, 1], 0).into())?;
        let address = listener.local_addr()?;
        let service = Threads(Limits::default(), members.handle().clone());
        let (tls, cors) = (Tls::new(Mode::Off).unwrap(), Cors::default());
        let (never, drain) = (std::future::pending(), Duration::ZERO);
        tokio::spawn(server::serve(listener, service, tls, cors, never, drain));
        io::Result::Ok(address)
    })?;
    let entered = members.enter();
    let client = Client::builder(TokioExecutor::new())
        .http2_only(true)
        .build_http::<Empty<Bytes>>();
    drop(entered);
    let thread_of_answer = || {
        let asked = client.get(format!("http://{address}/member").parse().unwrap());
        members.spawn(async {
            let answer = tokio::time::timeout(Duration::from_secs(60), asked).await;
            let body = answer.unwrap().unwrap().into_body().collect().await;
            body.unwrap().to_bytes()
        })
    };
    assert_eq!(port.block_on(thread_of_answer())?, "members");
    assert_eq!(members.block_on(thread_of_answer())?, "members");
    Ok(())
}
