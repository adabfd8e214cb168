//! Retries a subscription until a master accepts or refuses it.

use std::time::Duration;

use anyhow::Result;
use caprock_client::{ClientError, Masters, Scheduler};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::address::{Address, to_masters};

/// The delay between attempts to subscribe. Each attempt tries all masters.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long an attempt waits for ZooKeeper if it can use the masters of an earlier lookup instead.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);

/// Calls `attempt` until it succeeds.
///
/// # Errors
/// Fails on a permanent rejection.
pub async fn subscribe<T>(
    scheduler: &mut Scheduler,
    address: &mut Address,
    attempt: impl AsyncFn(&mut Scheduler) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut pause = PAUSE_MIN;
    let mut lookup = JoinSet::new();
    loop {
        let reason = match find(scheduler, address, &mut lookup).await {
            Ok(()) => match attempt(scheduler).await {
                Err(error) if !is_refusal(&error) => error.to_string(),
                result => return result,
            },
            Err(error) => error.to_string(),
        };
        tracing::warn!(%reason, "cannot subscribe; retrying");
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Updates the masters of a ZooKeeper URL. After the first lookup, a failover does not depend on
/// ZooKeeper: it names a dead leader until that session expires, and may be unreachable itself. A
/// slow lookup continues in `lookup`, for a later attempt.
async fn find(
    scheduler: &mut Scheduler,
    address: &mut Address,
    lookup: &mut JoinSet<Result<Masters>>,
) -> Result<()> {
    let Address::ZooKeeper {
        url,
        masters,
        is_found,
    } = address
    else {
        return Ok(());
    };
    if lookup.is_empty() {
        let url = url.clone();
        lookup.spawn(async move { to_masters(&caprock_zookeeper::masters(&url).await?) });
    }
    let wait = if *is_found {
        LOOKUP_WAIT
    } else {
        Duration::MAX
    };
    let Ok(Some(joined)) = timeout(wait, lookup.join_next()).await else {
        return Ok(());
    };
    // The lookup is never cancelled, so this error is a panic.
    match joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())) {
        Ok(found) => {
            *masters = scheduler.refresh_masters(found).clone();
            *is_found = true;
        }
        Err(error) if *is_found => {
            tracing::warn!(%error, "cannot look up the masters; using the known ones");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Returns whether another attempt to subscribe would fail in the same way.
fn is_refusal(error: &ClientError) -> bool {
    match error {
        ClientError::Status { status, .. } => {
            (400..500).contains(status) && !matches!(status, 408 | 429)
        }
        ClientError::BadAddress(_) => true,
        _ => false,
    }
}
