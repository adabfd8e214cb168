//! Receives the browser when the provider sends it back to the loopback interface (RFC 8252).

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use caprock_auth::credentials;
use caprock_http::cors::Cors;
use caprock_http::limits::Limits;
use caprock_http::server::{self, AnyBody, Service, any_body};
use caprock_http::{Reply, query, reply};
use caprock_process::open_files::Rank;
use caprock_tls::{Mode, Tls};
use http::header::LOCATION;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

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

    /// Serves browsers while `login` runs.
    pub async fn serve<T>(
        self,
        login: impl AsyncFnOnce(Browsers) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (visits, received) = mpsc::channel(1);
        let callback = Callback {
            limits: Limits::default(),
            visits: visits.clone(),
        };
        let stopping = async move { visits.closed().await };
        let tls = Tls::new(Mode::Off)?;
        let served = server::serve(self.socket, callback, tls, Cors::default(), stopping, DRAIN);
        tokio::join!(Box::pin(served), Box::pin(login(Browsers(received)))).1
    }
}

/// The requests of browsers. Dropping it stops the server.
pub struct Browsers(mpsc::Receiver<Visit>);

impl Browsers {
    /// Waits for a request with this state, and refuses all others.
    pub async fn next(&mut self, state: &str) -> anyhow::Result<Visit> {
        loop {
            let visit = self
                .0
                .recv()
                .await
                .context("the browser has not returned")?;
            let given = visit.query.get("state").map_or("", String::as_str);
            if credentials::same(state.as_bytes(), given.as_bytes()) {
                return Ok(visit);
            }
            visit.answer(reply::bad_request(
                "This is not the login that caprock waits for.",
            ));
        }
    }
}

/// A browser that waits for a page. If the visit is dropped, the page refers to the terminal.
pub struct Visit {
    query: BTreeMap<String, String>,
    page: oneshot::Sender<Reply>,
}

impl Visit {
    /// Returns the authorization code, or the provider's error.
    pub fn code(&self) -> anyhow::Result<String> {
        let cause = (self.query.get("error_description")).or(self.query.get("error"));
        let cause = output::visible(cause.map_or("it sent no code", String::as_str));
        let code = self.query.get("code").cloned();
        code.with_context(|| format!("the provider refused: {cause}"))
    }

    pub fn send_to(self, url: &str) -> anyhow::Result<()> {
        let mut page = reply::empty(StatusCode::FOUND);
        page.headers_mut()
            .insert(LOCATION, HeaderValue::from_str(url)?);
        self.answer(page);
        Ok(())
    }

    fn answer(self, page: Reply) {
        // The user may have closed the browser.
        self.page.send(page).ok();
    }
}

struct Callback {
    limits: Limits,
    visits: mpsc::Sender<Visit>,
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
        let (query, (page, chosen)) = (query.into_iter().collect(), oneshot::channel());
        // If the login has ended, the visit is dropped.
        self.visits.send(Visit { query, page }).await.ok();
        let last = || {
            reply::text(
                StatusCode::OK,
                "Close this page, and return to the terminal.",
            )
        };
        chosen.await.unwrap_or_else(|_| last()).map(any_body)
    }
}
