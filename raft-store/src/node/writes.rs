//! Passes writes to the engine, in order, and waits for their outcomes.

use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::engine::types::{Command, CommittedLeaderId};
use crate::lease::engine_refuses_writes;
use crate::machine::AnyOutcome;
use crate::node::{FOLLOWED_POLL, Node};
use crate::{LogIndex, Options, ProposeError};

/// Limits and orders the writes that are in flight.
pub(crate) struct Writes {
    proposals: Semaphore,
    /// Keeps the writes that wait for the engine's lease in order.
    waiting: tokio::sync::Mutex<()>,
}

impl Writes {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            proposals: Semaphore::new(options.max_in_flight_proposals),
            waiting: tokio::sync::Mutex::default(),
        }
    }
}

/// A proposal that was applied.
pub(crate) struct Applied {
    pub(crate) index: LogIndex,
    pub(crate) term: u64,
    pub(crate) outcome: Option<AnyOutcome>,
}

impl Node {
    /// Proposes a command for the application's state machine.
    pub(crate) async fn propose(
        &self,
        term: Option<u64>,
        command: Bytes,
    ) -> Result<Applied, ProposeError> {
        if self.is_stopped() {
            return Err(ProposeError::Stopped);
        }
        let (size, limit) = (command.len(), self.options.max_command_bytes);
        if size > limit {
            return Err(ProposeError::TooLarge { size, limit });
        }
        if self.leads() && !self.is_followed() {
            return Err(ProposeError::NotLeader { leader: None });
        }
        let _permit = self
            .writes
            .proposals
            .try_acquire()
            .map_err(|_| ProposeError::Overloaded)?;
        self.write(term, Command::User(command)).await
    }

    /// Logs a command and waits until it is applied here.
    pub(crate) async fn write(
        &self,
        term: Option<u64>,
        command: Command,
    ) -> Result<Applied, ProposeError> {
        if self.is_stopped() {
            return Err(ProposeError::Stopped);
        }
        let (responder, answer) = ProgressResponder::complete_only();
        let mut request = self.raft.write(command).responder(responder);
        if let Some(term) = term {
            request = request.with_leader(CommittedLeaderId::new(term));
        }
        let unknown = |reason: String| ProposeError::Unknown { reason };
        let limit = Duration::from_millis(self.options.propose_timeout_ms);
        let applied = async {
            let turn = self.wait_for_engine_lease().await;
            request.await.map_err(|error| unknown(error.to_string()))?;
            drop(turn);
            answer
                .await
                .map_err(|_| unknown("Raft has stopped".to_owned()))
        };
        let result = tokio::select! {
            biased;
            result = applied => result?,
            () = self.without_progress_for(limit) => {
                return Err(unknown(format!("no answer within {} ms", limit.as_millis())));
            }
        };
        match result {
            Ok(response) => Ok(Applied {
                index: LogIndex(response.log_id.index()),
                term: response.log_id.committed_leader_id().term,
                outcome: response.data.into_outcome(),
            }),
            Err(ClientWriteError::ForwardToLeader(_)) => Err(ProposeError::NotLeader {
                leader: self.other_leader(),
            }),
            Err(ClientWriteError::LogEntryDiscarded(_)) => Err(unknown(
                "another leader was elected before it was committed".to_owned(),
            )),
            Err(error) => Err(unknown(error.to_string())),
        }
    }

    /// Waits until the engine accepts writes, as long as this leader is followed. The engine has
    /// one heartbeat in flight, so its lease lapses between slow responses. The caller holds the
    /// result until it has submitted its write.
    async fn wait_for_engine_lease(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let lease = Duration::from_millis(self.options.lease_ms());
        let refuses = || engine_refuses_writes(&self.raft.metrics().borrow_watched(), lease);
        if self.writes.waiting.try_lock().is_ok() && !refuses() {
            return None;
        }
        let turn = self.writes.waiting.lock().await;
        while refuses() && self.is_followed() {
            tokio::time::sleep(FOLLOWED_POLL).await;
        }
        Some(turn)
    }

    /// Waits until `limit` has passed, both from now and since bulk data last reached a voter.
    async fn without_progress_for(&self, limit: Duration) {
        let mut deadline = Instant::now() + limit;
        while deadline > Instant::now() {
            tokio::time::sleep_until(deadline).await;
            let membership = self.metrics().membership_config;
            let progress = self
                .followers
                .replicas
                .last_bulk_progress(membership.voter_ids());
            deadline = progress.map_or(deadline, |at| at + limit);
        }
    }
}
