//! Blocking queries: a read with `If-None-Match` and `wait` is held until its response differs.
//!
//! A waiting request holds no admission slot. It repeats the read when the runner may have changed
//! something, with admission and access checks like any other read.

use std::net::IpAddr;
use std::time::Duration;

use caprock_http::tally::Tally;
use caprock_http::{Reply, query};
use caprock_master_api::headers::WAIT;
use caprock_master_state::audit::Requester;
use caprock_process::durations::duration_or_seconds;
use http::StatusCode;
use http::request::Parts;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A waiting request is silent, and load balancers often close a connection after 50 seconds.
const WAIT_MAX: Duration = Duration::from_secs(45);
const WAITERS_MAX: usize = 1024;
const WAITERS_OF_CLIENT_MAX: usize = 256;
/// How long a request beyond these limits is held. An error would fail clients that can poll.
const EXCESS_WAIT: Duration = Duration::from_secs(1);
/// The pause between the reads of a request grows by this much for each waiting request, so that
/// together they make at most 500 reads per second.
const PAUSE_PER_WAITER: Duration = Duration::from_millis(2);
/// The pause is also at least this multiple of the duration of the last read.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A read is repeated after this time even without a notification, because its response also
/// depends on ACLs and on the leadership.
const RECHECK: Duration = Duration::from_secs(1);

/// The requests that wait for a change.
#[derive(Debug, Default)]
pub struct Waiters {
    changes: watch::Sender<()>,
    /// Counts the requests by principal, and anonymous ones by address.
    clients: Tally<Result<String, IpAddr>>,
}

impl Waiters {
    /// Reports that the jobs may have changed.
    pub(super) fn notify(&self) {
        self.changes.send_replace(());
    }

    /// Repeats `read` while it responds with 304, at most for the time in the parameter `wait`.
    pub async fn until_changed<F: Future<Output = Result<Reply, Box<Reply>>>>(
        &self,
        principal: Option<&str>,
        parts: &Parts,
        read: impl Fn() -> F,
    ) -> Result<Reply, Box<Reply>> {
        let parameters = query::parse(parts.uri.query().unwrap_or_default());
        // The read itself rejects an invalid value.
        let Some(wait) = parameters
            .get(WAIT)
            .and_then(|it| duration_or_seconds(it).ok())
        else {
            return read().await;
        };
        let client = principal
            .map(str::to_owned)
            .ok_or_else(|| Requester::current().client());
        let place = self.clients.take(client, WAITERS_OF_CLIENT_MAX);
        let place = place.filter(|_| self.changes.receiver_count() < WAITERS_MAX);
        let mut changes = place.as_ref().map(|_| self.changes.subscribe());
        let limit = if place.is_some() {
            WAIT_MAX
        } else {
            EXCESS_WAIT
        };
        let deadline = Instant::now() + wait.min(limit);
        loop {
            let started = Instant::now();
            let answer = read().await?;
            if answer.status() != StatusCode::NOT_MODIFIED {
                return Ok(answer);
            }
            let Some(changes) = &mut changes else {
                sleep_until(deadline).await;
                return Ok(answer);
            };
            let waiters = u32::try_from(self.changes.receiver_count()).unwrap_or(u32::MAX);
            let pause = (started.elapsed() * PAUSE_FACTOR).max(PAUSE_PER_WAITER * waiters);
            let next = async {
                sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
                drop(timeout(RECHECK, changes.changed()).await);
            };
            tokio::select! {
                biased;
                () = sleep_until(deadline) => return Ok(answer),
                () = next => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use caprock_http::reply;
    use futures::future::join_all;

    use super::*;

    /// Returns the status of a request whose response changes with `status`, and its duration.
    async fn wait(waiters: &Waiters, status: &Cell<StatusCode>) -> (StatusCode, Duration) {
        let (parts, ()) = http::Request::get("/jobs?wait=600")
            .body(())
            .unwrap()
            .into_parts();
        let (started, read) = (Instant::now(), || async { Ok(reply::empty(status.get())) });
        let answer = waiters.until_changed(Some("ann"), &parts, read).await;
        (answer.unwrap().status(), started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn notification_ends_a_wait_immediately() {
        let (waiters, status) = (Waiters::default(), Cell::new(StatusCode::NOT_MODIFIED));
        let after = Duration::from_millis(300);
        let change = async {
            sleep(after).await;
            status.set(StatusCode::OK);
            waiters.notify();
        };
        assert_eq!(
            tokio::join!(wait(&waiters, &status), change).0,
            (StatusCode::OK, after)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn waits_are_limited_in_duration_and_number() {
        let (waiters, status) = (Waiters::default(), Cell::new(StatusCode::NOT_MODIFIED));
        let all = join_all((0..WAITERS_OF_CLIENT_MAX + 3).map(|_| wait(&waiters, &status))).await;
        let count = |time| all.iter().filter(|it| **it == (status.get(), time)).count();
        assert_eq!(
            [WAIT_MAX, EXCESS_WAIT].map(count),
            [WAITERS_OF_CLIENT_MAX, 3]
        );
    }
}
