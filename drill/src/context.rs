//! The settings and the state that all parts of a drill share.

use std::cell::{Cell, RefCell};
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use caprock_client::{Masters, Operator};
use caprock_verdict::drill::Record;
use serde::de::DeserializeOwned;

/// How often a condition in this process is checked.
const TICK: Duration = Duration::from_millis(10);

/// The cluster, the owner of the probes, and the limits.
#[derive(Debug, Clone)]
pub struct Settings {
    pub masters: Masters,
    /// How long a request waits for a leader.
    pub timeout: Duration,
    pub team: String,
    /// The first role of the team. The default team has none.
    pub role: Option<String>,
    pub user: String,
    pub max_gap: Duration,
    /// How long a command, or the return to full health, may take.
    pub deadline: Duration,
}

impl Settings {
    /// Returns the masters without what other clients have learned, so that each probe has to
    /// notice a failure by itself.
    pub(crate) fn own_masters(&self) -> Masters {
        let list = self.masters.addresses().join(",");
        list.parse().expect("these addresses were parsed before")
    }

    pub(crate) fn operator(&self) -> Operator {
        Operator::new(self.own_masters(), self.timeout)
    }
}

pub struct Context {
    pub settings: Settings,
    /// The client for everything that is not measured.
    pub operator: Operator,
    pub record: RefCell<Record>,
    /// The log index at the start.
    pub first_index: u64,
    pub is_interrupted: Cell<bool>,
    /// Why a probe cannot continue.
    pub failure: RefCell<Option<String>>,
    started: Instant,
}

impl Context {
    pub fn new(settings: Settings, leader: u64, first_index: u64) -> Self {
        Self {
            operator: Operator::new(
                settings.own_masters(),
                settings.timeout.max(settings.max_gap),
            ),
            record: Record::new(leader, settings.max_gap.as_millis() as u64).into(),
            settings,
            first_index,
            is_interrupted: Cell::default(),
            failure: RefCell::default(),
            started: Instant::now(),
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Ends the drill, because a retry would not help.
    pub fn give_up(&self, reason: String) {
        self.failure.borrow_mut().get_or_insert(reason);
    }
}

/// Waits for a condition. The caller sets the deadline.
pub async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        tokio::time::sleep(TICK).await;
    }
}

pub async fn get<T: DeserializeOwned>(operator: &Operator, path: &str) -> Result<T> {
    let body = Box::pin(operator.get_path(path)).await?;
    serde_json::from_slice(&body).with_context(|| format!("cannot parse the response of {path}"))
}

/// Prints a line to stderr. A master must be repaired even if the terminal has been closed.
pub fn progress(line: &str) {
    drop(std::io::stderr().write_all(format!("{line}\n").as_bytes()));
}
