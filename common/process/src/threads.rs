//! The threads of a server. Its work is small messages, and waking another thread for one costs
//! more than handling it: so there are few, and what takes long steps aside.

use std::io;
use std::num::NonZero;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// A runtime on half of the processors; the others are left to the log, the disk and large reads.
/// `TOKIO_WORKER_THREADS` names another number.
///
/// # Errors
/// The system cannot start the threads.
pub fn runtime() -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        builder.worker_threads(processors.div_ceil(2));
    }
    builder.enable_all().build()
}

/// Does work that never waits. If it may take long, another thread serves the other tasks
/// meanwhile, so that heartbeats and small requests go on.
pub fn compute<T>(may_take_long: bool, work: impl FnOnce() -> T) -> T {
    let can_hand_over = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if may_take_long && Handle::try_current().is_ok_and(can_hand_over) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Whether it takes more than a few milliseconds to decode so many bytes.
pub fn is_large(bytes: usize) -> bool {
    bytes > 256 << 10
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_go_on_beside_long_work_on_the_only_thread() {
        let long = tokio::spawn(async {
            let (done, wait) = channel();
            tokio::spawn(async move { done.send(()) });
            compute(true, || wait.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(long.await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn a_runtime_without_threads_does_it_in_place() {
        assert_eq!(compute(true, || 7), 7);
    }
}
