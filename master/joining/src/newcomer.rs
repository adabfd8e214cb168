//! Keeps `/ready` of a new master failing until the cluster can spare another machine. A cloud
//! group takes that answer as its permission to shut the next one down.

use std::sync::Arc;
use std::time::Duration;

use caprock_master_state::config::MasterConfig;
use caprock_process::threads;

use crate::Joining;
use crate::assignment::Attempt;

/// The interval between checks.
const PAUSE: Duration = Duration::from_millis(100);
/// The interval between attempts to write the data directory.
const RETRY: Duration = Duration::from_secs(5);
const LOOKING_FOR_FILES: &str = "looking for the workspaces and results to fetch";

/// Returns whether this master has never been ready, and holds its readiness if so. Call it before
/// the port is served.
pub(crate) fn begin(joining: &Joining) -> bool {
    let is_new = unfinished(&joining.pki.config).is_some();
    if is_new {
        let reason = Some(LOOKING_FOR_FILES.to_owned());
        joining.pki.store.hold_readiness(reason);
    }
    is_new
}

/// Runs until this master is ready for the first time.
pub(crate) async fn run(joining: Arc<Joining>) {
    let (config, store) = (&joining.pki.config, &joining.pki.store);
    while let Some(reason) = obstacle(&joining) {
        store.hold_readiness(Some(reason));
        tokio::time::sleep(PAUSE).await;
    }
    // The file comes first. After a restart, a member that has been ready must not wait again for a
    // voter that may be down for other reasons.
    while let Err(error) = threads::compute(true, || finish(config)) {
        let error = format!("{error:#}");
        tracing::warn!(error, "cannot record that this master is ready; retrying");
        store.hold_readiness(Some(error));
        tokio::time::sleep(RETRY).await;
    }
    store.hold_readiness(None);
    tracing::info!("this master is ready for the first time");
}

fn obstacle(joining: &Joining) -> Option<String> {
    let store = &joining.pki.store;
    let files = || match joining.trees.trees_to_fetch() {
        Some(0) => None,
        Some(count) => Some(format!("fetching workspaces and results: {count} left")),
        None => Some(LOOKING_FOR_FILES.to_owned()),
    };
    let seats = || store.check_seats().err().map(|it| it.to_string());
    store.why_not_usable().or_else(files).or_else(seats)
}

fn unfinished(config: &MasterConfig) -> Option<Attempt> {
    // The start of the master has reported a file that cannot be read.
    let attempt = Attempt::load(&config.data_dir).ok().flatten()?;
    let is_own = attempt.assignment.as_ref()?.id == config.id;
    (is_own && attempt.is_new).then_some(attempt)
}

fn finish(config: &MasterConfig) -> anyhow::Result<()> {
    let Some(mut attempt) = Attempt::load(&config.data_dir)? else {
        return Ok(());
    };
    attempt.is_new = false;
    attempt.store(&config.data_dir)
}
