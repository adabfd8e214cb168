//! `GET /jobs/JOB/logs`. The runner says where the log is, and the proxy to agents reads it with
//! the caller's rights, so the rules of sandboxes apply. The store has the end of the logs of
//! tasks with results.

use std::sync::Arc;
use std::time::Duration;

use caprock_gateway::relay;
use caprock_http::{Reply, reply};
use caprock_jobs::Index;
use caprock_jobs::view::{
    LOG_OFFSET, LOG_SIZE, LogFile, LogName, LogPiece, LogSource, NoLog, SAVED_LOG, StoredResult,
    Stream,
};
use caprock_master_access::admission::{Admission, Kind};
use caprock_master_store::Store;
use caprock_model::job_task::JobTaskId;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body_util::{BodyExt, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::Deserialize;

use super::stored::{SavedPart, StoredReader};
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
/// How long an agent may take if the store has the end of the log.
const SAVED_TIMEOUT: Duration = Duration::from_secs(5);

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
        State(store): State<Arc<Store>>,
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
        let wants_saved = self.accepts(SAVED_LOG);
        let found = self.ask(move |jobs, _| {
            let job = jobs.find(&job)?;
            if wants_saved {
                job.check_sandboxes()?;
            }
            let source = job.log_source(&name)?;
            let of_task = name.task.as_deref().and_then(JobTaskId::parse_main);
            let stored = job.stored_result(of_task.map(|it| Index(it.index)).or(name.index));
            let stored = stored.filter(|it| is_saved(&name, &source, &it.logs.task));
            Ok((source, stored.filter(|_| job.check_sandboxes().is_ok())))
        });
        let (source, stored) = found.await?;
        drop(permit);
        let wanted = (query.stream, query.offset);
        let log = match (source, stored) {
            (Ok(LogSource::File(file)), Some(stored)) => {
                Box::pin(self.read_saved(&store, &stored, Some(file), wanted)).await?
            }
            (_, Some(stored)) => Box::pin(self.read_saved(&store, &stored, None, wanted)).await?,
            (Err(error), None) => {
                return Err(reply::text(StatusCode::NOT_FOUND, error.to_string()).into());
            }
            (Ok(_), None) if wants_saved => {
                let text = "The store no longer has this log: it has expired, or was cleaned";
                return Err(reply::text(StatusCode::CONFLICT, text).into());
            }
            (Ok(LogSource::None { is_finished }), None) => self.log_of(LogPiece {
                complete: is_finished,
                ..LogPiece::default()
            }),
            (Ok(LogSource::File(file)), None) => self.read_sandbox(&file, query.offset).await?,
        };
        Ok(log)
    }

    fn log_of(&self, mut piece: LogPiece) -> Log {
        piece.state_age_ms = self.last_known().map(|it| it.age_ms);
        Log::Json(Json::of(&piece))
    }

    fn accepts(&self, media_type: &str) -> bool {
        let accepted = self.parts.headers.get(ACCEPT);
        accepted.is_some_and(|it| it.to_str().is_ok_and(|it| it.contains(media_type)))
    }

    async fn read_sandbox(&self, file: &LogFile, offset: u64) -> Answer<Log> {
        Ok(match self.read_raw(file, offset).await? {
            Some(reply) => Log::Raw(reply),
            None => self.log_of(self.read_piece(file, offset).await?),
        })
    }

    /// Reads a log whose end is stored. Only the bytes before that end need the sandbox.
    async fn read_saved(
        &self,
        store: &Arc<Store>,
        stored: &StoredResult,
        sandbox: Option<LogFile>,
        (stream, offset): (Stream, u64),
    ) -> Answer<Log> {
        let is_raw = self.accepts(SAVED_LOG);
        let length = if is_raw { RAW_BYTES } else { PIECE_BYTES };
        let read = async {
            let reader = StoredReader::open(store, &stored.owner, stored.logs.id).await?;
            tokio::task::spawn_blocking(move || reader.log(stream, offset, length)).await?
        };
        let saved: std::io::Result<SavedPart> = read.await;
        let needs_sandbox = !saved.as_ref().is_ok_and(|part| part.offset == offset);
        if let Some(file) = sandbox.filter(|_| needs_sandbox && !is_raw) {
            let read = tokio::time::timeout(SAVED_TIMEOUT, self.read_sandbox(&file, offset));
            if let Ok(Ok(log)) = read.await {
                return Ok(log);
            }
        }
        let part = saved.map_err(|error| {
            let text = format!("Cannot read the saved log of {}: {error}", stored.logs.task);
            reply::text(StatusCode::BAD_GATEWAY, text)
        })?;
        if is_raw {
            let mut reply = Reply::new(reply::full(part.bytes));
            let headers = reply.headers_mut();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(SAVED_LOG));
            headers.insert(LOG_OFFSET, HeaderValue::from(part.offset));
            headers.insert(LOG_SIZE, HeaderValue::from(part.log_size));
            return Ok(Log::Raw(reply));
        }
        let file = LogFile {
            task: stored.logs.task.clone(),
            agent_id: String::new(),
            path: String::new(),
            has_started: true,
            has_ended: true,
        };
        let more = part.offset.saturating_add(part.bytes.len() as u64) < part.log_size;
        Ok(self.log_of(LogPiece {
            saved_end: needs_sandbox,
            ..LogPiece::new(&file, part.offset, &part.bytes, more)
        }))
    }

    /// Sends a request for a path below `/files/` to an agent, with the caller's rights.
    pub(super) async fn get_from_agent(
        &self,
        agent: &str,
        target: &str,
        range: Option<String>,
    ) -> Reply {
        let agent = utf8_percent_encode(agent, NON_ALPHANUMERIC);
        let mut request = http::Request::get(format!("/agents/{agent}/files/{target}"));
        if let Some(range) = range {
            request = request.header(RANGE, range);
        }
        let (mut parts, ()) = match request.body(()) {
            Ok(request) => request.into_parts(),
            Err(error) => return reply::bad_request(format!("Invalid path: {error}")),
        };
        let credentials = relay::only(&self.parts.headers, &[AUTHORIZATION]);
        parts.headers.extend(credentials);
        let (proxy, caller) = (&self.master.agent_proxy, &self.caller);
        let body = http_body_util::Empty::<bytes::Bytes>::new();
        agent_proxy::handle(proxy, caller, &parts, body).await
    }

    /// Streams the next bytes if the client accepts that, and if they would fill a piece. So the
    /// end of a log always comes as JSON, which says whether it is complete.
    async fn read_raw(&self, file: &LogFile, offset: u64) -> Answer<Option<Reply>> {
        if !self.accepts(RAW) {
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
        headers.insert(LOG_OFFSET, HeaderValue::from(start));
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
        let path = utf8_percent_encode(&file.path, NON_ALPHANUMERIC);
        let target = format!("download?path={path}&rotated=true");
        let last = offset.saturating_add(length as u64 - 1);
        let range = Some(format!("bytes={offset}-{last}"));
        let response = self.get_from_agent(&file.agent_id, &target, range).await;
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

/// Returns whether the stored logs, which are those of this task, have the log that is asked for.
fn is_saved(name: &LogName, source: &Result<LogSource, NoLog>, task: &str) -> bool {
    let is_of_task = match source {
        Ok(LogSource::File(file)) => file.has_ended && file.task == task,
        Err(NoLog::Expired(_) | NoLog::Task(..)) => name.task.as_ref().is_none_or(|it| it == task),
        _ => false,
    };
    is_of_task && name.sidecar.is_none()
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
