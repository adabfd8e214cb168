//! The settings and the state that all parts of a drill share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use caprock_client::{ClientError, Masters, Operator};
use caprock_findings::drill::{Persistence, Record};
use serde::de::DeserializeOwned;

use crate::agents::Watch;
use crate::quorum::Quorum;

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
    /// How long a master stays broken at least.
    pub fault_duration: Option<Duration>,
    /// Whether the drill continues after a violation.
    pub keeps_going: bool,
    /// The user's own probe: a shell command or a URL.
    pub probe: Option<String>,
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
    /// The address of each voter, as of the latest healthy quorum.
    pub voters: RefCell<BTreeMap<u64, String>>,
    pub watch: Watch,
    pub persistence: Cell<Persistence>,
    /// The time from which a listing of the agents is needed.
    pub roll_call_ms: Cell<u64>,
    pub is_interrupted: Cell<bool>,
    /// Why a probe cannot continue.
    pub failure: RefCell<Option<String>>,
    started: Instant,
}

impl Context {
    pub fn new(settings: Settings, quorum: &Quorum, watch: Watch) -> Self {
        let persistence = if settings.keeps_going {
            Persistence::UntilGapOf(settings.deadline.as_millis() as u64)
        } else {
            Persistence::None
        };
        Self {
            operator: Operator::new(
                settings.own_masters(),
                settings.timeout.max(settings.max_gap),
            ),
            record: Record::new(quorum.leader, settings.max_gap.as_millis() as u64).into(),
            settings,
            first_index: quorum.applied_index,
            voters: quorum.voters.clone().into(),
            watch,
            persistence: persistence.into(),
            roll_call_ms: Cell::default(),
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

/// Returns whether a request has failed only because the cluster had no leader in time.
pub fn is_outage(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(ClientError::is_retryable)
}

/// Returns the host of an address of the form `host:port`.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

/// Prints a line to stderr. A master must be repaired even if the terminal has been closed.
pub fn progress(line: &str) {
    drop(std::io::stderr().write_all(format!("{line}\n").as_bytes()));
}
