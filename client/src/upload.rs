//! Uploads a directory as the workspace of jobs, and sends only the chunks that the cluster lacks.
//!
//! The files are read twice, so that a large workspace needs neither memory nor a temporary copy.
//! The first pass finds the missing chunks, and the second one sends them. If one of them has been
//! edited meanwhile, the files are cut again, and that list of chunks is committed.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_model::tree::{Chunk, Digest, MAX_CHUNK_BYTES, MAX_CHUNKS, Manifest, WorkspaceName};
use caprock_trees::Cut;
pub use caprock_trees::Selection;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::failover::{Request, Retries, unless_retryable};
use crate::http::{Http, JSON, body_of, expect_status, in_time};
use crate::{ClientError, ErrorCode, Failover, Masters};

const CHUNKS_IN_FLIGHT: usize = 4;
/// This lets the chunks in flight pass a link of 250 kbit/s. A master that has died is left much
/// earlier, because [`Failover`] probes it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// A request that breaks after this time may have exceeded the idle timeout of a proxy.
const PROXY_TIMEOUT_MIN: Duration = Duration::from_secs(20);
/// How often an upload starts again because a new leader lacks some of its chunks, and how often a
/// request that a proxy has cut off is sent.
const MAX_ROUNDS: u32 = 10;
/// Masters that do not state their limit are asked about a larger workspace before it is read.
const LARGE_BYTES: u64 = 256 << 20;

/// Why a workspace was not stored.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// A local file cannot be read.
    #[error(transparent)]
    Files(#[from] io::Error),
    /// The workspace exceeds `max-workspace-size`, or the store has no space for it.
    #[error("{0}")]
    TooLarge(String),
    #[error(transparent)]
    Cluster(ClientError),
}

impl From<ClientError> for UploadError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Status {
                code: ErrorCode::TooLarge | ErrorCode::StoreFull,
                text,
                ..
            } => Self::TooLarge(text),
            other => Self::Cluster(other),
        }
    }
}

/// The fields of the job that will use a workspace. With the caller, they determine its owner.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// `None` is the team in which the caller acts by default.
    pub team: Option<String>,
    pub user: String,
}

impl Owner {
    fn query(&self) -> String {
        let user = format!("user={}", utf8_percent_encode(&self.user, NON_ALPHANUMERIC));
        match &self.team {
            Some(team) => format!(
                "{user}&team={}",
                utf8_percent_encode(team, NON_ALPHANUMERIC)
            ),
            None => user,
        }
    }
}

/// A directory whose chunks have been listed. Nothing has been sent.
#[derive(Debug, Clone)]
pub struct Workspace {
    selection: Arc<Selection>,
    cut: Cut,
}

impl Workspace {
    /// Reads all files of a selection. [`Uploader::check_size`] says whether to keep their times.
    pub async fn read(selection: Arc<Selection>, keeps_times: bool) -> io::Result<Self> {
        let files = Arc::clone(&selection);
        let cut = move || caprock_trees::cut(&files, keeps_times, |_, _| Ok(()));
        let cut = tokio::task::spawn_blocking(cut).await??;
        Ok(Self { selection, cut })
    }

    /// Returns the value for the field `workspace` of a job.
    pub fn id(&self) -> WorkspaceName {
        self.cut.name
    }
}

/// The response to a list of chunks.
#[derive(Deserialize)]
struct Missing {
    missing: BTreeSet<Digest>,
    max_size: Option<u64>,
    #[serde(default)]
    keeps_times: bool,
}

/// Receives the number of bytes that have been sent, and the number that is expected in all.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// A client that stores workspaces.
#[derive(Debug, Clone)]
pub struct Uploader {
    failover: Failover,
    timeout: Duration,
}

impl Uploader {
    /// Creates a client that waits up to `timeout` for a leader in each request.
    pub fn new(masters: Masters, timeout: Duration) -> Self {
        let failover = Failover::new(masters, Http::default());
        Self { failover, timeout }
    }

    /// Refuses a selection that exceeds the cluster's limit, without reading it. Otherwise returns
    /// whether the cluster keeps times and commits, which it does from log revision 13.
    pub async fn check_size(
        &self,
        selection: &Selection,
        owner: &Owner,
    ) -> Result<bool, UploadError> {
        let terms = self.missing(&Manifest::default(), owner).boxed().await?;
        let size = selection.size();
        if size > terms.max_size.unwrap_or(LARGE_BYTES) {
            // The limit applies to the sum of the sizes, whatever the digests are.
            let starts = (0..size).step_by(MAX_CHUNK_BYTES).take(MAX_CHUNKS);
            let placeholder = |start: u64| Chunk {
                digest: Digest([0; 32]),
                size: (size - start).min(MAX_CHUNK_BYTES as u64) as u32,
            };
            let chunks = starts.map(placeholder).collect();
            self.missing(&Manifest { chunks }, owner).boxed().await?;
        }
        Ok(terms.keeps_times)
    }

    /// Fails if the cluster would refuse the workspace now, and sends none of its content.
    pub async fn check(&self, workspace: &Workspace, owner: &Owner) -> Result<(), UploadError> {
        self.missing(&workspace.cut.manifest, owner).boxed().await?;
        Ok(())
    }

    /// Stores a workspace on a majority of the masters, and returns the bytes of content sent.
    /// Afterwards [`Workspace::id`] names what was stored, even if a file has changed meanwhile.
    ///
    /// # Errors
    /// After any error, another call sends only what is still missing.
    pub fn upload<'a>(
        &'a self,
        workspace: &'a mut Workspace,
        owner: &'a Owner,
        progress: Progress<'a>,
    ) -> BoxFuture<'a, Result<u64, UploadError>> {
        Box::pin(async move {
            let (mut sent, mut round) = (0, 1);
            loop {
                match self
                    .upload_once(workspace, owner, &mut sent, progress)
                    .await
                {
                    Err(UploadError::Cluster(ClientError::Status { status: 409, .. }))
                        if round < MAX_ROUNDS => {}
                    result => return result.map(|()| sent),
                }
                round += 1;
            }
        })
    }

    async fn upload_once(
        &self,
        workspace: &mut Workspace,
        owner: &Owner,
        sent: &mut u64,
        progress: Progress<'_>,
    ) -> Result<(), UploadError> {
        let missing = self.missing(&workspace.cut.manifest, owner).await?.missing;
        if !missing.is_empty() {
            let chunks = BTreeSet::from_iter(workspace.cut.manifest.chunks.iter().copied());
            let (needed, mut known): (BTreeSet<Chunk>, BTreeSet<Chunk>) = chunks
                .into_iter()
                .partition(|chunk| missing.contains(&chunk.digest));
            let times = workspace.cut.manifest.chunks[workspace.cut.content_chunks..].to_vec();
            let counted = |it: &Chunk| {
                if times.contains(it) {
                    0
                } else {
                    u64::from(it.size)
                }
            };
            let expected = *sent + needed.iter().map(counted).sum::<u64>();
            progress(*sent, expected);

            let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
            let selection = Arc::clone(&workspace.selection);
            let cut = workspace.cut.clone();
            let cutting = tokio::task::spawn_blocking(move || -> io::Result<Cut> {
                // This thread frees its own buffers. The allocator would keep a hundred of those
                // that another thread has freed.
                let mut lent: Vec<Bytes> = Vec::new();
                let mut pass_on = |chunk: Chunk, bytes: Vec<u8>| -> io::Result<()> {
                    if known.insert(chunk) {
                        let bytes = Bytes::from(bytes);
                        lent.retain(|it| !it.is_unique());
                        lent.push(bytes.clone());
                        let passed = sender.blocking_send(Ok::<_, ClientError>((chunk, bytes)));
                        passed.map_err(|_| io::Error::other("the upload has stopped"))?;
                    }
                    Ok(())
                };
                if caprock_trees::read_again(&selection, &cut.manifest, &needed, &mut pass_on)? {
                    return Ok(cut);
                }
                caprock_trees::cut(&selection, cut.name.has_times(), pass_on)
            });
            let mut chunks = futures::stream::poll_fn(move |context| receiver.poll_recv(context))
                .map_ok(|(chunk, bytes)| self.put(chunk, bytes, owner))
                .try_buffer_unordered(CHUNKS_IN_FLIGHT);
            while let Some(chunk) = chunks.try_next().await? {
                *sent += counted(&chunk);
                progress(*sent, expected.max(*sent));
            }
            workspace.cut = cutting.await.map_err(io::Error::from)??;
        }
        let path = format!("/trees/{}?{}", workspace.id().tree, owner.query());
        self.send(Method::PUT, &path, JSON, list(&workspace.cut.manifest))
            .await?;
        Ok(())
    }

    async fn missing(&self, manifest: &Manifest, owner: &Owner) -> Result<Missing, ClientError> {
        let path = format!("/trees/missing?{}", owner.query());
        let (address, body) = self.send(Method::POST, &path, JSON, list(manifest)).await?;
        serde_json::from_slice(&body).map_err(|error| {
            let reason = error.to_string();
            ClientError::BadAnswer { address, reason }
        })
    }

    /// Sends a chunk, and returns it.
    fn put<'a>(
        &'a self,
        chunk: Chunk,
        bytes: Bytes,
        owner: &Owner,
    ) -> BoxFuture<'a, Result<Chunk, ClientError>> {
        let path = format!("/chunks/{}?{}", chunk.digest, owner.query());
        Box::pin(async move {
            let media_type = "application/octet-stream";
            self.send(Method::PUT, &path, media_type, bytes).await?;
            Ok(chunk)
        })
    }

    /// Sends a request that may be repeated. Returns the responding address and the body.
    async fn send(
        &self,
        method: Method,
        path: &str,
        media_type: &'static str,
        body: Bytes,
    ) -> Result<(String, Bytes), ClientError> {
        let request = &Request {
            method,
            path,
            headers: HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))]),
            body,
        };
        let retries = &Retries {
            timeout: self.timeout,
            ..Retries::default()
        };
        let attempt = |address: String| async move {
            let whole = || async {
                let sent = self.failover.send(&address, request);
                let (at, response) = in_time(&address, REQUEST_TIMEOUT, sent).await?;
                retries.retry_after.note(&address, &response);
                let expected = [StatusCode::OK, StatusCode::NO_CONTENT];
                let response = expect_status(&at, response, &expected).await?;
                let body = body_of(&at, response).await?;
                Ok((at, body))
            };
            unless_retryable(despite_proxy_timeouts(whole).await)
        };
        self.failover.ask(retries, attempt).await?
    }
}

/// Repeats a request that has broken after a long wait. A commit is silent while the other masters
/// fetch the chunks, and the next attempt continues with those that they still lack.
async fn despite_proxy_timeouts<T, F>(request: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    for _ in 1..MAX_ROUNDS {
        let started = Instant::now();
        match request().await {
            Err(ClientError::Broken { .. })
                if (PROXY_TIMEOUT_MIN..REQUEST_TIMEOUT).contains(&started.elapsed()) => {}
            result => return result,
        }
    }
    request().await
}

fn list(manifest: &Manifest) -> Bytes {
    json!({ "chunks": manifest.chunks }).to_string().into()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_request_that_breaks_after_a_long_wait_is_repeated() {
        for (seconds, expected) in [(1, 1), (50, MAX_ROUNDS), (300, 1)] {
            let attempts = Cell::new(0);
            let request = || async {
                attempts.set(attempts.get() + 1);
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Err::<(), _>(crate::http::silent("127.0.0.1:1", Duration::ZERO))
            };
            despite_proxy_timeouts(request).await.unwrap_err();
            assert_eq!(attempts.get(), expected, "{seconds} s");
        }
    }
}
