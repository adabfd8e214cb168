//! Saves a snapshot of a running member as a file.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_model::DurationMs;
use caprock_proto::caprock::raft as pb;
use futures::StreamExt;
use futures::stream::{self, BoxStream};

use crate::backup::file::Encoder;
use crate::disk::blocking::blocking;
use crate::node::Node;
use crate::snapshot::Generation;
use crate::{LogIndex, ProposeError};

/// How long a snapshot may take to be written.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);

type Pieces = BoxStream<'static, anyhow::Result<Bytes>>;

impl Node {
    pub(crate) async fn save_snapshot(
        &self,
        stale: bool,
        saved_at_ms: i64,
        version: String,
    ) -> Result<Pieces, ProposeError> {
        let wanted = if stale {
            self.current_status().applied_index
        } else {
            self.ensure_linearizable().await?
        };
        let snapshot = tokio::time::timeout(SNAPSHOT_TIMEOUT, self.snapshot_of(wanted));
        let snapshot = snapshot.await.map_err(|_| ProposeError::Unknown {
            reason: format!(
                "no snapshot was written within {}",
                DurationMs::from(SNAPSHOT_TIMEOUT)
            ),
        })??;
        let description = pb::SnapshotFile {
            saved_at_ms,
            version,
            meta: Some(snapshot.meta().clone()),
            enclosed: Bytes::new(),
        };
        Ok(pieces(snapshot, &description))
    }

    /// Returns a snapshot that contains this entry, and takes a new one if the current one is too
    /// old or damaged.
    pub(crate) async fn snapshot_of(
        &self,
        wanted: LogIndex,
    ) -> Result<Arc<Generation>, ProposeError> {
        let mut status = self.published.watch_status();
        loop {
            let snapshots = self.storage.snapshots().ok_or(ProposeError::Stopped)?;
            if let Some(current) = snapshots.current() {
                let index = current.meta().last_log_id.map_or(0, |id| id.index);
                if index >= wanted.0 {
                    if current.damage().is_none() && current.clone().verify().await.is_ok() {
                        return Ok(current);
                    }
                    snapshots.report_damage(&current);
                }
            }
            drop(snapshots);
            self.take_snapshot().await;
            // The status changes when the engine has written a snapshot. If the engine was already
            // writing an older one, it ignored the request, so the loop repeats it.
            let changed = tokio::time::timeout(Duration::from_millis(200), status.changed());
            if let Ok(Err(_)) = changed.await {
                return Err(ProposeError::Stopped);
            }
        }
    }
}

/// Yields the pieces of the file, each read from disk on demand.
fn pieces(snapshot: Arc<Generation>, description: &pb::SnapshotFile) -> Pieces {
    let mut encoder = Encoder::default();
    let begin = encoder.begin(description);
    let rest = stream::try_unfold((encoder, 0), move |(mut encoder, next)| {
        let snapshot = snapshot.clone();
        async move {
            let count = snapshot.meta().chunk_count;
            if next > count {
                return Ok(None);
            }
            if next == count {
                return Ok(Some((encoder.end(), (Encoder::default(), next + 1))));
            }
            let chunk = blocking(move || snapshot.chunk(next)).await?;
            let piece = encoder.chunk(&chunk);
            Ok(Some((piece, (encoder, next + 1))))
        }
    });
    stream::once(std::future::ready(Ok(begin)))
        .chain(rest)
        .boxed()
}
