//! Confirms leadership with a quorum before a read (ReadIndex; Ongaro 2014, section 6.4).
//!
//! A lease cannot do this, because a frozen virtual machine loses time without noticing. One round
//! of heartbeats is in flight at a time, and it serves all reads that arrived before it started.
//! A follower asks the leader for such a round, and then waits until it has applied as much.

use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};

use crate::faults::{self, Fault};
use crate::lease::read_rounds::Confirmation;
use crate::network::{ConfirmRead, header};
use crate::node::Node;
use crate::{LogIndex, ProposeError};

/// How long a follower waits for its entries. A busy leader reports commits every 20 ms.
const APPLY_TIMEOUT: Duration = Duration::from_millis(25);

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
        let shared = self.read_rounds.as_follower.share(round);
        let confirmed = tokio::time::timeout(limit, shared).await;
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
        let mut client = self.links.control_client(&leader.address).ok()?;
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
        let shared = self.read_rounds.as_leader.share(self.round());
        let confirmed = tokio::time::timeout(limit, shared).await;
        confirmed.unwrap_or(Err(ProposeError::NotLeader { leader: None }))
    }

    async fn round(&self) -> Confirmation {
        match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(read) => Ok(LogIndex(read.index())),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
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
}
