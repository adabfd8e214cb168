//! Lets the response to a heartbeat arrive after the next heartbeat is due.
//!
//! openraft cancels a heartbeat after one interval. With a longer round trip, or a follower whose
//! sync takes longer, an idle leader would never be acknowledged. Here each heartbeat runs in its
//! own task, so `acks` sees every response. openraft is given a late response in place of the one
//! that it waits for, because it rejects writes without responses.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;

/// The newest response from one member that arrived late.
#[derive(Clone, Debug)]
pub(super) struct Heartbeats<T>(Arc<Mutex<Option<T>>>);

/// A response to a heartbeat.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer<T> {
    Own(T),
    Earlier(T),
}

impl<T: Send + 'static> Heartbeats<T> {
    pub(super) fn new() -> Self {
        Self(Arc::default())
    }

    /// Starts a heartbeat, and waits at most `limit` for its response.
    pub(super) async fn send(
        &self,
        heartbeat: impl Future<Output = T> + Send + 'static,
        limit: Duration,
    ) -> Option<Answer<T>> {
        let (sender, receiver) = oneshot::channel();
        let late = self.0.clone();
        tokio::spawn(async move {
            if let Err(response) = sender.send(heartbeat.await) {
                *late.lock().unwrap_or_else(PoisonError::into_inner) = Some(response);
            }
        });
        let own = tokio::time::timeout(limit, receiver).await;
        let earlier = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        match own {
            Ok(Ok(response)) => Some(Answer::Own(response)),
            Ok(Err(_)) | Err(_) => earlier.map(Answer::Earlier),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_response_is_used_once() {
        let heartbeats = Heartbeats::new();
        let send = |number: u32, round_trip_ms: u64| {
            let response = async move {
                tokio::time::sleep(Duration::from_millis(round_trip_ms)).await;
                number
            };
            heartbeats.send(response, Duration::from_millis(50))
        };
        assert_eq!(send(1, 10).await, Some(Answer::Own(1)));
        assert_eq!(send(2, 80).await, None);
        assert_eq!(send(3, 900).await, Some(Answer::Earlier(2)));
        assert_eq!(send(4, 900).await, None);
    }
}
