//! Finds out why instances of `caprock run` have not been launched.

use std::time::{Duration, Instant};

use anyhow::Context;
use caprock_client::Operator;
use caprock_explain::Answer;
use caprock_model::Resources;

use crate::cli::Kind;
use crate::cmd::explain;

/// How long instances wait before the reason is looked up, and the time between two lookups.
const INTERVAL: Duration = Duration::from_secs(5);
/// The scheduler handles no events during a lookup.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The time since the last launch.
pub struct Waiting {
    operator: Operator,
    looked_up_at: Instant,
    has_declined: bool,
    reported: String,
}

impl Waiting {
    pub fn new(operator: Operator) -> Self {
        Self {
            operator,
            looked_up_at: Instant::now(),
            has_declined: false,
            reported: String::new(),
        }
    }

    pub fn note_launch(&mut self) {
        self.looked_up_at = Instant::now();
        self.has_declined = false;
    }

    pub fn note_small_offer(&mut self) {
        self.has_declined = true;
    }

    /// Returns the reason, if a lookup is due and its result has changed.
    pub async fn new_reason(&mut self, framework: &str, demand: &Resources) -> Option<String> {
        if self.looked_up_at.elapsed() < INTERVAL {
            return None;
        }
        // The leader would only report that this framework has declined the offers.
        let reason = if self.has_declined {
            format!("the offers are too small for {demand}; see 'caprock agent list'")
        } else {
            let answer = Box::pin(self.ask_leader(framework)).await;
            answer.unwrap_or_else(|error| format!("cannot find out why: {error:#}"))
        };
        self.looked_up_at = Instant::now();
        if reason == self.reported {
            return None;
        }
        self.reported.clone_from(&reason);
        Some(reason)
    }

    async fn ask_leader(&self, framework: &str) -> anyhow::Result<String> {
        let path = explain::path(Kind::Framework, framework, None);
        let body = tokio::time::timeout(TIMEOUT, self.operator.get_path(&path)).await;
        let body = body.ok().context("the leader does not respond")??;
        match serde_json::from_slice(&body)? {
            Answer::Framework(answer) => Ok(answer.summary),
            _ => anyhow::bail!("the leader's explanation is not about a framework"),
        }
    }
}
