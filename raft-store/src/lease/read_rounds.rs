//! Runs one confirmation of leadership at a time, and gives its result to all waiting reads.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use crate::{LogIndex, ProposeError};

pub(crate) type Confirmation = Result<LogIndex, ProposeError>;

/// The rounds of one member.
#[derive(Debug, Default)]
pub(crate) struct ReadRounds {
    /// Rounds of heartbeats to a quorum.
    pub(crate) as_leader: Rounds,
    /// Requests to the leader for such a round.
    pub(crate) as_follower: Rounds,
}

/// Lets concurrent reads share a round.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    started: AtomicU64,
    /// The number and result of the last finished round. It is locked while a round is in flight.
    last: Mutex<Option<(u64, Confirmation)>>,
}

impl Rounds {
    /// Returns the result of a round that starts after this call. If its caller gives up, the next
    /// waiting read starts another one.
    pub(crate) async fn share(&self, round: impl Future<Output = Confirmation>) -> Confirmation {
        let started_before = self.started.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some((number, result)) = &*last
            && *number > started_before
        {
            return result.clone();
        }
        let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
        let result = round.await;
        *last = Some((number, result.clone()));
        result
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_reads_share_the_next_round_but_not_the_one_in_flight() {
        let (rounds, count) = (Rounds::default(), AtomicU64::new(0));
        let read = || {
            rounds.share(async {
                let number = count.fetch_add(1, Ordering::SeqCst) + 1;
                tokio::time::sleep(Duration::from_millis(40)).await;
                Ok(LogIndex(number))
            })
        };
        let results = futures::future::join_all((0..20).map(|_| read())).await;
        let numbers: Vec<u64> = results.into_iter().map(|it| it.unwrap().0).collect();
        assert_eq!((numbers[0], &numbers[1..]), (1, &[2; 19][..]));
        let cancelled = tokio::time::timeout(Duration::from_millis(1), read());
        let (cancelled, next) = tokio::join!(biased; cancelled, read());
        assert!(cancelled.is_err());
        assert_eq!(next.unwrap(), LogIndex(4));
    }
}
