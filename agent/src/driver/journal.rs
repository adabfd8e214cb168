//! Writes the checkpoints, and keeps them in memory while the disk rejects them. An agent that
//! exited instead could no longer kill its tasks, nor say what is wrong.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_agent_core::checkpoint::Write;

use crate::checkpoint_store::{CheckpointStore, StoreError};

/// The interval between attempts to use a store that has failed.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Journal {
    store: CheckpointStore,
    /// The ID of this boot, until the first checkpoint is written.
    boot_id: Option<String>,
    /// The latest unwritten change of each record.
    unwritten: BTreeMap<Bytes, Write>,
    /// The time and the cause of the last failure, while there are unwritten changes.
    failure: Option<(Instant, String)>,
}

impl Journal {
    pub fn new(store: CheckpointStore) -> Self {
        Self {
            store,
            boot_id: Some(crate::machine::boot_id()),
            unwritten: BTreeMap::new(),
            failure: None,
        }
    }

    /// Returns why the checkpoints on the disk are outdated, if they are.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_ref().map(|(_, cause)| cause.as_str())
    }

    /// Writes or keeps the changes. `written` may be called before the sync. Fails only if the
    /// agent must exit: at its start, and if another agent has taken the store.
    pub fn write(&mut self, changes: Vec<Write>, written: impl FnMut()) -> Result<(), StoreError> {
        if let Some(boot_id) = self.boot_id.take() {
            self.store.write(&changes, written)?;
            return self.store.note_boot(&boot_id);
        }
        let result = match &self.failure {
            None if changes.is_empty() => return Ok(()),
            None => self.store.write(&changes, written).inspect_err(|error| {
                tracing::error!(%error, "cannot write checkpoints; this agent starts no tasks");
                self.keep(changes);
            }),
            Some((at, _)) => {
                let is_due = at.elapsed() >= INTERVAL;
                self.keep(changes);
                if !is_due {
                    return Ok(());
                }
                self.catch_up()
            }
        };
        self.failure = match result {
            Ok(()) => None,
            Err(error @ StoreError::InUse(_)) => return Err(error),
            Err(error) => {
                let cause = format!("the agent cannot write checkpoints: {error}");
                Some((Instant::now(), cause))
            }
        };
        Ok(())
    }

    fn keep(&mut self, changes: Vec<Write>) {
        for mut change in changes {
            change.outlasts_power = true;
            self.unwritten.insert(change.key.encode(), change);
        }
    }

    fn catch_up(&mut self) -> Result<(), StoreError> {
        self.store.reopen()?;
        let changes: Vec<Write> = self.unwritten.values().cloned().collect();
        self.store.write(&changes, || {})?;
        self.unwritten.clear();
        tracing::info!("checkpoints are written again");
        Ok(())
    }
}
