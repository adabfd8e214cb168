//! Reaches one agent through any master or gateway: `/agents/{agent_id}/...`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::mesos::v1::{CommandInfo, ContainerId, TtyInfo};
use http::{HeaderMap, Response, StatusCode};
use hyper::body::Incoming;
use percent_encoding::utf8_percent_encode;
use serde::de::DeserializeOwned;

use crate::failover::{Failures, Kind, Retries};
use crate::http::{ANSWER_TIMEOUT, Http, body_of, expect_status, in_time, next_piece};
use crate::sandbox::LogChunk;
use crate::session::Session;
use crate::{ClientError, Failover, Masters, sandbox};

/// The header that marks errors of the proxy itself. A 404 without it comes from a Mesos master,
/// which has no proxy.
const PROXY_ERROR: &str = "caprock-proxy-error";
/// This is longer than the proxy's own timeout, so that the client receives the proxy's error.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Another download would begin again, so a master gets more time than that of a stream.
const DOWNLOAD_SILENCE: Duration = Duration::from_secs(2);

/// A client of one agent.
#[derive(Debug, Clone)]
pub struct Agent {
    failover: Failover,
    id: String,
    direct: Option<String>,
    /// The URL prefix of the agent's paths, once a route has worked.
    route: Option<String>,
}

/// A port of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskPort {
    pub framework: String,
    pub task: String,
    /// One of the task's ports on its agent, or any port of its own network.
    pub port: u16,
}

impl TaskPort {
    fn path(&self) -> String {
        let [framework, task] = [&self.framework, &self.task]
            .map(|id| utf8_percent_encode(id, percent_encoding::NON_ALPHANUMERIC));
        let port = self.port;
        format!("/port-forward?framework={framework}&task={task}&port={port}")
    }
}

/// A file that is being downloaded.
#[derive(Debug)]
pub struct Download {
    address: String,
    body: Incoming,
    /// How long the sender may be silent.
    timeout: Duration,
    /// The masters, if the sender is one whose silence ends the download.
    failover: Option<Failover>,
}

impl Agent {
    /// Creates a client for the agent with this ID. The agent's own `host:port`, `direct`, is used
    /// only with Mesos masters, which have no proxy.
    pub fn new(http: Http, masters: Masters, id: &str, direct: Option<&str>) -> Self {
        Self {
            failover: Failover::new(masters, http),
            id: id.to_owned(),
            direct: direct.filter(|at| !at.is_empty()).map(str::to_owned),
            route: None,
        }
    }

    /// Reads the next bytes of a log from `offset`, across rotations. Returns no data at the end.
    ///
    /// # Errors
    /// Fails if the agent is unreachable, access is denied, or the file does not exist.
    pub async fn read(&mut self, path: &str, offset: u64) -> Result<LogChunk, ClientError> {
        let http = &self.failover.http.clone();
        let read =
            |route: String| async move { sandbox::read_log(http, &route, path, offset).await };
        self.through_any(Kind::Read, read).await
    }

    /// Returns the number of bytes that have been written to a log, including its rotated files.
    ///
    /// # Errors
    /// Fails like [`Self::read`].
    pub async fn size(&mut self, path: &str) -> Result<u64, ClientError> {
        Ok(self.read(path, u64::MAX / 2).await?.offset)
    }

    /// Returns the entries of a directory, as `/files/browse` lists them.
    ///
    /// # Errors
    /// Fails like [`Self::read`].
    pub async fn browse<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, ClientError> {
        self.get_json(&with_path("/files/browse", path)).await
    }

    /// Starts to download a file, up to the size that it has now.
    ///
    /// # Errors
    /// Fails like [`Self::read`].
    pub async fn download(&mut self, path: &str) -> Result<Download, ClientError> {
        let (address, response) = self.get(&with_path("/files/download", path)).await?;
        Ok(Download::new(address, response.into_body(), TIMEOUT))
    }

    /// Starts to download a file or a directory as a tar.
    ///
    /// # Errors
    /// Fails like [`Self::read`]. Mesos agents respond with 404.
    pub async fn archive(&mut self, path: &str) -> Result<Download, ClientError> {
        let (address, response) = self.get(&with_path("/files/archive", path)).await?;
        Ok(Download::new(address, response.into_body(), TIMEOUT))
    }

    /// Fetches a JSON endpoint, such as `/containers`.
    ///
    /// # Errors
    /// Fails if the agent is unreachable, access is denied, or the response is not the expected
    /// JSON.
    pub async fn get_json<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, ClientError> {
        let (address, response) = self.get(path).await?;
        let body = body_of(&address, response).await?;
        serde_json::from_slice(&body).map_err(|error| ClientError::BadAnswer {
            address,
            reason: error.to_string(),
        })
    }

    /// Starts a command in a container. It is never repeated through another master.
    ///
    /// # Errors
    /// Fails if the agent is unreachable or access is denied.
    pub async fn exec(
        &mut self,
        container: ContainerId,
        command: CommandInfo,
        terminal: Option<TtyInfo>,
    ) -> Result<Session, ClientError> {
        let route = self.through_any(Kind::Change, |route| async { Ok(route) });
        let route = route.await?;
        let session = Session::open(&route, container, command, terminal).await?;
        self.watch_master(&route, &session);
        Ok(session)
    }

    /// Opens a TCP connection to a port of a task. Empty data in the session's output means that
    /// the task has closed its side.
    ///
    /// # Errors
    /// Fails if the agent is unreachable, access is denied, the port is not the task's, or nothing
    /// listens on it.
    pub async fn connect(&mut self, port: &TaskPort) -> Result<Session, ClientError> {
        let (http, path) = (&self.failover.http.clone(), &port.path());
        // Nothing has been sent on a new connection, so it can be opened through another master.
        let connect = |route: String| async move {
            let session = in_time(&route, TIMEOUT, Session::connect(http, &route, path)).await?;
            Ok((route, session))
        };
        let (route, session) = self.through_any(Kind::Read, connect).await?;
        self.watch_master(&route, &session);
        Ok(session)
    }

    /// Checks that [`Self::connect`] would be allowed, without connecting.
    ///
    /// # Errors
    /// Fails like [`Self::connect`], but not if nothing listens on the port.
    pub async fn check_port(&mut self, port: &TaskPort) -> Result<(), ClientError> {
        let http = &self.failover.http.clone();
        let (path, headers) = (&format!("{}&dry_run", port.path()), &HeaderMap::new());
        let check = |route: String| async move {
            let sent = http.post(&route, path, headers, Bytes::new());
            let (address, response) = in_time(&route, TIMEOUT, sent).await?;
            expect_status(&address, response, &[StatusCode::OK]).await?;
            Ok(())
        };
        self.through_any(Kind::Read, check).await
    }

    fn watch_master(&self, route: &str, session: &Session) {
        if let Some((master, _)) = route.split_once("/agents/") {
            // A session cannot move, so its master gets much more time than that of a stream.
            let (failover, master) = (self.failover.clone(), master.to_owned());
            session.fail_on(async move { failover.silent_for(&master, TIMEOUT).await });
        }
    }

    /// Fetches a whole body. The request is repeated if its connection breaks.
    pub(crate) async fn get_bytes(&mut self, path: &str) -> Result<Bytes, ClientError> {
        let http = &self.failover.http.clone();
        let get = |route: String| async move {
            let (address, response) = in_time(&route, TIMEOUT, http.get(&route, path)).await?;
            let response = expect_status(&address, response, &[StatusCode::OK]).await?;
            body_of(&address, response).await
        };
        self.through_any(Kind::Read, get).await
    }

    async fn get(&mut self, path: &str) -> Result<(String, Response<Incoming>), ClientError> {
        let http = &self.failover.http.clone();
        let get = |route: String| async move {
            let (address, response) = in_time(&route, TIMEOUT, http.get(&route, path)).await?;
            let response = expect_status(&address, response, &[StatusCode::OK]).await?;
            Ok((address, response))
        };
        self.through_any(Kind::Read, get).await
    }

    /// Calls `request` with the URL prefix of a master that reaches the agent.
    async fn through_any<T: Send, F>(
        &mut self,
        kind: Kind,
        request: impl Fn(String) -> F + Send + Sync,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>> + Send,
    {
        if let Some(direct) = self.direct.clone().filter(|_| self.route == self.direct) {
            let result = request(direct).await;
            if !result.as_ref().is_err_and(is_route_broken) {
                return result;
            }
        }
        let (agent, request, lacks_proxy) = (&*self, &request, &AtomicBool::new(false));
        let attempt = |master: String| async move {
            let id = utf8_percent_encode(&agent.id, sandbox::PATH).to_string();
            let route = format!("{master}/agents/{id}");
            if agent.route.as_ref() != Some(&route) && !agent.probe(&master, &route).await? {
                lacks_proxy.store(true, Ordering::Relaxed);
                let last = format!("the address of agent {} is unknown", agent.id);
                return Err(ClientError::Unreachable {
                    tried: master,
                    last,
                });
            }
            match request(route.clone()).await {
                Err(error) if is_route_broken(&error) => Err(error),
                result => Ok((route, result)),
            }
        };
        // A connection from the pool may have been closed, so a known route gets a second attempt.
        let retries = Retries {
            kind,
            ..Retries::default()
        };
        let mut found = self.failover.ask(&retries, attempt).await;
        if found.is_err() && self.route.is_some() {
            found = self.failover.ask(&retries, attempt).await;
        }
        self.route = None;
        let (route, result) = match (found, self.direct.clone()) {
            (Err(_), Some(direct)) if lacks_proxy.load(Ordering::Relaxed) => {
                (direct.clone(), request(direct).await)
            }
            (found, _) => found.map_err(Failures::most_specific)?,
        };
        self.route = Some(route);
        result
    }

    /// Returns whether the master has the proxy.
    async fn probe(&self, master: &str, route: &str) -> Result<bool, ClientError> {
        let sent = self.failover.http.get(route, "/health");
        let (_, response) = in_time(master, ANSWER_TIMEOUT, sent).await?;
        let is_of_proxy = response.headers().contains_key(PROXY_ERROR);
        if response.status() == StatusCode::NOT_FOUND && !is_of_proxy {
            return Ok(false);
        }
        expect_status(master, response, &[StatusCode::OK]).await?;
        Ok(true)
    }
}

impl Download {
    pub(crate) fn new(address: String, body: Incoming, timeout: Duration) -> Self {
        Self {
            address,
            body,
            timeout,
            failover: None,
        }
    }

    /// Makes the download fail soon if its master's machine falls silent while another is ready.
    pub(crate) fn watched_by(mut self, failover: Failover) -> Self {
        self.failover = Some(failover);
        self
    }

    /// Returns the next bytes, or `None` at the end of the file.
    ///
    /// # Errors
    /// Fails if the connection breaks before the file is complete.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let piece = next_piece(&self.address, &mut self.body);
        let piece = in_time(&self.address, self.timeout, piece);
        let Some(failover) = &self.failover else {
            return piece.await;
        };
        let silence = async {
            tokio::time::sleep(DOWNLOAD_SILENCE).await;
            Box::pin(failover.silent_for(&self.address, DOWNLOAD_SILENCE)).await
        };
        tokio::select! {
            biased;
            piece = piece => piece,
            error = silence => Err(error),
        }
    }
}

fn with_path(endpoint: &str, path: &str) -> String {
    let path = utf8_percent_encode(path, sandbox::PATH);
    format!("{endpoint}?path={path}")
}

pub(crate) fn is_route_broken(error: &ClientError) -> bool {
    error.is_retryable() || matches!(error, ClientError::Status { status: 502.., .. })
}
