//! Makes sure that a container in an engine has stopped, before its resources are used again. The
//! exit of its client proves nothing: with `live-restore`, a container outlives the daemon.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::{ID_FILE, POLL_INTERVAL};
use crate::container::engine::EngineContainer;
use crate::container::run_dir::{LimitExceeded, RunDir};

/// How long a container that has lost its client may take to exit after each signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Removes a container whose client has exited. It waits for the engine if it has to.
pub async fn remove(run: &RunDir) {
    if try_remove(run).await {
        return;
    }
    let path = run.path().display();
    tracing::warn!(%path, "a container may still run; waiting for the Docker engine");
    while !try_remove(run).await {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns false if the container may still be running.
pub async fn try_remove(run: &RunDir) -> bool {
    let Some(delegated) = run.engine() else {
        return true;
    };
    let name = delegated.name.clone();
    // A client that was killed has had its grace period.
    if run.status() != Some(Signal::KILL.as_raw()) && delegated.ask_to_stop() {
        tracing::warn!(%name, "stopping a Docker container that has lost its client");
        exits(&delegated).await;
    }
    if delegated
        .inspect()
        .await
        .is_some_and(|seen| seen.out_of_memory)
    {
        record_out_of_memory(run);
    }
    if let Err(error) = delegated.remove().await {
        if !stop_without_engine(run, &delegated).await {
            tracing::debug!(%name, %error, "cannot stop a Docker container");
            return false;
        }
        tracing::warn!(%name, %error, "cannot remove a stopped Docker container; will retry");
        tokio::spawn(remove_later(delegated));
    }
    if let Err(error) = run.forget_engine() {
        tracing::warn!(%name, %error, "cannot remove the files of a container");
    }
    true
}

/// Returns whether the container is certain not to run.
async fn stop_without_engine(run: &RunDir, delegated: &EngineContainer) -> bool {
    let Some(seen) = &delegated.seen else {
        // The client writes this file before it starts the container.
        return !fs::metadata(run.bundle_dir().join(ID_FILE)).is_ok_and(|it| it.len() > 0);
    };
    seen.main.is_some() && delegated.kill().is_ok() && exits(delegated).await
}

async fn exits(delegated: &EngineContainer) -> bool {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while delegated.processes().is_some() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    delegated.processes().is_none()
}

/// Retries with growing pauses, for about a day and a half.
async fn remove_later(delegated: EngineContainer) {
    for attempt in 0..16 {
        tokio::time::sleep(RETRY_INTERVAL * (1 << attempt)).await;
        if delegated.remove().await.is_ok() {
            return;
        }
    }
    tracing::warn!(name = %delegated.name, "cannot remove a Docker container; use 'docker rm'");
}

fn record_out_of_memory(run: &RunDir) {
    let exceeded = LimitExceeded {
        message: "Memory limit exceeded: the Docker engine killed the container".into(),
        used_bytes: 0,
        is_disk: false,
        is_processes: false,
    };
    if let Err(error) = run.record_limitation(&exceeded) {
        tracing::warn!(%error, "cannot record why a container was killed");
    }
}
