//! Passes writes to the engine, in order, and waits for their outcomes.
//!
//! Each proposal of the application belongs to one leadership, and enters the log only during that
//! one. The next leadership begins after the end of the log is applied. So once a leadership is
//! `Ready`, no proposal of an earlier one can still be applied.

use std::time::Duration;

use bytes::Bytes;
use caprock_model::DurationMs;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use tokio::sync::{Mutex, MutexGuard, Semaphore};
use tokio::time::Instant;

use crate::engine::types::{Command, CommittedLeaderId};
use crate::faults::{self, Fault};
use crate::lease::engine_refuses_writes;
use crate::machine::AnyOutcome;
use crate::node::{FOLLOWED_POLL, Node};
use crate::{Leadership, LeadershipId, LogIndex, Options, ProposeError};

/// Limits and orders the writes that are in flight.
pub(crate) struct Writes {
    proposals: Semaphore,
    /// A write holds this from the check of its leadership until the engine has it. The lock is
    /// fair, so writes that wait stay in order.
    entrance: Mutex<()>,
}

impl Writes {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            proposals: Semaphore::new(options.max_in_flight_proposals),
            entrance: Mutex::default(),
        }
    }
}

/// The author of a write, which determines when it may enter the log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Author {
    /// The store itself, in any term. No application acts on these writes.
    Store,
    /// The store itself, in this term, even before a leadership has begun.
    StoreInTerm(u64),
    /// The application, in this leadership.
    Leadership(LeadershipId),
    /// The application, in the current leadership or in the one that is being prepared.
    CurrentLeadership,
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
        author: Author,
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
        self.write(author, Command::User(command)).await
    }

    /// Logs a command and waits until it is applied here.
    pub(crate) async fn write(
        &self,
        author: Author,
        command: Command,
    ) -> Result<Applied, ProposeError> {
        if self.is_stopped() {
            return Err(ProposeError::Stopped);
        }
        let limit = Duration::from_millis(self.options.propose_timeout_ms);
        let (term, leadership) = match author {
            Author::Store => (None, None),
            Author::StoreInTerm(term) => (Some(term), None),
            Author::Leadership(id) => (Some(id.term), Some(id)),
            Author::CurrentLeadership => {
                let id = self.current_leadership(limit).await?;
                (Some(id.term), Some(id))
            }
        };
        let (responder, answer) = ProgressResponder::complete_only();
        let mut request = self.raft.write(command).responder(responder);
        if let Some(term) = term {
            request = request.with_leader(CommittedLeaderId::new(term));
        }
        let unknown = |reason: String| ProposeError::Unknown { reason };
        let applied = async {
            let turn = self.enter(leadership).await?;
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
                return Err(unknown(format!("no answer within {}", DurationMs::from(limit))));
            }
        };
        match result {
            Ok(response) => Ok(Applied {
                index: LogIndex(response.log_id.index()),
                term: response.log_id.committed_leader_id().term,
                outcome: response.data.into_outcome(),
            }),
            Err(ClientWriteError::ForwardToLeader(_)) => Err(self.refusal()),
            Err(ClientWriteError::LogEntryDiscarded(_)) => Err(unknown(
                "another leader was elected before it was committed".to_owned(),
            )),
            Err(error) => Err(unknown(error.to_string())),
        }
    }

    /// Returns the index of the last entry, after every write that was let in has reached the log.
    /// The leaderships that have ended add nothing after that.
    pub(crate) async fn end_of_log(&self) -> Result<Option<u64>, ProposeError> {
        drop(self.writes.entrance.lock().await);
        // Unlike the metrics, this request queues behind the writes.
        let last = self
            .raft
            .with_raft_state(|state| state.log_ids.last().map(|id| id.index()));
        last.await.map_err(|_| ProposeError::Stopped)
    }

    fn refusal(&self) -> ProposeError {
        ProposeError::NotLeader {
            leader: self.other_leader(),
        }
    }

    /// Returns this member's leadership. If it is elected, it waits up to `limit` for one to begin.
    async fn current_leadership(&self, limit: Duration) -> Result<LeadershipId, ProposeError> {
        let deadline = Instant::now() + limit;
        loop {
            let own = self.published.leadership().own();
            if let Some(own) = own {
                return Ok(own);
            }
            let has_resigned = *self.published.leadership() == Leadership::Stopped;
            if has_resigned || !self.is_followed() || Instant::now() >= deadline {
                return Err(self.refusal());
            }
            tokio::time::sleep(FOLLOWED_POLL).await;
        }
    }

    /// Waits for a write's turn, and fails if its leadership has ended. The caller holds the result
    /// until it has submitted the write.
    ///
    /// While this leader is followed, it also waits until the engine accepts writes. The engine has
    /// one heartbeat in flight, so its lease lapses between slow responses.
    async fn enter(
        &self,
        leadership: Option<LeadershipId>,
    ) -> Result<MutexGuard<'_, ()>, ProposeError> {
        let lease = Duration::from_millis(self.options.lease_ms());
        let turn = self.writes.entrance.lock().await;
        loop {
            let has_ended = leadership.is_some() && self.published.leadership().own() != leadership;
            if has_ended && !faults::is(Fault::EndedLeadershipWrites) {
                return Err(self.refusal());
            }
            let refuses = engine_refuses_writes(&self.raft.metrics().borrow_watched(), lease);
            if !refuses || !self.is_followed() {
                return Ok(turn);
            }
            tokio::time::sleep(FOLLOWED_POLL).await;
        }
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
