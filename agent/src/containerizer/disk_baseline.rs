//! Stores the last measurement from before a shortage, so that a restarted agent can tell which
//! task has filled the disk while it was down. Without the file, growth counts from the restart, so
//! no error here is fatal.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use caprock_agent_core::shortage::Shortage;
use caprock_process::atomic_file::{self, Survives};

const FILE: &str = "disk-baseline.json";

/// Stores the measurement, unless it shows a lack.
pub(super) fn store(work_dir: &Path, measured: &[Shortage]) {
    if measured.is_empty() || measured.iter().any(|it| it.lack > 0) {
        return;
    }
    let write = || {
        let text = serde_json::to_vec(measured)?;
        atomic_file::replace(&work_dir.join(FILE), &text, Survives::ProcessCrash)
    };
    unless_failed("store", write());
}

/// Returns the stored measurement, if there is one.
pub(super) fn load(work_dir: &Path) -> Option<Vec<Shortage>> {
    let read = || Ok(serde_json::from_slice(&fs::read(work_dir.join(FILE))?)?);
    unless_failed("read", read())
}

/// Removes the measurement once a shortage is judged, so that a restart does not judge it again.
pub(super) fn remove(work_dir: &Path) {
    unless_failed("remove", fs::remove_file(work_dir.join(FILE)));
}

fn unless_failed<T>(action: &str, outcome: io::Result<T>) -> Option<T> {
    match outcome {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(action, %error, "cannot use the last measurement of the disk");
            None
        }
        outcome => outcome.ok(),
    }
}
