//! Reads the end of a log that a task has stored with its results, when its sandbox is unavailable.

use caprock_client::sandbox::LogChunk;
use caprock_client::{ClientError, Operator};
use caprock_jobs::view::{LOG_OFFSET, LOG_SIZE, SAVED_LOG};
use caprock_model::job_task::JobTaskId;

use crate::cmd::job::encoded;

/// Returns everything that is saved of `stdout` or `stderr` from this offset on.
pub async fn read(
    operator: &Operator,
    task: &str,
    stream: &str,
    offset: u64,
) -> Result<LogChunk, ClientError> {
    let job = JobTaskId::parse(task).map_or(0, |id| id.job);
    let route = format!("/jobs/{job}/logs?task={}&stream={stream}", encoded(task));
    let (mut next, mut data) = (offset, Vec::new());
    loop {
        let path = format!("{route}&offset={next}");
        let (headers, mut download) = operator.download(&path, SAVED_LOG).await?;
        let number = |name: &str| headers.get(name)?.to_str().ok()?.parse::<u64>().ok();
        let Some((start, size)) = number(LOG_OFFSET).zip(number(LOG_SIZE)) else {
            return Err(ClientError::BadAnswer {
                address: "the leader".to_owned(),
                reason: "the saved log has no position".to_owned(),
            });
        };
        next = start;
        while let Some(piece) = download.next().await? {
            next += piece.len() as u64;
            data.extend_from_slice(&piece);
        }
        if next >= size || next == start {
            return Ok(LogChunk {
                offset: next.saturating_sub(data.len() as u64),
                data: data.into(),
            });
        }
    }
}
