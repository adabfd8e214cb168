//! Makes calls wait for their rate limit.

use std::sync::Arc;
use std::time::Duration;

use caprock_admission::Client;
use caprock_admission::rate::RateLimits;
use caprock_admission::throttle::{Throttle, Ticket};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// The end of a wait. The error is the time after which a rejected call should be retried.
type Outcome = Result<(), Duration>;

/// One set of limits, and the calls that wait for them. Clones share both.
#[derive(Debug, Clone)]
pub(super) struct Rates(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the timer, because the next call may be due earlier.
    changed: Notify,
    started_at: Instant,
}

#[derive(Debug)]
struct State {
    throttle: Throttle<oneshot::Sender<Outcome>>,
    /// The timer's task runs only while calls wait.
    has_timer: bool,
}

/// A call's place among the delayed ones. Dropping it gives the place up.
#[derive(Debug)]
pub(super) struct Delay {
    rates: Rates,
    ticket: Ticket,
    outcome: oneshot::Receiver<Outcome>,
}

impl Rates {
    pub fn new(limits: RateLimits) -> Self {
        Self(Arc::new(Shared {
            state: Mutex::new(State {
                throttle: Throttle::new(limits),
                has_timer: false,
            }),
            changed: Notify::new(),
            started_at: Instant::now(),
        }))
    }

    /// Returns `None` if a call may proceed now, and the time after which to retry if it is
    /// rejected.
    pub fn join(&self, client: &Client) -> Result<Option<Delay>, Duration> {
        let mut state = self.0.state.lock();
        let now = self.0.started_at.elapsed();
        if state.throttle.try_start(client, now) {
            return Ok(None);
        }
        let (sender, mut outcome) = oneshot::channel();
        let (ticket, rejected) = state.throttle.push(client, now, sender);
        if let Some(rejected) = rejected {
            end_waits([rejected.call], Err(rejected.retry_after));
        }
        if let Ok(Err(retry_after)) = outcome.try_recv() {
            return Err(retry_after);
        }
        match std::mem::replace(&mut state.has_timer, true) {
            true => self.0.changed.notify_one(),
            false => drop(tokio::spawn(self.clone().release_when_due())),
        }
        let rates = self.clone();
        Ok(Some(Delay {
            rates,
            ticket,
            outcome,
        }))
    }

    pub fn replace(&self, limits: RateLimits) {
        let mut state = self.0.state.lock();
        let now = self.0.started_at.elapsed();
        end_waits(state.throttle.replace_limits(limits, now), Ok(()));
        self.0.changed.notify_one();
    }

    async fn release_when_due(self) {
        while let Some(next) = self.release() {
            tokio::select! {
                () = tokio::time::sleep_until(self.0.started_at + next) => {}
                () = self.0.changed.notified() => {}
            }
        }
    }

    /// Releases the calls that are due, and returns the time of the next one.
    fn release(&self) -> Option<Duration> {
        let mut state = self.0.state.lock();
        end_waits(state.throttle.release(self.0.started_at.elapsed()), Ok(()));
        let next = state.throttle.next_release();
        state.has_timer = next.is_some();
        next
    }
}

fn end_waits(calls: impl IntoIterator<Item = oneshot::Sender<Outcome>>, outcome: Outcome) {
    for call in calls {
        // A call is withdrawn before its receiver is dropped, so this does not fail.
        let _: Result<(), Outcome> = call.send(outcome);
    }
}

impl Delay {
    pub async fn end(mut self) -> Outcome {
        let outcome = (&mut self.outcome).await;
        outcome.unwrap_or(Err(Duration::ZERO))
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        self.rates.0.state.lock().throttle.withdraw(&self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use caprock_admission::Source;

    use super::*;

    #[tokio::test]
    async fn waiting_call_continues_under_new_limits() {
        let limits = |qps: f64| {
            let text = format!(r#"{{"limits": [{{"principal":"a", "qps":{qps}, "capacity":9}}]}}"#);
            RateLimits::parse(&text).unwrap()
        };
        let client = Client {
            principal: Some("a".into()),
            source: Source::Framework("f".into()),
        };
        for replacement in [limits(100.0), RateLimits::default()] {
            let rates = Rates::new(limits(0.001));
            assert!(rates.join(&client).unwrap().is_none());
            let delay = rates.join(&client).unwrap().unwrap();
            tokio::task::yield_now().await;
            rates.replace(replacement);
            let ended = tokio::time::timeout(Duration::from_secs(60), delay.end());
            assert_eq!(ended.await, Ok(Ok(())));
        }
    }
}
