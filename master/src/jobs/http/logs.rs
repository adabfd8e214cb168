//! `GET /jobs/JOB/logs`. The runner says where the log is, and the proxy to agents reads it with
//! the caller's rights, so the rules of sandboxes apply.

use std::sync::Arc;
use std::time::Duration;

use caprock_auth::acl::Action;
use caprock_auth::policy::Denied;
use caprock_gateway::relay;
use caprock_http::{Reply, reply};
use caprock_jobs::view::{LogFile, LogName, LogPiece, LogSource};
use http::StatusCode;
use http::header::{AUTHORIZATION, CONTENT_RANGE, RANGE};
use http::request::Parts;
use http_body_util::{BodyExt, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::parameters::{Parameters, word};
use super::{Answered, Request, job_of};
use crate::admission::Permit;
use crate::agent_proxy;
use crate::jobs::JobContext;

const PIECE_BYTES: usize = 256 << 10;
/// How long an agent may take to send the bytes of a piece.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the job whose log a request names, or `None` for any other request.
pub fn job_in(parts: &Parts) -> Option<String> {
    Some(job_of(parts.uri.path())?.strip_suffix("/logs")?.to_owned())
}

/// Answers a request for a log. The permit is released before the agent is asked, so that a slow
/// agent does not delay other requests.
pub async fn handle(
    master: &Arc<JobContext>,
    principal: Option<String>,
    parts: &Parts,
    job: String,
    permit: Permit,
) -> Answered {
    let request = Request::new(master, principal, parts)?;
    let parameters = Parameters::of(parts, &["index", "task", "sidecar", "stream", "offset"])?;
    let stream = parameters.text("stream")?.map(|it| word("stream", &it));
    let stream = stream.transpose()?.unwrap_or_default();
    let name = LogName {
        index: parameters.number("index")?,
        task: parameters.text("task")?,
        sidecar: parameters.text("sidecar")?,
        stream,
    };
    let offset = parameters.number("offset")?.unwrap_or_default();
    let (source, spec) = request
        .view(job, move |jobs, id| {
            (jobs.log_source(id, &name), jobs.spec(id).cloned())
        })
        .await?;
    drop(permit);
    // The proxy checks the owner of a sandbox. Until there is one, the job's owner decides.
    if let Some(spec) = spec.filter(|_| !matches!(source, Ok(LogSource::File(_)))) {
        let (action, principal) = (Action::AccessSandboxes, request.principal.as_deref());
        if !master
            .acls
            .common()
            .allows_in(action, principal, spec.team(), Some(&spec.user))
        {
            return Err(Denied::in_team(principal, action, spec.team()).into());
        }
    }
    let piece =
        match source.map_err(|error| reply::text(StatusCode::NOT_FOUND, error.to_string()))? {
            LogSource::None { is_finished } => LogPiece {
                complete: is_finished,
                ..LogPiece::default()
            },
            LogSource::File(file) => request.read_piece(&file, offset).await?,
        };
    Ok(request.json(&piece))
}

impl Request<'_> {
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
        let failed = |why: String| {
            let text = format!("Cannot read the log from agent {}: {why}", file.agent_id);
            Box::new(reply::text(StatusCode::BAD_GATEWAY, text))
        };
        let [agent, path] =
            [&file.agent_id, &file.path].map(|it| utf8_percent_encode(it, NON_ALPHANUMERIC));
        let uri = format!("/agents/{agent}/files/download?path={path}&rotated=true");
        let last = offset.saturating_add(length as u64 - 1);
        let download = http::Request::get(uri)
            .header(RANGE, format!("bytes={offset}-{last}"))
            .body(());
        let (mut parts, ()) = download
            .map_err(|error| failed(error.to_string()))?
            .into_parts();
        parts
            .headers
            .extend(relay::only(&self.parts.headers, &[AUTHORIZATION]));
        let (proxy, principal) = (&self.master.agent_proxy, self.principal.as_deref());
        let body = http_body_util::Empty::<bytes::Bytes>::new();
        let response = agent_proxy::handle(proxy, principal, &parts, body).await;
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
        let start = start.ok_or_else(|| failed("it does not support ranges: upgrade it".into()))?;
        let body = Limited::new(response.into_body(), length).collect();
        let body = tokio::time::timeout(TIMEOUT, body).await;
        let body = body.map_err(|error| failed(error.to_string()))?;
        let data = body.map_err(|error| failed(error.to_string()))?.to_bytes();
        match data.is_empty() {
            true => Err(failed("its response was interrupted".into())),
            false => Ok(Some((start, data))),
        }
    }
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
