//! The background task of every master: it fetches the keys that its registry needs, and deletes
//! the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::join_all;

use super::{KeyError, Keys};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Failures that last this long are reported to the leader, and attempts are then this far apart.
const STUCK_AFTER: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the task is aborted.
pub(crate) async fn keep(keys: Arc<Keys>) {
    let (mut failing_since, mut warned_at) = (None::<Instant>, None::<Instant>);
    let mut logged_before = keys.store.status().last_log_index;
    let mut cas = keys.needs.published.pki();
    loop {
        let status = keys.store.status();
        let logged = std::mem::replace(&mut logged_before, status.last_log_index);
        // A member that is still replaying its log needs keys that were replaced long ago.
        let is_current = keys.store.readiness().is_ok();
        // An unapplied entry or a write in progress may need a key that looks unused.
        if !is_current || status.applied_index < logged || keys.keyring.writing.try_lock().is_err()
        {
            keys.keyring.postpone_discarding();
        }
        let discarded = (keys.keyring).discard_unused(&keys.needs.in_use(), Instant::now());
        let fetched = Box::pin(fetch_missing(&keys)).await;
        failing_since =
            (fetched.is_err() && is_current).then(|| failing_since.unwrap_or_else(Instant::now));
        let is_stuck = failing_since.is_some_and(|since| since.elapsed() >= STUCK_AFTER);
        keys.needs.cannot_fetch.store(is_stuck, Ordering::Relaxed);
        let error = fetched.err().filter(|_| is_stuck);
        if let Some(error) = error.or(discarded.err().map(KeyError::Disk))
            && warned_at.is_none_or(|at| at.elapsed() > WARNING_INTERVAL)
        {
            tracing::warn!(%error, "cannot maintain the keys of the CA and the secrets");
            warned_at = Some(Instant::now());
        }
        let pause = if is_stuck {
            STUCK_AFTER
        } else {
            CHECK_INTERVAL
        };
        // The key of the first CA can be fetched as soon as its creator has a certificate.
        let authorities = cas.borrow_and_update().authorities().len();
        let is_waiting = authorities == 0 || (failing_since.is_some() && !is_stuck);
        tokio::select! {
            Ok(()) = cas.changed(), if is_waiting => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Tries to fetch every missing key, so that a lost one does not hold up the others.
async fn fetch_missing(keys: &Keys) -> Result<(), KeyError> {
    let missing = keys.needs.missing();
    let fetched = join_all(missing.iter().map(|wanted| keys.obtain(wanted))).await;
    fetched.into_iter().try_for_each(|key| key.map(drop))
}
