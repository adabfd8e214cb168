//! `GET /jobs/JOB/logs`. The runner says where the log is, and the proxy to agents reads it with
//! the caller's rights, so the rules of sandboxes apply.

use std::sync::Arc;
use std::time::Duration;

use caprock_gateway::relay;
use caprock_http::{Reply, reply};
use caprock_jobs::Index;
use caprock_jobs::view::{LogFile, LogName, LogPiece, LogSource, Stream};
use caprock_master_access::admission::{Admission, Kind};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body_util::{BodyExt, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{JobName, Request};
use crate::agent_proxy;
use crate::api::{Answer, Json, Operation, Output, Path, Query, State};

const PIECE_BYTES: usize = 256 << 10;
/// A client that accepts this media type gets a long log as bytes, which the master only passes on.
const RAW: &str = "application/vnd.caprock.log";
/// The caller's access is checked again after this many bytes.
const RAW_BYTES: usize = 4 << 20;
/// How long an agent may take to send the bytes of a piece.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct LogQuery {
    /// The index of a run, whose latest attempt is read. By default, the first.
    index: Option<Index>,
    /// The task ID of an attempt, instead of `index`.
    task: Option<String>,
    /// The name of a sidecar, whose output is read instead.
    sidecar: Option<String>,
    /// The default is `stdout`.
    stream: Stream,
    /// The `next_offset` of the previous piece.
    offset: u64,
}

/// A piece of a log.
pub(crate) enum Log {
    Json(Json<LogPiece>),
    Raw(Reply),
}

impl Output for Log {
    fn into_reply(self, request: &HeaderMap) -> Reply {
        match self {
            Self::Json(piece) => piece.into_reply(request),
            Self::Raw(reply) => reply,
        }
    }

    /// Omits the raw form, because generated clients would accept it without knowing its rules.
    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.returns::<LogPiece>()
    }
}

impl Request {
    /// Reads a piece of a log. The slot is released before the agent is asked, so that a slow agent
    /// does not delay other requests.
    pub async fn read_log(
        self,
        State(admission): State<Arc<Admission>>,
        Path(JobName { job }): Path<JobName>,
        Query(query): Query<LogQuery>,
    ) -> Answer<Log> {
        let permit = admission
            .request(Kind::JobRead, self.caller.principal(), 0)
            .await?;
        let name = LogName {
            index: query.index,
            task: query.task,
            sidecar: query.sidecar,
            stream: query.stream,
        };
        let job = self.qualify(job);
        let source = self
            .ask(move |jobs, _| Ok(jobs.find(&job)?.log_source(&name)?))
            .await?;
        drop(permit);
        let mut piece =
            match source.map_err(|error| reply::text(StatusCode::NOT_FOUND, error.to_string()))? {
                LogSource::None { is_finished } => LogPiece {
                    complete: is_finished,
                    ..LogPiece::default()
                },
                LogSource::File(file) => match self.read_raw(&file, query.offset).await? {
                    Some(reply) => return Ok(Log::Raw(reply)),
                    None => self.read_piece(&file, query.offset).await?,
                },
            };
        piece.state_age_ms = self.last_known().map(|it| it.age_ms);
        Ok(Log::Json(Json::of(&piece)))
    }

    /// Streams the next bytes if the client accepts that, and if they would fill a piece. So the
    /// end of a log always comes as JSON, which says whether it is complete.
    async fn read_raw(&self, file: &LogFile, offset: u64) -> Answer<Option<Reply>> {
        let accepted = self.parts.headers.get(ACCEPT);
        if !accepted.is_some_and(|it| it.to_str().is_ok_and(|it| it.contains(RAW))) {
            return Ok(None);
        }
        let Some((start, mut reply)) = self.open_range(file, offset, RAW_BYTES).await? else {
            return Ok(None);
        };
        let length = reply.headers().get(CONTENT_LENGTH);
        let length = length.and_then(|it| it.to_str().ok()?.parse::<usize>().ok());
        if length.is_none_or(|length| length < PIECE_BYTES) {
            return Ok(None);
        }
        *reply.status_mut() = StatusCode::OK;
        let headers = reply.headers_mut();
        headers.remove(CONTENT_RANGE);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(RAW));
        headers.insert("caprock-offset", HeaderValue::from(start));
        Ok(Some(reply))
    }

    /// Reads until the piece is full or the log ends. An agent sends one rotated file at a time.
    async fn read_piece(&self, file: &LogFile, mut offset: u64) -> Result<LogPiece, Box<Reply>> {
        let mut bytes = Vec::new();
        while bytes.len() < PIECE_BYTES {
            let next = offset.saturating_add(bytes.len() as u64);
            let Some((start, data)) = self
                .read_range(file, next, PIECE_BYTES - bytes.len())
                .await?
            else {
                return Ok(LogPiece::new(file, offset, &bytes, false));
            };
            match bytes.is_empty() {
                true => offset = start,
                // Rotation has deleted the bytes in between, which the next piece will show.
                false if start != next => break,
                false => {}
            }
            bytes.extend_from_slice(&data);
        }
        Ok(LogPiece::new(file, offset, &bytes, true))
    }

    /// Returns the first bytes that exist from `offset` on with their position, or `None` at the
    /// end of the log.
    async fn read_range(
        &self,
        file: &LogFile,
        offset: u64,
        length: usize,
    ) -> Result<Option<(u64, bytes::Bytes)>, Box<Reply>> {
        let Some((start, response)) = self.open_range(file, offset, length).await? else {
            return Ok(None);
        };
        let body = Limited::new(response.into_body(), length).collect();
        let body = tokio::time::timeout(TIMEOUT, body).await;
        let body = body.map_err(|error| failed(file, &error))?;
        let data = body.map_err(|error| failed(file, &error))?.to_bytes();
        match data.is_empty() {
            true => Err(failed(file, &"its response was interrupted")),
            false => Ok(Some((start, data))),
        }
    }

    /// Works like [`Self::read_range`], but returns the agent's response unread.
    async fn open_range(
        &self,
        file: &LogFile,
        offset: u64,
        length: usize,
    ) -> Answer<Option<(u64, Reply)>> {
        let [agent, path] =
            [&file.agent_id, &file.path].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
        let uri = format!("/agents/{agent}/files/download?path={path}&rotated=true");
        let last = offset.saturating_add(length as u64 - 1);
        let download = http::Request::get(uri)
            .header(RANGE, format!("bytes={offset}-{last}"))
            .body(());
        let (mut parts, ()) = download.map_err(|error| failed(file, &error))?.into_parts();
        parts
            .headers
            .extend(relay::only(&self.parts.headers, &[AUTHORIZATION]));
        let (proxy, caller) = (&self.master.agent_proxy, &self.caller);
        let body = http_body_util::Empty::<bytes::Bytes>::new();
        let response = agent_proxy::handle(proxy, caller, &parts, body).await;
        let start = match response.status() {
            StatusCode::PARTIAL_CONTENT => first_position(&response),
            StatusCode::RANGE_NOT_SATISFIABLE => return Ok(None),
            // The agent has not created the sandbox yet, or the task never started.
            StatusCode::NOT_FOUND if !file.has_started => return Ok(None),
            StatusCode::NOT_FOUND => {
                let text = format!(
                    "Agent {} has no such log of task {}: check the name of the sidecar. The \
                     sandbox may also have been deleted",
                    file.agent_id, file.task
                );
                return Err(reply::text(StatusCode::NOT_FOUND, text).into());
            }
            StatusCode::OK => None,
            _ => return Err(response.into()),
        };
        let start = start.ok_or_else(|| failed(file, &"it does not support ranges: upgrade it"))?;
        Ok(Some((start, response)))
    }
}

fn failed(file: &LogFile, why: &dyn std::fmt::Display) -> Box<Reply> {
    let text = format!("Cannot read the log from agent {}: {why}", file.agent_id);
    Box::new(reply::text(StatusCode::BAD_GATEWAY, text))
}

/// Returns the first number of `Content-Range: bytes FIRST-LAST/SIZE`.
fn first_position(response: &Reply) -> Option<u64> {
    let range = response.headers().get(CONTENT_RANGE)?.to_str().ok()?;
    range
        .strip_prefix("bytes ")?
        .split_once('-')?
        .0
        .parse()
        .ok()
}
