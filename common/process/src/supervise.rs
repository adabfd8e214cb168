//! Supervises long-lived tasks. The async runtime catches the panic of a task and continues without
//! it, so a master could stay the leader without scheduling anything. Every task that should live
//! as long as its process therefore runs in one of these wrappers.
//!
//! Tasks that serve one request or connection need neither: their panic closes that connection.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Poll;
use std::time::Duration;

/// The delay before a task starts again, so that a repeating panic does not flood the log.
const RESTART_PAUSE: Duration = Duration::from_secs(5);

/// Runs a task that the process cannot work without. If it panics, the process aborts, so that
/// another member takes over and the service manager restarts this one.
pub fn essential<F: Future>(task: &'static str, work: F) -> impl Future<Output = F::Output> {
    let work = caught(work);
    async move {
        work.await.unwrap_or_else(|Panic(panic)| {
            tracing::error!(task, panic, "essential task panicked; aborting");
            crate::log_queue::flush();
            // An orderly shutdown could wait for the task that has failed.
            std::process::abort()
        })
    }
}

/// Runs a task that has no state of its own to lose, and starts it again whenever it panics. A bug
/// in such a task would otherwise stop all masters at the same time.
pub async fn restarting<F: Future<Output = ()>>(task: &'static str, mut start: impl FnMut() -> F) {
    while let Err(Panic(panic)) = caught(start()).await {
        tracing::error!(task, panic, "background task panicked; restarting it");
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

/// The message of a panic.
struct Panic(String);

/// Returns the result of a future, or its panic.
fn caught<F: Future>(work: F) -> impl Future<Output = Result<F::Output, Panic>> {
    let mut work = Box::pin(work);
    poll_fn(
        move |context| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))) {
            Ok(polled) => polled.map(Ok),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
                Poll::Ready(Err(Panic(text.unwrap_or("no message").to_owned())))
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn background_task_is_restarted_until_it_ends_by_itself() {
        let mut starts = 0;
        let start = || {
            starts += 1;
            let fails = starts < 3;
            async move {
                tokio::task::yield_now().await;
                assert!(!fails, "a bug");
            }
        };
        restarting("test", start).await;
        assert_eq!(starts, 3);
    }

    #[tokio::test]
    async fn panic_of_an_essential_task_aborts_the_process() {
        const CHILD: &str = "CAPROCK_TEST_ESSENTIAL_PANIC";
        if std::env::var_os(CHILD).is_some() {
            // Without supervision, the process would ignore this failure and exit with 0.
            drop(tokio::spawn(essential("test", async { panic!("a bug") })).await);
            return;
        }
        assert_eq!(essential("test", async { 7 }).await, 7);
        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap());
        let child = child.arg("panic_of_an_essential_task").env(CHILD, "1");
        // The directory receives the core dump, if there is one.
        let status = child.current_dir(&dir).output().unwrap().status;
        let abort = rustix::process::Signal::ABORT.as_raw();
        assert_eq!(status.signal(), Some(abort));
    }
}
