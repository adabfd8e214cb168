//! Writes a download to its file, and aborts it if it stalls.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use bytes::Bytes;

use super::error::DownloadError;

/// The target file of a download, and its stall timeout.
pub struct Saving {
    pub file: File,
    pub stall_timeout: Duration,
}

impl Saving {
    /// Waits for a step that transfers no content, such as connecting.
    pub async fn step<T>(
        &self,
        step: impl Future<Output = Result<T, DownloadError>>,
    ) -> Result<T, DownloadError> {
        in_time(self.stall_timeout, step).await
    }

    /// Writes chunks until `next` returns `None`.
    pub async fn save(
        &mut self,
        mut next: impl AsyncFnMut() -> Result<Option<Bytes>, DownloadError>,
    ) -> Result<(), DownloadError> {
        let enough = self.stall_timeout.as_secs().max(1);
        let mut more = true;
        while more {
            let file = &mut self.file;
            let some = async {
                let mut received = 0;
                while received < enough {
                    let Some(piece) = next().await? else {
                        return Ok(false);
                    };
                    file.write_all(&piece).map_err(DownloadError::Write)?;
                    received += piece.len() as u64;
                }
                Ok(true)
            };
            more = in_time(self.stall_timeout, some).await?;
        }
        Ok(())
    }
}

async fn in_time<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, DownloadError>>,
) -> Result<T, DownloadError> {
    let done = caprock_process::pauses::timeout(limit, step).await;
    done.unwrap_or(Err(DownloadError::Stalled(limit)))
}
