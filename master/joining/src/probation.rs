//! Keeps a master that has joined with a token from serving clients until its settings have matched
//! the leader's once. It has a copy of the state, and would show that under its own ACLs.
//!
//! A later difference does not stop it again, because a rolling change of the settings waits for
//! each master to be ready.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use caprock_master_state::config::MasterConfig;

use crate::assignment::Attempt;

/// Whether this master still has to match the leader's settings.
#[derive(Debug)]
pub struct Probation {
    data_dir: PathBuf,
    is_pending: AtomicBool,
}

impl Probation {
    /// Reads the state from the data directory.
    pub fn load(config: &MasterConfig) -> anyhow::Result<Self> {
        let attempt = Attempt::load(&config.data_dir)?.filter(|it| !it.has_matched);
        let assignment = attempt.and_then(|it| it.assignment);
        Ok(Self {
            data_dir: config.data_dir.clone(),
            is_pending: assignment.is_some_and(|it| it.id == config.id).into(),
        })
    }

    /// Returns why this master must not serve clients yet.
    pub fn refusal(&self) -> Option<&'static str> {
        self.is_pending.load(Ordering::Relaxed).then_some(
            "this master is joining, and serves no clients until its ACLs, credentials and login \
             settings match the leader's: see `caprock quorum status`",
        )
    }

    /// Lets this master serve, also after a restart. This blocks while it writes to the disk.
    pub(crate) fn end(&self) -> anyhow::Result<()> {
        if let Some(mut attempt) = Attempt::load(&self.data_dir)? {
            attempt.has_matched = true;
            attempt.store(&self.data_dir)?;
        }
        self.is_pending.store(false, Ordering::Relaxed);
        Ok(())
    }
}
