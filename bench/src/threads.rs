//! Separate runtimes for the parts that stand in for other machines, so that their tasks do not
//! queue behind each other.

use std::io;
use std::sync::Arc;

use tokio::runtime::{Handle, Runtime};
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, oneshot};

/// A runtime that can be dropped from within an asynchronous task.
#[derive(Debug)]
pub struct Threads {
    pub handle: Handle,
    runtime: Option<Runtime>,
}

impl Threads {
    pub fn start() -> io::Result<Self> {
        let runtime = caprock_process::threads::runtime()?;
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    /// Blocks all threads of the runtime until the result is dropped.
    pub async fn suspend(&self) -> OwnedRwLockWriteGuard<()> {
        let gate = Arc::new(RwLock::new(()));
        let closed = Arc::clone(&gate).write_owned().await;
        for _ in 0..self.handle.metrics().num_workers() {
            let (gate, (arrives, arrived)) = (Arc::clone(&gate), oneshot::channel::<()>());
            self.handle.spawn(async move {
                drop(arrives);
                drop(futures::executor::block_on(gate.read()));
            });
            // The sender is dropped, so the result is always an error.
            let _ = arrived.await;
        }
        closed
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn suspended_runtime_runs_its_tasks_only_afterwards() {
        let threads = Threads::start().unwrap();
        let suspended = threads.suspend().await;
        let mut task = threads.handle.spawn(async {});
        assert!(timeout(Duration::from_millis(50), &mut task).await.is_err());
        drop(suspended);
        timeout(Duration::from_secs(60), task)
            .await
            .unwrap()
            .unwrap();
    }
}
