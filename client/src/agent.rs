//! Reaches one agent through any master or gateway: `/agents/{agent_id}/...`.

use std::time::Duration;

use bytes::Bytes;
use caprock_proto::mesos::v1::{CommandInfo, ContainerId, TtyInfo};
use http::{Response, StatusCode};
use hyper::body::Incoming;
use percent_encoding::utf8_percent_encode;
use serde::de::DeserializeOwned;

use crate::http::{ANSWER_TIMEOUT, Http, body_of, expect_status, in_time, next_piece};
use crate::sandbox::LogChunk;
use crate::session::Session;
use crate::{ClientError, Masters, sandbox};

/// The header that marks errors of the proxy itself. A 404 without it comes from a master or an
/// agent that predates the proxy.
const PROXY_ERROR: &str = "caprock-proxy-error";
/// This is longer than the proxy's own timeout, so that the client receives the proxy's error.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A client of one agent.
#[derive(Debug, Clone)]
pub struct Agent {
    http: Http,
    masters: Masters,
    id: String,
    direct: Option<String>,
    /// The URL prefix of the agent's paths, once a route has worked.
    route: Option<String>,
}

/// A file that is being downloaded.
#[derive(Debug)]
pub struct Download {
    address: String,
    body: Incoming,
}

impl Agent {
    /// Creates a client for the agent with this ID. The agent's own `host:port`, `direct`, is used
    /// only if the masters or the agent are too old for the proxy.
    pub fn new(http: Http, masters: Masters, id: &str, direct: Option<&str>) -> Self {
        Self {
            http,
            masters,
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
        let had_route = self.route.is_some();
        match self.read_once(path, offset).await {
            // The master that was used so far may have stopped.
            Err(_) if had_route && self.route.is_none() => self.read_once(path, offset).await,
            read => read,
        }
    }

    async fn read_once(&mut self, path: &str, offset: u64) -> Result<LogChunk, ClientError> {
        let route = self.route().await?;
        let read = sandbox::read_log(&self.http, &route, path, offset).await;
        if read.as_ref().is_err_and(is_route_broken) {
            self.route = None;
        }
        read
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
        let body = response.into_body();
        Ok(Download { address, body })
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
        Session::open(&self.route().await?, container, command, terminal).await
    }

    async fn get(&mut self, path: &str) -> Result<(String, Response<Incoming>), ClientError> {
        let route = self.route().await?;
        let (address, response) = in_time(&route, TIMEOUT, self.http.get(&route, path)).await?;
        let response = expect_status(&address, response, &[StatusCode::OK]).await?;
        Ok((address, response))
    }

    /// Finds a master that reaches the agent.
    async fn route(&mut self) -> Result<String, ClientError> {
        if let Some(route) = &self.route {
            return Ok(route.clone());
        }
        let mut is_too_old = false;
        let mut failure = None;
        for (_, master) in self.masters.in_order() {
            let id = utf8_percent_encode(&self.id, sandbox::PATH);
            let route = format!("{master}/agents/{id}");
            match self.probe(master, &route).await {
                Ok(true) => return Ok(self.route.insert(route).clone()),
                Ok(false) => is_too_old = true,
                // Prefer the error of a master that responded, because it says more about the agent
                // than a connection failure.
                Err(error @ ClientError::Status { .. }) => failure = Some(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if let Some(direct) = self.direct.clone().filter(|_| is_too_old) {
            return Ok(self.route.insert(direct).clone());
        }
        Err(failure.unwrap_or_else(|| ClientError::Unreachable {
            tried: self.masters.addresses().join(", "),
            last: format!("the address of agent {} is unknown", self.id),
        }))
    }

    /// Returns whether both the master and the agent support the proxy.
    async fn probe(&self, master: &str, route: &str) -> Result<bool, ClientError> {
        let sent = self.http.get(route, "/health");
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
    /// Returns the next bytes, or `None` at the end of the file.
    ///
    /// # Errors
    /// Fails if the connection breaks before the file is complete.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let piece = next_piece(&self.address, &mut self.body);
        in_time(&self.address, TIMEOUT, piece).await
    }
}

fn with_path(endpoint: &str, path: &str) -> String {
    let path = utf8_percent_encode(path, sandbox::PATH);
    format!("{endpoint}?path={path}")
}

fn is_route_broken(error: &ClientError) -> bool {
    error.is_retryable() || matches!(error, ClientError::Status { status: 502.., .. })
}
