//! What the library's own threads have in common. A panic in one of them must reach the framework
//! as an error, because it would otherwise wait forever for a driver that no longer runs.

use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{Context, Result, anyhow};

/// Runs `work`, and converts its panic to an error.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        let message = message.unwrap_or("a panic without a message");
        anyhow!("internal error in libcaprock_mesos.so: {message}; please report this bug")
    })
}

/// Runs an event loop on this thread until `work` completes or panics.
pub fn run_event_loop<T>(work: impl Future<Output = T>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the event loop")?;
    let outcome = catch_panic(|| runtime.block_on(work));
    // Do not wait for a hanging DNS lookup.
    runtime.shutdown_background();
    outcome
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn panic_becomes_an_error_with_its_message() {
        assert_eq!(run_event_loop(async { 7 }).unwrap(), 7);
        let overflow = async { tokio::time::Instant::now() + Duration::MAX };
        let error = run_event_loop(overflow).unwrap_err().to_string();
        assert!(error.contains("overflow"), "{error}");
        let error = catch_panic(|| -> u8 { panic!("plain text") }).unwrap_err();
        assert!(error.to_string().contains("plain text"), "{error}");
    }
}
