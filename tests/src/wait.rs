//! Waiting for a condition.

use std::fmt::Debug;
use std::time::{Duration, Instant};

pub use caprock_local_cluster::WAIT_TIMEOUT;

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Polls until `ask` succeeds.
///
/// # Panics
/// Panics after [`WAIT_TIMEOUT`], with the description and the last error.
pub async fn eventually<T, E: Debug>(what: &str, mut ask: impl AsyncFnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        let asked = Instant::now();
        match ask().await {
            Ok(answer) => return answer,
            Err(reason) => assert!(
                started.elapsed() < WAIT_TIMEOUT,
                "gave up waiting for {what}; last: {reason:?}"
            ),
        }
        // Many polls start a process, so a wait would otherwise occupy a whole CPU.
        let pause = (started.elapsed() / 20).max(asked.elapsed() * 2);
        tokio::time::sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}
