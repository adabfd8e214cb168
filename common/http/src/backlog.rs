//! Distinguishes a peer that has stopped reading from one that received a burst. The queue length
//! alone cannot, because one call may produce tens of thousands of messages before the first is
//! written.

use std::time::Duration;

use caprock_process::pauses::Stopwatch;
use parking_lot::Mutex;
use tokio::sync::mpsc::Sender;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

/// A peer that keeps reading may have this multiple of its limit queued.
const BURST: usize = 8;
/// How long a peer that is over its limit may read nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a producer that waits checks the queue.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the capacity of a channel whose reader has this limit.
pub const fn capacity(limit: usize) -> usize {
    limit.saturating_mul(BURST)
}

/// Waits while the channel has less free space than its reader's limit, at most until the deadline.
pub(crate) async fn wait_for_space<T>(sender: &Sender<T>, deadline: Instant) {
    let is_short = || sender.capacity() < sender.max_capacity() / BURST && !sender.is_closed();
    // Waiting for permits would take the remaining ones from other senders.
    while is_short() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Monitors the reader of a channel that was created with [`capacity`].
#[derive(Debug, Default)]
pub struct Backlog(Mutex<Option<Stall>>);

#[derive(Debug)]
struct Stall {
    since: Stopwatch,
    /// The length that the queue would have if nothing had been read since the stall began.
    waiting: usize,
}

impl Backlog {
    /// Queues a message without waiting.
    ///
    /// # Errors
    /// Returns `Full` if the reader should be disconnected.
    pub fn try_send<T>(&self, sender: &Sender<T>, message: T) -> Result<(), TrySendError<T>> {
        match self.is_stalled(sender, 1) {
            true => Err(TrySendError::Full(message)),
            false => sender.try_send(message),
        }
    }

    /// Returns whether the reader is over its limit and has read nothing for too long. The caller
    /// is about to queue `added` messages.
    pub(crate) fn is_stalled<T>(&self, sender: &Sender<T>, added: usize) -> bool {
        let waiting = sender.max_capacity() - sender.capacity();
        let mut stall = self.0.lock();
        match &mut *stall {
            _ if waiting < sender.max_capacity() / BURST => *stall = None,
            Some(stall) if waiting >= stall.waiting => {
                if stall.since.elapsed() >= STALL_TIMEOUT {
                    return true;
                }
                stall.waiting += added;
            }
            _ => {
                *stall = Some(Stall {
                    since: Stopwatch::start(),
                    waiting: waiting + added,
                });
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::channel;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn producer_waits_for_a_stalled_reader_only_until_its_deadline() {
        let (sender, _unread) = channel(capacity(10));
        let (backlog, deadline) = (Backlog::default(), Instant::now() + Duration::from_secs(1));
        while backlog.try_send(&sender, ()).is_ok() {
            wait_for_space(&sender, deadline).await;
        }
        assert_eq!(Instant::now(), deadline);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_stalled_reader_over_its_limit_is_disconnected() {
        let (sender, mut reader) = channel(capacity(10));
        let backlog = Backlog::default();
        let send = |count| (0..count).all(|_| backlog.try_send(&sender, ()).is_ok());
        assert!(send(5));
        sleep(STALL_TIMEOUT).await;
        assert!(send(50), "a burst");
        sleep(STALL_TIMEOUT).await;
        reader.try_recv().unwrap();
        assert!(send(2), "it reads");
        sleep(STALL_TIMEOUT).await;
        assert!(!send(1));
    }
}
