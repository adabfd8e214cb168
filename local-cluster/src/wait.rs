//! Waiting for a cluster to reach a state.

use std::time::{Duration, Instant};

use anyhow::Result;

/// How long anything may take on a busy machine before a test or a benchmark gives up.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// Polls until `ask` returns a value.
///
/// # Errors
/// Fails immediately if `ask` does, or else after the timeout.
pub async fn wait_for<T>(
    what: &str,
    timeout: Duration,
    mut ask: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        if let Some(answer) = ask().await? {
            return Ok(answer);
        }
        anyhow::ensure!(started.elapsed() < timeout, "timed out waiting for {what}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Repeats an attempt until it succeeds.
///
/// # Errors
/// Returns the last error after the timeout.
pub async fn retry<T, E>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let started = Instant::now();
    loop {
        match Box::pin(attempt()).await {
            Err(_) if started.elapsed() < timeout => tokio::time::sleep(PAUSE).await,
            result => return result,
        }
    }
}
