//! The launchers that wait for another short task, with their cgroups and ledgers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_agent_core::LaunchSpec;
use caprock_cgroups::{Cgroup, Limits};
use caprock_model::owner::RunOwner;
use caprock_model::{Confinement, Protection};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cgroups::Groups;
use super::error::Error;
use super::launchers::Launcher;
use crate::container::ledger::{self, Ledger};
use crate::container::run_dir::GroupRecord;

/// A launcher exits after this time without a task.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// What all tasks of one launcher have in common.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Purpose {
    job: Option<String>,
    owner: Option<RunOwner>,
    user: Option<String>,
    confinement: Confinement,
    limits: Limits,
}

impl Purpose {
    pub fn of(spec: &LaunchSpec, groups: &Groups) -> Self {
        let is_confined = spec.confinement.has(Protection::Limits);
        Self {
            job: spec.batch_job.clone(),
            owner: spec.owner.clone(),
            user: spec.user.clone(),
            confinement: spec.confinement,
            limits: groups.limits_of(&spec.resources, false, is_confined),
        }
    }
}

/// The cgroup and the ledger of a launcher.
#[derive(Debug)]
pub(super) struct Equipment {
    pub ledger: Ledger,
    pub ledger_path: PathBuf,
    pub record: GroupRecord,
    cgroup: Cgroup,
}

impl Equipment {
    /// Creates both. This blocks.
    pub fn create(work_dir: &Path, groups: &Groups, purpose: &Purpose) -> Result<Self, Error> {
        let name = format!("launcher-{:016x}", rand::random::<u64>());
        let (ledger_path, cgroup) = (ledger::path_of(work_dir, &name), groups.root().child(&name));
        let record = GroupRecord {
            path: cgroup.path().to_owned(),
            is_always_limited: false,
            is_confined: purpose.confinement.has(Protection::Limits),
        };
        let ledger = Ledger::create(&ledger_path, &record.path);
        let this = Self {
            ledger: ledger.map_err(|error| Error::io("start the launcher", error))?,
            ledger_path,
            record,
            cgroup,
        };
        let created = this.cgroup.plain().create();
        if let Err(error) = created.and_then(|()| this.cgroup.set(&purpose.limits)) {
            this.remove_cgroup();
            return Err(Error::Cgroup(error));
        }
        Ok(this)
    }

    /// Kills the processes in the cgroup, and removes it. This blocks.
    pub fn remove_cgroup(&self) {
        if let Err(error) = self.cgroup.remove() {
            tracing::warn!(%error, "cannot remove the cgroup of a launcher");
        }
    }
}

/// A launcher without a task.
#[derive(Debug)]
pub(super) struct Reusable {
    pub launcher: Launcher,
    pub equipment: Arc<Equipment>,
}

impl Reusable {
    /// Lets the launcher exit. It removes its cgroup too, but it may have been killed.
    pub fn retire(self) {
        drop(self.launcher);
        let equipment = self.equipment;
        tokio::task::spawn_blocking(move || equipment.remove_cgroup());
    }
}

/// The idle launchers.
#[derive(Debug, Clone, Default)]
pub(super) struct Idle(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Each launcher with the time at which it expires, in ascending order.
    launchers: Vec<(Instant, Purpose, Reusable)>,
    /// Whether a background task waits for the first of these times.
    has_timer: bool,
}

impl Idle {
    /// Takes the launcher that was used last, so that surplus ones expire.
    pub fn take(&self, purpose: &Purpose) -> Option<Reusable> {
        let mut state = self.0.lock();
        let position = state.launchers.iter().rposition(|it| it.1 == *purpose)?;
        Some(state.launchers.remove(position).2)
    }

    pub fn add(&self, purpose: Purpose, launcher: Reusable) {
        let mut state = self.0.lock();
        let expiry = Instant::now() + IDLE_TIMEOUT;
        state.launchers.push((expiry, purpose, launcher));
        if !std::mem::replace(&mut state.has_timer, true) {
            let this = self.clone();
            tokio::spawn(async move {
                while let Some(next) = this.retire_expired() {
                    tokio::time::sleep_until(next).await;
                }
            });
        }
    }

    /// Returns when the next launcher expires.
    fn retire_expired(&self) -> Option<Instant> {
        let (mut state, now) = (self.0.lock(), Instant::now());
        let expired = state.launchers.partition_point(|it| it.0 <= now);
        for (_, _, launcher) in state.launchers.drain(..expired) {
            launcher.retire();
        }
        let next = state.launchers.first().map(|it| it.0);
        state.has_timer = next.is_some();
        next
    }
}
