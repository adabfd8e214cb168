//! Reports how far this master's join is: in the log, and in a file that `caprock-setup` follows.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_master_keys::pki::Pki;
use caprock_process::atomic_file::{self, Survives};
use caprock_process::threads;
use caprock_raft_store::{NotReady, Part};

use crate::assignment::Attempt;

const FILE: &str = "join-status";
/// The interval between reports.
const PAUSE: Duration = Duration::from_secs(1);

/// How far a join is. Each variant has a sentence for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Progress {
    Asking(String),
    Waiting(String),
    Done(String),
}

/// Reports each change of the progress once.
#[derive(Debug)]
pub(crate) struct Reporter {
    file: PathBuf,
    last: Option<Progress>,
}

impl Reporter {
    pub fn new(data_dir: &Path) -> Self {
        Self {
            file: data_dir.join(FILE),
            last: None,
        }
    }

    pub fn report(&mut self, progress: Progress) {
        if self.last.as_ref() == Some(&progress) {
            return;
        }
        let (state, detail) = match &progress {
            Progress::Asking(detail) => ("asking", detail),
            Progress::Waiting(detail) => ("waiting", detail),
            Progress::Done(detail) => ("done", detail),
        };
        match progress {
            Progress::Asking(_) => tracing::info!(detail, "waiting for the leader"),
            Progress::Waiting(_) => tracing::info!(detail, "joining the quorum"),
            Progress::Done(_) => tracing::info!(detail, "this master has joined the quorum"),
        }
        let line = format!("{state}: {detail}\n");
        let write = || atomic_file::replace(&self.file, line.as_bytes(), Survives::ProcessCrash);
        if let Err(error) = threads::compute(true, write) {
            tracing::warn!(%error, path = %self.file.display(), "cannot write the join's status");
        }
        self.last = Some(progress);
    }
}

/// Runs until the join is complete. It returns immediately if this master has not used a token.
pub(crate) async fn run(parts: Arc<Pki>) {
    let config = &parts.config;
    // The start of the master has reported a file that cannot be read.
    let attempt = Attempt::load(&config.data_dir).ok().flatten();
    let assignment = attempt.and_then(|it| it.assignment);
    if assignment.is_none_or(|it| it.id != config.id) {
        return;
    }
    let mut reporter = Reporter::new(&config.data_dir);
    while !matches!(reporter.last, Some(Progress::Done(_))) {
        reporter.report(progress(&parts));
        tokio::time::sleep(PAUSE).await;
    }
}

fn progress(parts: &Pki) -> Progress {
    let id = parts.config.id;
    let waiting = |what: &str| Progress::Waiting(format!("member {id} is {what}"));
    if matches!(parts.store.readiness(), Err(NotReady::NoLeader)) {
        return Progress::Asking(format!(
            "member {id} is waiting for the leader, which must be able to connect to {}",
            parts.config.advertised_address()
        ));
    }
    if let Some(reason) = parts.store.why_not_usable() {
        return waiting(&format!("not ready: {reason}"));
    }
    let status = parts.store.status();
    let member = status.members.iter().find(|it| it.id == id);
    let Some(member) = member.filter(|_| parts.store.has_applied_its_admission()) else {
        return waiting("copying the log");
    };
    if let Some(old) = member.intent.replaces {
        return waiting(&format!("replacing member {old}"));
    }
    match member.intent.part {
        Part::Spare => Progress::Done(format!("member {id} is a spare")),
        Part::Manual if !member.voter => Progress::Done(format!("member {id} is a learner")),
        _ if member.voter => Progress::Done(format!("member {id} has a vote")),
        _ => waiting("waiting for its vote"),
    }
}
