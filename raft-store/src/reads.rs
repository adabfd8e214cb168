//! Confirms leadership with a quorum before a read (ReadIndex; Ongaro 2014, section 6.4).
//!
//! A lease cannot do this, because a frozen virtual machine loses time without noticing. One round
//! of heartbeats is in flight at a time, and it serves all reads that arrived before it started.
//! A follower asks the leader for such a round, and then waits until it has applied as much.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caprock_model::faults::{self, Fault};
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::network::{ConfirmRead, Lane, header};
use crate::node::{FOLLOWED_POLL, Node};
use crate::status::followed_at;
use crate::{LogIndex, ProposeError};

/// How long a follower waits for its entries. A busy leader reports commits every 20 ms.
const APPLY_TIMEOUT: Duration = Duration::from_millis(25);

type Confirmation = Result<LogIndex, ProposeError>;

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
    async fn share(&self, round: impl Future<Output = Confirmation>) -> Confirmation {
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

#[tonic::async_trait]
impl ConfirmRead for Node {
    async fn read_index(&self) -> Confirmation {
        self.ensure_linearizable().await
    }
}

impl Node {
    /// Waits until this follower has applied everything that was committed before the call.
    pub(crate) async fn ensure_current(&self) -> Confirmation {
        let refusal = || ProposeError::NotLeader {
            leader: self.other_leader(),
        };
        let round = async { self.ask_leader().await.ok_or_else(refusal) };
        let limit = Duration::from_millis(self.options.lease_ms());
        let confirmed = tokio::time::timeout(limit, self.follower_rounds.share(round)).await;
        let index = confirmed.map_err(|_| refusal())??;
        let applied = self.raft.metrics().borrow_watched().last_applied;
        if applied.is_none_or(|id| id.index() < index.0) {
            let wait = self.raft.wait(Some(APPLY_TIMEOUT));
            let applied = wait.applied_index_at_least(Some(index.0), "read").await;
            applied.map_err(|_| refusal())?;
        }
        Ok(index)
    }

    async fn ask_leader(&self) -> Option<LogIndex> {
        let leader = self.other_leader()?;
        let mut client = self.channels.client(&leader.address, Lane::Control).ok()?;
        let response = client
            .read_index(header(&self.identity, leader.member_id))
            .await;
        let failed = |status: &_| tracing::debug!(%status, "the leader did not confirm a read");
        Some(LogIndex(
            response.inspect_err(failed).ok()?.into_inner().index,
        ))
    }

    /// Confirms with a quorum that this member leads, and waits until it has applied everything
    /// that was committed before.
    pub(crate) async fn ensure_linearizable(&self) -> Confirmation {
        if self.is_stopped() {
            return Err(ProposeError::Stopped);
        }
        let trusts_lease = faults::is(Fault::ReadByLease) && self.has_quorum_lease();
        if (trusts_lease && self.current_status().is_ready_to_lead)
            || (faults::is(Fault::StaleRead) && self.leads())
        {
            return Ok(self.current_status().applied_index);
        }
        let limit = Duration::from_millis(self.options.propose_timeout_ms);
        let confirmed = tokio::time::timeout(limit, self.read_rounds.share(self.round())).await;
        confirmed.unwrap_or(Err(ProposeError::NotLeader { leader: None }))
    }

    async fn round(&self) -> Confirmation {
        let (begun, term) = (Instant::now(), self.metrics().current_term);
        match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(read) if self.is_followed_since(begun, term).await => Ok(LogIndex(read.index())),
            Ok(_) | Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ProposeError::NotLeader { leader: None })
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(ProposeError::NotLeader {
                    leader: self.other_leader(),
                })
            }
            Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped),
        }
    }

    /// Waits until a quorum has acknowledged a message that this leader sent after `begun`. Returns
    /// false if its term has ended. openraft's own check also accepts the late responses to older
    /// messages that `heartbeats` gives it. The clock only orders the two events here, so it may
    /// stop or lose time.
    async fn is_followed_since(&self, begun: Instant, term: u64) -> bool {
        while self.leads() {
            let metrics = self.metrics();
            if metrics.current_term != term {
                return false;
            }
            if followed_at(&metrics, &self.acks, Instant::now()).is_some_and(|at| at > begun) {
                return true;
            }
            tokio::time::sleep(FOLLOWED_POLL).await;
        }
        false
    }
}

#[cfg(test)]
mod tests {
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
