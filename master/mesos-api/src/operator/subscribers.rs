//! The open event streams of operators. A new stream above the limit closes the oldest one (Mesos:
//! `Master::subscribe` with --max_operator_event_stream_subscribers).

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The streams, oldest first.
#[derive(Debug, Default)]
pub struct Subscribers(Mutex<VecDeque<oneshot::Sender<()>>>);

impl Subscribers {
    /// Adds a stream. The returned receiver is closed when the stream has to end.
    pub fn admit(&self, limit: usize) -> oneshot::Receiver<()> {
        let (place, dismissed) = oneshot::channel();
        let mut open = self.0.lock();
        open.retain(|place| !place.is_closed());
        open.push_back(place);
        while open.len() > limit.max(1) {
            tracing::info!("closing the oldest operator event stream to admit a new one");
            open.pop_front();
        }
        dismissed
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn oldest_stream_is_closed_first() {
        let subscribers = Subscribers::default();
        let mut first = subscribers.admit(2);
        let second = subscribers.admit(2);
        assert_eq!(first.try_recv(), Err(TryRecvError::Empty));
        // A closed stream frees its slot.
        drop(second);
        let mut third = subscribers.admit(2);
        assert_eq!(first.try_recv(), Err(TryRecvError::Empty));
        let _fourth = subscribers.admit(2);
        assert_eq!(first.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(third.try_recv(), Err(TryRecvError::Empty));
    }
}
