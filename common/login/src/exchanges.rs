//! Makes the exchange of a grant for tokens safe to repeat. A code or a refresh token works only
//! once, so an exchange continues when its client stops waiting, and the client's next attempt
//! receives the result.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::api::LoginTokens;
use crate::oauth::{Grant, Issued};
use crate::{Caller, Refusal};

/// How long a result waits for a client that has stopped waiting.
const UNDELIVERED_KEPT: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a result is repeated, in case the response was lost.
const DELIVERED_KEPT: Duration = Duration::from_secs(30);
const KEPT_MAX: usize = 1024;

/// What a client receives.
#[derive(Clone)]
pub(crate) enum Answer {
    Wait { slower_by_seconds: u64 },
    Done(Box<(LoginTokens, Caller)>),
}

#[derive(Clone)]
pub(crate) struct Outcome {
    pub at: Instant,
    /// The provider's newest response, from which another attempt continues.
    pub issued: Option<Issued>,
    pub result: Result<Answer, Refusal>,
}

impl Outcome {
    /// Returns whether its token is worth returning. That ends before the client's next refresh,
    /// which can have the same refresh token.
    fn is_fresh(&self) -> bool {
        matches!(&self.result, Ok(Answer::Done(done))
            if self.at.elapsed() < Duration::from_secs(done.0.expires_in_seconds) / 4)
    }
}

type Running = Shared<BoxFuture<'static, Outcome>>;

struct Exchange {
    outcome: Running,
    is_delivered: bool,
}

impl Exchange {
    fn is_needed(&self) -> bool {
        self.outcome
            .peek()
            .is_none_or(|it| match self.is_delivered {
                true => it.is_fresh() && it.at.elapsed() < DELIVERED_KEPT,
                false => it.issued.is_some() && it.at.elapsed() < UNDELIVERED_KEPT,
            })
    }
}

/// The exchanges that are in flight or recent.
#[derive(Default)]
pub(crate) struct Exchanges(Mutex<BTreeMap<Grant, Exchange>>);

impl std::fmt::Debug for Exchanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Exchanges")
    }
}

impl Exchanges {
    /// Returns the exchange of this grant. If a new one has to start, `start` gets the response
    /// that an earlier one could not deliver.
    pub fn join(
        &self,
        grant: &Grant,
        start: impl FnOnce(Option<Issued>) -> Result<BoxFuture<'static, Outcome>, Refusal>,
    ) -> Result<Running, Refusal> {
        let mut all = self.0.lock();
        let previous = match all.get(grant).filter(|it| it.is_needed()) {
            Some(known) => match known.outcome.peek() {
                Some(outcome) if !outcome.is_fresh() => outcome.issued.clone(),
                _ => return Ok(known.outcome.clone()),
            },
            None => None,
        };
        let outcome = start(previous)?.shared();
        tokio::spawn(outcome.clone().map(drop));
        if all.len() >= KEPT_MAX {
            // Results without a response go first, so that invalid grants displace nothing.
            let finished = all
                .iter()
                .filter_map(|(grant, it)| Some((it.is_needed(), it.outcome.peek()?.at, grant)));
            if let Some(oldest) = finished.min().map(|it| it.2.clone()) {
                all.remove(&oldest);
            }
        }
        let exchange = Exchange {
            outcome: outcome.clone(),
            is_delivered: false,
        };
        all.insert(grant.clone(), exchange);
        Ok(outcome)
    }

    /// Notes that the client has the tokens, after which its old grant must stop working.
    pub fn note_delivery(&self, grant: &Grant) {
        if let Some(exchange) = self.0.lock().get_mut(grant) {
            exchange.is_delivered = true;
        }
    }

    pub fn forget_old(&self) {
        self.0.lock().retain(|_, exchange| exchange.is_needed());
    }
}
