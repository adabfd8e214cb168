//! Notices that the reading of a result makes no progress, so that a stopped task gives it up.
//!
//! Only a new chunk is progress. A sparse file costs its task nothing, but takes minutes to hash,
//! and a file system can hang. A large checkpoint, however, is read to its end.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use caprock_model::tree::{Chunk, Digest};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const STALLED: &str = "reading them finds no new data, as in a sparse file or on a slow disk";

/// One pass over a tree.
#[derive(Debug)]
pub(super) struct Reading {
    chunks: mpsc::Receiver<(Chunk, Bytes)>,
    seen: BTreeSet<Digest>,
    /// How long it has waited since the last new chunk or report.
    waited: Duration,
    is_stalled: bool,
}

impl Reading {
    pub fn new(chunks: mpsc::Receiver<(Chunk, Bytes)>) -> Self {
        Self {
            chunks,
            seen: BTreeSet::new(),
            waited: Duration::ZERO,
            is_stalled: false,
        }
    }

    /// Returns the next chunk. Meanwhile it reports an obstacle at intervals, and `None` when that
    /// has passed.
    pub async fn next<F: Future<Output = ()>>(
        &mut self,
        report: impl Fn(Option<String>) -> F,
    ) -> Option<(Chunk, Bytes)> {
        let next = loop {
            if self.waited >= REPORT_INTERVAL {
                self.waited = Duration::ZERO;
                self.is_stalled = true;
                report(Some(STALLED.to_owned())).await;
            }
            let started = Instant::now();
            let left = REPORT_INTERVAL.saturating_sub(self.waited);
            let received = timeout(left, self.chunks.recv()).await;
            self.waited += started.elapsed();
            if let Ok(next) = received {
                break next;
            }
        };
        if (next.as_ref()).is_none_or(|(chunk, _)| self.seen.insert(chunk.digest)) {
            self.waited = Duration::ZERO;
            if std::mem::take(&mut self.is_stalled) {
                report(None).await;
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Reads chunks that each take some seconds, and returns which reports had an obstacle.
    async fn reports(contents: &'static str, seconds: u64) -> Vec<bool> {
        let (sender, chunks) = mpsc::channel(1);
        tokio::spawn(async move {
            for byte in contents.bytes() {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                let digest = Digest([byte; 32]);
                let chunk = Chunk { digest, size: 1 };
                sender.send((chunk, Bytes::new())).await.unwrap();
            }
        });
        let (mut reading, reports) = (Reading::new(chunks), RefCell::new(Vec::new()));
        let report = |obstacle: Option<String>| {
            reports.borrow_mut().push(obstacle.is_some());
            std::future::ready(())
        };
        while reading.next(report).await.is_some() {}
        reports.take()
    }

    #[tokio::test(start_paused = true)]
    async fn only_new_chunks_are_progress() {
        assert!(reports("abcdefgh", 2).await.is_empty());
        assert_eq!(reports("aaaaaaabc", 2).await, [true, true, false]);
        assert_eq!(reports("a", 12).await, [true, true, false]);
    }
}
