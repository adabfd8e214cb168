//! Keeps disk work off the runtime's threads.

use std::io;

use crate::simulation::determinism;

/// Runs disk work on a blocking thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> io::Result<T> {
    if let Some(time) = determinism::work_time() {
        tokio::time::sleep(time).await;
        return work().map_err(|error| io::Error::other(format!("{error:#}")));
    }
    let result = tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)?;
    result.map_err(|error| io::Error::other(format!("{error:#}")))
}
