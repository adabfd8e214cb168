//! Proposes the leader's entries in order, without waiting for each to commit, and returns their
//! results in the same order. Both directions are batched: the entries that arrive while others are
//! being committed share an append, and their results share a turn.

use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_leader::{Applied, ProposalFailure, ProposalId};
use caprock_master_state::machine::RegistryStore;
use caprock_process::supervise;
use caprock_raft_store::LeadershipId;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::task::coop::unconstrained;

/// The longest time that entries wait for the previous batch to commit. With a slow disk or
/// network, several batches are therefore in flight.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(5);

/// The result of a proposal.
#[derive(Debug)]
pub struct Ended {
    /// The serial number of the leadership that made it.
    pub serial: u64,
    pub proposal: ProposalId,
    pub result: Result<Applied, ProposalFailure>,
    /// The time until the entry was applied or rejected.
    pub took: Duration,
}

#[derive(Debug)]
enum Job {
    Propose {
        leadership: LeadershipId,
        proposal: ProposalId,
        revision: u32,
        entry: Bytes,
    },
    Forget,
}

/// The driver's end of the proposer.
#[derive(Debug)]
pub struct Proposer {
    unsent: Vec<Job>,
    jobs: mpsc::UnboundedSender<Vec<Job>>,
}

impl Proposer {
    /// Starts the proposer task, and returns the channel on which results arrive.
    pub fn start(store: RegistryStore) -> (Self, mpsc::UnboundedReceiver<Vec<Ended>>) {
        // The channels are unbounded because the leader limits its in-flight proposals and the
        // store rejects any excess.
        let (jobs, queue) = mpsc::unbounded_channel();
        let (ended, results) = mpsc::unbounded_channel();
        tokio::spawn(supervise::essential("proposer", run(store, queue, ended)));
        let unsent = Vec::new();
        (Self { unsent, jobs }, results)
    }

    /// Proposes an entry with the next `flush`. It fails unless all members have this log revision.
    pub fn propose(
        &mut self,
        leadership: LeadershipId,
        proposal: ProposalId,
        revision: u32,
        entry: Bytes,
    ) {
        self.unsent.push(Job::Propose {
            leadership,
            proposal,
            revision,
            entry,
        });
    }

    /// Stops waiting for the results of all proposals so far.
    pub fn forget_all(&mut self) {
        self.unsent.push(Job::Forget);
    }

    /// Submits the turn's proposals. They are dropped if the task has stopped, which happens only
    /// when the process is exiting.
    pub fn flush(&mut self) {
        let jobs = std::mem::take(&mut self.unsent);
        if !jobs.is_empty() && self.jobs.send(jobs).is_err() {
            tracing::debug!("the proposer has stopped");
        }
    }
}

async fn run(
    store: RegistryStore,
    mut queue: mpsc::UnboundedReceiver<Vec<Job>>,
    ended: mpsc::UnboundedSender<Vec<Ended>>,
) {
    let mut in_flight: FuturesOrdered<BoxFuture<'static, Ended>> = FuturesOrdered::new();
    let mut next_batch_at = tokio::time::Instant::now();
    loop {
        let is_committing = !in_flight.is_empty();
        let next_jobs = async {
            if is_committing {
                tokio::time::sleep_until(next_batch_at).await;
            }
            queue.recv().await
        };
        let jobs = tokio::select! {
            jobs = next_jobs => jobs,
            Some(first) = in_flight.next() => {
                let mut batch = vec![first];
                batch.extend(std::iter::from_fn(|| in_flight.next().now_or_never()?));
                if ended.send(batch).is_err() {
                    return;
                }
                continue;
            }
        };
        let Some(jobs) = jobs else { return };
        next_batch_at = tokio::time::Instant::now() + BATCH_DELAY_MAX;
        let later_turns = std::iter::from_fn(|| queue.try_recv().ok()).flatten();
        for job in jobs.into_iter().chain(later_turns) {
            match job {
                Job::Propose {
                    leadership,
                    proposal,
                    revision,
                    entry,
                } => {
                    let ended = propose(store.clone(), leadership, proposal, revision, entry);
                    // Each proposal must reach the log on its first poll. Tokio's cooperative
                    // scheduling could otherwise make it yield, and later entries would overtake
                    // it.
                    in_flight.push_back(Box::pin(unconstrained(ended)));
                }
                Job::Forget => in_flight = FuturesOrdered::new(),
            }
        }
    }
}

async fn propose(
    store: RegistryStore,
    leadership: LeadershipId,
    proposal: ProposalId,
    revision: u32,
    entry: Bytes,
) -> Ended {
    use caprock_raft_store::ProposeError;

    if revision > 0 && store.common_revision() < revision {
        tracing::warn!(
            ?proposal,
            revision,
            "proposal needs a newer log revision; upgrade all masters"
        );
        return Ended {
            serial: leadership.serial,
            proposal,
            result: Err(ProposalFailure::NotCommitted),
            took: Duration::ZERO,
        };
    }
    let begun = Instant::now();
    let result = match store.propose_in(leadership, entry).await {
        Ok(proposed) => Ok(Applied {
            index: proposed.index.0,
            outcome: proposed.outcome,
        }),
        Err(ProposeError::Unknown { reason }) => {
            tracing::warn!(?proposal, %reason, "proposal outcome is unknown");
            Err(ProposalFailure::Unknown)
        }
        Err(ProposeError::TooLarge { size, limit }) => {
            tracing::warn!(?proposal, size, limit, "proposal is too large for the log");
            Err(ProposalFailure::TooLarge { size, limit })
        }
        Err(
            error @ (ProposeError::NotLeader { .. }
            | ProposeError::Overloaded
            | ProposeError::Stopped),
        ) => {
            tracing::info!(?proposal, %error, "proposal rejected");
            Err(ProposalFailure::NotCommitted)
        }
    };
    Ended {
        serial: leadership.serial,
        proposal,
        result,
        took: begun.elapsed(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caprock_proto::caprock::registry::{Entry, RecordUpdates, entry::Command};
    use caprock_raft_store::{Options, Store};
    use caprock_registry::REVISION;
    use tokio::time::timeout;

    use super::*;
    use caprock_master_state::machine::RegistryMachine;
    use caprock_master_state::published::{Published, Shown};

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Starts a single member that has the newest log revision, and waits until it leads.
    async fn leader(dir: &tempfile::TempDir) -> (RegistryStore, LeadershipId) {
        let options = Options {
            member_id: 1,
            address: "127.0.0.1:1".to_owned(),
            data_dir: dir.path().to_owned(),
            propose_timeout_ms: 60_000,
            revision: REVISION,
            ..Options::default()
        };
        let published = Published::new(Shown {
            completed_frameworks: 0,
            completed_tasks_per_framework: 0,
            unreachable_tasks_per_framework: 0,
        });
        let machine = RegistryMachine::new(Arc::new(published));
        let store = Store::open(options, machine).await.unwrap();
        let mut leadership = store.leadership();
        let ready = timeout(TIMEOUT, leadership.wait_for(|it| it.own().is_some()));
        let own = ready.await.unwrap().unwrap().own().unwrap();
        (store, own)
    }

    fn empty_entry(store: &RegistryStore) -> Bytes {
        let entry = Entry {
            format: caprock_registry::FORMAT,
            command: Some(Command::RecordUpdates(RecordUpdates::default())),
            ..Entry::default()
        };
        caprock_master_state::audit::encode(store, entry)
    }

    #[tokio::test]
    async fn entry_that_needs_a_newer_revision_is_not_logged() {
        let dir = tempfile::tempdir().unwrap();
        let (store, leadership) = leader(&dir).await;
        let (mut proposer, mut results) = Proposer::start(store.clone());
        for (number, revision, is_logged) in [(0, REVISION + 1, false), (1, REVISION, true)] {
            proposer.propose(
                leadership,
                ProposalId(number),
                revision,
                empty_entry(&store),
            );
            proposer.flush();
            let ended = timeout(TIMEOUT, results.recv()).await.unwrap().unwrap();
            assert_eq!(ended[0].result.is_ok(), is_logged, "{ended:?}");
        }
        store.shutdown().await;
    }

    #[tokio::test]
    async fn entries_are_logged_in_order_within_and_across_turns() {
        let dir = tempfile::tempdir().unwrap();
        let (store, leadership) = leader(&dir).await;
        let (mut proposer, mut results) = Proposer::start(store.clone());
        for number in 0..1_000 {
            proposer.propose(leadership, ProposalId(number), 0, empty_entry(&store));
            if number >= 500 && number % 10 == 0 {
                proposer.flush();
                tokio::task::yield_now().await;
            }
        }
        proposer.flush();
        let mut indexes = Vec::new();
        while indexes.len() < 1_000 {
            let batch = timeout(TIMEOUT, results.recv()).await.unwrap().unwrap();
            indexes.extend(batch.into_iter().map(|ended| ended.result.unwrap().index));
        }
        assert!(indexes.is_sorted(), "{indexes:?}");
        store.shutdown().await;
    }
}
