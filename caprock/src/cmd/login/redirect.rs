//! Receives the browser when the provider sends it back to the loopback interface (RFC 8252).

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use caprock_auth::credentials;
use caprock_http::cors::Cors;
use caprock_http::limits::Limits;
use caprock_http::server::{self, AnyBody, Service, any_body};
use caprock_http::{query, reply};
use caprock_process::open_files::Rank;
use caprock_tls::{Mode, Tls};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::output;

/// How long the browser may take to read the last page.
const DRAIN: Duration = Duration::from_millis(500);

pub struct Listener {
    socket: TcpListener,
    pub uri: String,
}

impl Listener {
    pub fn bind(port: u16) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let socket = server::bind(address);
        let socket = socket.with_context(|| format!("cannot listen on {address}; try --device"))?;
        let uri = format!("http://{}/callback", socket.local_addr()?);
        Ok(Self { socket, uri })
    }

    /// Waits for a request with this state, and returns its authorization code.
    pub async fn code(self, state: String) -> anyhow::Result<String> {
        let (outcome, received) = watch::channel(None);
        let callback = Callback {
            limits: Limits::default(),
            state,
            outcome,
        };
        let mut changes = received.clone();
        let stopping = async move { changes.changed().await.unwrap_or_default() };
        let tls = Tls::new(Mode::Off)?;
        server::serve(self.socket, callback, tls, Cors::default(), stopping, DRAIN).await;
        let outcome = received
            .borrow()
            .clone()
            .context("the browser has not returned")?;
        outcome
            .map_err(|cause| anyhow::anyhow!("the provider refused: {}", output::visible(&cause)))
    }
}

struct Callback {
    limits: Limits,
    state: String,
    /// The code, or the provider's error.
    outcome: watch::Sender<Option<Result<String, String>>>,
}

impl Service for Callback {
    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn rank(&self, _: &Request<Incoming>) -> Rank {
        Rank::Client
    }

    async fn answer(&self, request: Request<Incoming>) -> Response<AnyBody> {
        let query = query::parse(request.uri().query().unwrap_or_default());
        let state = query.get("state").map_or("", String::as_str);
        if !credentials::same(self.state.as_bytes(), state.as_bytes()) {
            return reply::bad_request("This is not the login that caprock waits for.")
                .map(any_body);
        }
        let cause = query.get("error_description").or(query.get("error"));
        let cause = cause.map_or("it sent no code", String::as_str);
        let code = query.get("code").cloned().ok_or_else(|| cause.to_owned());
        self.outcome.send_replace(Some(code));
        reply::text(
            StatusCode::OK,
            "Close this page, and return to the terminal.",
        )
        .map(any_body)
    }
}
