//! Runs the replicated log on its own threads. A leader that is busy with a thousand agents must
//! still send its heartbeats in time, or the other members elect another leader.

use anyhow::Context;
use tokio::runtime::{Builder, Handle, Runtime};

/// The threads of the log; they end when this value is dropped. If there are none, the log runs on
/// the threads of the caller.
#[derive(Debug)]
pub struct RaftThreads(Option<Runtime>);

impl RaftThreads {
    /// Starts this number of threads.
    ///
    /// # Errors
    /// Fails if the system cannot start the threads.
    pub fn start(number: usize) -> anyhow::Result<Self> {
        if number == 0 {
            return Ok(Self(None));
        }
        let runtime = Builder::new_multi_thread()
            .worker_threads(number)
            .thread_name("raft")
            .enable_all()
            .build()
            .context("cannot start the Raft threads")?;
        Ok(Self(Some(runtime)))
    }

    /// Returns the runtime for connections from other members, or `None` if there are no dedicated
    /// threads.
    pub fn handle(&self) -> Option<Handle> {
        self.0.as_ref().map(|runtime| runtime.handle().clone())
    }

    /// Calls a function; the tasks that it spawns run on these threads.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = self.0.as_ref().map(Runtime::enter);
        work()
    }

    /// Runs a task, and every task that it spawns, on these threads.
    ///
    /// # Errors
    /// Fails if the task panics.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let running = match &self.0 {
            Some(runtime) => runtime.spawn(work),
            None => tokio::spawn(work),
        };
        running.await.context("a task of the replicated log failed")
    }
}

impl Drop for RaftThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // Tokio does not allow an asynchronous task to wait for the threads of a runtime.
            runtime.shutdown_background();
        }
    }
}
