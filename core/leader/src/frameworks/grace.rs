//! How long a framework may stay disconnected. That depends on who ended its stream.

use std::collections::BTreeSet;

use caprock_model::outage::{AFTERMATH, LONG_PAUSE};
use caprock_model::{DurationMs, FrameworkId, Millis};
use caprock_registry::Framework;

use crate::config::Config;
use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::frameworks::event_streams::Session;

/// Returns the time that a framework has asked for.
pub(crate) fn failover_timeout(framework: &Framework) -> DurationMs {
    let timeout = DurationMs::from_seconds_f64(framework.info.failover_timeout());
    timeout.unwrap_or_default().max(DurationMs::ZERO)
}

/// Returns the time that a framework has to resubscribe. Unless its scheduler has left by itself,
/// that is at least the reconnect grace, because the failure was not the framework's.
pub(crate) fn time_to_return(config: &Config, framework: &Framework, has_left: bool) -> DurationMs {
    match has_left {
        true => failover_timeout(framework),
        false if faults::is(Fault::ShortenGrace) => {
            failover_timeout(framework).max(DurationMs::from_secs(30))
        }
        false => failover_timeout(framework).max(config.reconnect_grace),
    }
}

/// The schedulers that have left this leader by themselves.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    /// Their frameworks, so that a disconnection that fails to commit is retried with its cause.
    frameworks: BTreeSet<FrameworkId>,
    /// The sum of this process's pauses at the last step.
    paused: Option<DurationMs>,
    /// When the last long pause ended.
    woke_at: Option<Millis>,
}

impl Departures {
    pub fn note_step(&mut self, cx: &StepContext<'_>) {
        let before = self.paused.replace(cx.paused);
        if before.is_some_and(|before| cx.paused >= before + LONG_PAUSE) {
            self.woke_at = Some(cx.now);
        }
    }

    /// Records the end of a stream. A scheduler that gave up on a frozen leader has not left.
    pub fn note_end(&mut self, now: Millis, framework: &FrameworkId, session: &Session) {
        let was_frozen = self.woke_at.is_some_and(|at| now <= at + AFTERMATH);
        if session.through_gateway || was_frozen {
            self.forget(framework);
        } else {
            self.frameworks.insert(framework.clone());
        }
    }

    pub fn has_left(&self, framework: &FrameworkId) -> bool {
        self.frameworks.contains(framework)
    }

    pub fn forget(&mut self, framework: &FrameworkId) {
        self.frameworks.remove(framework);
    }
}
