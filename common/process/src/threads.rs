//! The threads of a server. It mostly handles small messages, for which waking another thread costs
//! more than the work. It therefore uses few threads and moves long computations off them.

use std::io;
use std::num::NonZero;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// Creates a runtime on half of the CPUs, leaving the rest for the log, the disk and large reads.
/// `TOKIO_WORKER_THREADS` overrides the number. The runtime detects [pauses](crate::pauses).
///
/// # Errors
/// Fails if the system cannot start the threads.
pub fn runtime() -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        builder.worker_threads(cpus.div_ceil(2));
    }
    let runtime = builder.enable_all().build()?;
    runtime.spawn(crate::pauses::detect());
    Ok(runtime)
}

/// Runs CPU-bound work. If it may take long, another thread takes over the other tasks, so that
/// heartbeats and small requests are not delayed.
pub fn compute<T>(may_take_long: bool, work: impl FnOnce() -> T) -> T {
    let can_hand_over = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if may_take_long && Handle::try_current().is_ok_and(can_hand_over) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Returns whether decoding this many bytes takes more than a few milliseconds.
pub fn is_large(bytes: usize) -> bool {
    bytes > 256 << 10
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn long_work_does_not_block_the_only_worker_thread() {
        let long = tokio::spawn(async {
            let (done, wait) = channel();
            tokio::spawn(async move { done.send(()) });
            compute(true, || wait.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(long.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn current_thread_runtime_computes_in_place() {
        assert_eq!(compute(true, || 7), 7);
    }
}
