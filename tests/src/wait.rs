//! Waiting for a condition.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// How long anything may take on a busy machine before a test gives up.
pub const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// Polls until `ask` succeeds.
///
/// # Panics
/// Panics after [`PATIENCE`], with the description and the last error.
pub async fn eventually<T, E: Debug>(what: &str, mut ask: impl AsyncFnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(reason) => assert!(
                started.elapsed() < PATIENCE,
                "gave up waiting for {what}; last: {reason:?}"
            ),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
