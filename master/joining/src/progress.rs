//! Shows the leader the settings of a master that has no vote, and reports how far its join is: in
//! the log, and in a file that `caprock-setup` follows.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_master_keys::secrets::SecretStore;
use caprock_pki::Masters;
use caprock_process::atomic_file::{self, Survives};
use caprock_process::threads;
use caprock_proto::caprock::identity::CompareSettingsRequest;
use caprock_raft_store::{MemberStatus, NotReady, Part, Status};

use crate::Probation;
use crate::assignment::Attempt;
use crate::comparisons::{describe, fingerprints};

const FILE: &str = "join-status";
/// The interval between comparisons.
const PAUSE: Duration = Duration::from_secs(1);

/// How far a join is. Each variant has a sentence for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Progress {
    Asking(String),
    Waiting(String),
    Blocked(String),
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
            Progress::Blocked(detail) => ("blocked", detail),
            Progress::Done(detail) => ("done", detail),
        };
        match progress {
            Progress::Asking(_) => tracing::info!(detail, "waiting for the leader"),
            Progress::Waiting(_) => tracing::info!(detail, "joining the quorum"),
            Progress::Blocked(_) => tracing::warn!(detail, "settings differ from the leader's"),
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

/// Runs until the process exits.
pub(crate) async fn run(parts: Arc<SecretStore>, probation: Arc<Probation>) {
    let (config, store) = (&parts.config, &parts.store);
    // The start of the master has reported a file that cannot be read.
    let attempt = Attempt::load(&config.data_dir).ok().flatten();
    let assignment = attempt.and_then(|it| it.assignment);
    let has_used_token = assignment.is_some_and(|it| it.id == config.id);
    let mut reporter = Reporter::new(&config.data_dir);
    loop {
        let status = store.status();
        let own = status.members.iter().find(|it| it.id == config.id);
        let differing = if own.is_some_and(|it| it.voter) {
            Some(Vec::new())
        } else {
            compare(&parts, &status).await
        };
        if differing.as_ref().is_some_and(Vec::is_empty)
            && probation.refusal().is_some()
            && let Err(error) = threads::compute(true, || probation.end())
        {
            let error = format!("{error:#}");
            tracing::warn!(error, "cannot record that the settings match; retrying");
        }
        // A voter that a spare stands in for is held back too, but a plain learner is not.
        let is_held = own.is_some_and(|it| it.intent.part != Part::Manual);
        let is_unfinished = match &reporter.last {
            Some(last) => !matches!(last, Progress::Done(_)),
            None => has_used_token,
        };
        if let Some(flags) = differing.as_ref().filter(|it| is_held && !it.is_empty()) {
            let detail = format!("member {} {}", config.id, describe(flags));
            reporter.report(Progress::Blocked(detail));
        } else if is_unfinished {
            let has_matched = differing.is_some() && probation.refusal().is_none();
            reporter.report(progress(&parts, own.filter(|_| has_matched)));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the flags in which this master differs from the leader, if the leader answers.
async fn compare(parts: &SecretStore, status: &Status) -> Option<Vec<String>> {
    // The fingerprints depend on the cluster's ID, which is at the start of the log.
    if !parts.store.has_applied_its_admission() {
        return None;
    }
    let leader = Masters {
        addresses: vec![status.leader.as_ref()?.address.clone()],
        tls: parts.tls.clone(),
    };
    let request = CompareSettingsRequest {
        member_id: parts.config.id,
        fingerprints: fingerprints(&parts.access),
    };
    let answer = leader.ask_leader(&request, |mut client, request| async move {
        client.compare_settings(request).await
    });
    let answer = answer.await;
    let answer = answer.inspect_err(|error| tracing::debug!(%error, "cannot compare the settings"));
    Some(answer.ok()?.differing_flags)
}

/// Describes this member, which is `None` until its settings have been compared.
fn progress(parts: &SecretStore, member: Option<&MemberStatus>) -> Progress {
    let id = parts.config.id;
    let waiting = |what: &str| Progress::Waiting(format!("member {id} is {what}"));
    if matches!(parts.store.readiness(), Err(NotReady::NoLeader)) {
        return Progress::Asking(format!(
            "member {id} is waiting for the leader, which must be able to connect to {}",
            parts.config.advertised_address()
        ));
    }
    if let Some(reason) = parts.store.why_not_ready() {
        return waiting(&format!("not ready: {reason}"));
    }
    let Some(member) = member else {
        return waiting("comparing its settings with the leader's");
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
