//! Tells a peer that does not read from one that was sent much at once. The length of its queue
//! cannot: one call may make tens of thousands of messages before the first is written.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc::Sender;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

/// So many times its limit may wait for a peer that reads.
const BURST: usize = 8;
/// For how long a peer beyond its limit may take nothing.
const PATIENCE: Duration = Duration::from_secs(5);

/// The capacity of a channel whose reader has this limit.
pub const fn capacity(limit: usize) -> usize {
    limit.saturating_mul(BURST)
}

/// Watches the reader of one channel of that capacity.
#[derive(Debug, Default)]
pub struct Backlog(Mutex<Option<Stall>>);

#[derive(Debug)]
struct Stall {
    since: Instant,
    /// How many messages wait if none was taken since.
    waiting: usize,
}

impl Backlog {
    /// Queues a message without waiting.
    ///
    /// # Errors
    /// `Full` if the reader is to be cut off.
    pub fn try_send<T>(&self, sender: &Sender<T>, message: T) -> Result<(), TrySendError<T>> {
        let waiting = sender.max_capacity() - sender.capacity();
        let mut stall = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *stall {
            _ if waiting < sender.max_capacity() / BURST => *stall = None,
            Some(stall) if waiting >= stall.waiting => {
                if stall.since.elapsed() >= PATIENCE {
                    return Err(TrySendError::Full(message));
                }
                stall.waiting += 1;
            }
            _ => {
                *stall = Some(Stall {
                    since: Instant::now(),
                    waiting: waiting + 1,
                });
            }
        }
        sender.try_send(message)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::channel;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_who_is_far_behind_and_takes_nothing_is_cut_off() {
        let (sender, mut reader) = channel(capacity(10));
        let backlog = Backlog::default();
        let send = |count| (0..count).all(|_| backlog.try_send(&sender, ()).is_ok());
        assert!(send(5));
        sleep(PATIENCE).await;
        assert!(send(50), "a burst");
        sleep(PATIENCE).await;
        reader.try_recv().unwrap();
        assert!(send(2), "it reads");
        sleep(PATIENCE).await;
        assert!(!send(1));
    }
}
