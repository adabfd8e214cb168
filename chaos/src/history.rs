//! The history of a run: one JSON line per call, event and fault, written during the run.
//!
//! Times are nanoseconds of the machine's monotonic clock. A call has an `invoke` line and,
//! unless the run ended before its answer, a `complete` line with the same number.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::clock;

pub const FILE: &str = "history.jsonl";
/// The history file that a third-party scheduler writes itself.
pub const CLIENT_FILE: &str = "client.jsonl";
/// Lines are on disk after this time at the latest.
const FLUSH: Duration = Duration::from_millis(200);

/// One line of the history file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub at: u64,
    /// The source: a scheduler, an operator, or a process of the cluster.
    pub by: String,
    #[serde(flatten)]
    pub what: What,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum What {
    /// The run's settings; the first line.
    Run {
        settings: serde_json::Value,
    },
    Invoke {
        call: u64,
        op: Op,
    },
    Complete {
        call: u64,
        outcome: Outcome,
        /// The answer's HTTP status; none when there was no answer.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        status: Option<u16>,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        error: String,
        /// What a read returned.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        read: Option<Registers>,
    },
    /// A scheduler has opened or reopened its stream.
    Opened {
        stream: u64,
        address: String,
    },
    Closed {
        stream: u64,
        reason: String,
    },
    /// An event of a stream.
    Event {
        stream: u64,
        event: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        update: Option<Update>,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        detail: String,
    },
    /// A task was requested at this time. Its launch may wait for an offer.
    Wanted {
        task: String,
        kind: TaskKind,
    },
    Fault {
        fault: u64,
        kind: String,
        phase: Phase,
        detail: String,
    },
    /// A process of the cluster was started, or has exited.
    Process {
        event: String,
        pid: u32,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        detail: String,
    },
    /// Another member became the leader; `by` is its slot.
    Leads {
        term: u64,
        member: u64,
    },
    /// An event of the operator profile.
    Operator {
        event: crate::operator::event::Event,
    },
    /// An observation after the last fault, for the checkers.
    Final {
        fact: Fact,
    },
}

/// The value of each key. A missing key has never been written.
pub type Registers = std::collections::BTreeMap<String, u64>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Op {
    Subscribe {
        again: bool,
    },
    Accept {
        tasks: Vec<String>,
    },
    Decline {
        offer: String,
    },
    Acknowledge {
        task: String,
        uuid: String,
    },
    Kill {
        task: String,
    },
    Reconcile {
        tasks: Vec<String>,
    },
    /// Sets a weight, a quota, a job or a secret.
    Write {
        key: String,
        value: u64,
    },
    /// Reads all registers of a family, which is the prefix of their keys.
    Read {
        family: String,
    },
    /// Adds an element to the set of reservations or volumes.
    Add {
        element: String,
    },
    /// Removes an element from the set.
    Take {
        element: String,
    },
    /// Submits a batch job or a service.
    Submit {
        job: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Ok,
    /// The call was rejected, and certainly had no effect.
    Fail,
    /// There was no response, or the response leaves the outcome open.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    Begin,
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskKind {
    /// Exits immediately, in the custom executor.
    Short,
    /// Runs until it is killed, in the custom executor.
    Victim,
    /// A shell command that exits immediately.
    Command,
    /// A shell command that must survive all faults.
    Long,
}

/// A status update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    pub task: String,
    pub state: String,
    /// The UUID in Base64, or `None` for reconciliation responses and updates that the master
    /// generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub source: String,
}

/// An observation after the last fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "fact", rename_all = "snake_case")]
pub enum Fact {
    /// The last fault has ended.
    FaultsOver,
    /// Whether the cluster became idle in time.
    Settled { ok: bool, detail: String },
    /// A member's registry.
    Digest { index: u64, digest: String },
    /// How long a new member took from its addition to its vote, and how long the line between two
    /// zones needs for the state alone.
    CaughtUp { took_ms: u64, link_ms: u64 },
    /// A task start that an executor or the task itself has recorded.
    Start { task: String, pid: u32, at: u64 },
    /// The process of a long-lived task at the end.
    Alive { task: String, pid: u32, alive: bool },
    /// The elements of a set.
    Elements {
        family: String,
        elements: Vec<String>,
    },
    /// The tasks that a scheduler believes to be running at its final reconciliation.
    Believed { tasks: Vec<String> },
    /// The active objects as seen by a scheduler that did not reconcile, and as recorded in the
    /// registry.
    View {
        believed: BTreeSet<String>,
        recorded: BTreeSet<String>,
    },
    /// The live tasks before the final kills, according to the masters and to the agents.
    Placements {
        masters: BTreeSet<String>,
        agents: BTreeSet<String>,
    },
    /// A batch job that was accepted.
    Job {
        name: String,
        state: String,
        /// How often each of its tasks started.
        starts: Vec<usize>,
        /// Whether the job started before a task of a job that it depends on.
        started_early: bool,
    },
    /// The results of a pipeline were read back, or were not available in the end.
    Results {
        name: String,
        problem: Option<String>,
    },
    /// A batch job that competed for the shared agents.
    Competitor(Competitor),
    /// The policy of the job queue, and the number of users with recorded usage.
    Queue { order: String, users: usize },
    /// The number of instances of a service.
    Service {
        name: String,
        wanted: u64,
        /// Running tasks, according to the masters.
        reported: u64,
        /// The number of processes with the latest version.
        current: u64,
        /// The number of processes with previous versions.
        outdated: u64,
    },
    /// A third-party scheduler's own verdict.
    Client {
        ok: bool,
        finished: u64,
        detail: String,
    },
    /// A count of events that are not recorded individually.
    Count { what: String, count: u64 },
    /// A log line that must never occur.
    LogLine { line: String },
}

/// The result of a batch job that may have been evicted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Competitor {
    pub name: String,
    pub gang: bool,
    pub preemptible: bool,
    pub state: String,
    /// Why the job is waiting or has failed, according to the masters.
    pub reason: String,
    /// The number of failures that count towards its retries.
    pub failures: u64,
    /// For each task, the numbers of the attempts that started.
    pub started: Vec<Vec<u32>>,
    /// For each task, the numbers of the attempts that completed their work.
    pub finished: Vec<Vec<u32>>,
}

/// Appends to the file from any thread. Cheap to clone.
#[derive(Debug, Clone)]
pub struct History {
    lines: mpsc::Sender<Option<Record>>,
    calls: Arc<AtomicU64>,
    completed: Arc<AtomicU64>,
    writer: Arc<Mutex<Option<JoinHandle<Result<()>>>>>,
}

impl History {
    /// Starts a new file.
    pub fn create(dir: &Path) -> Result<Self> {
        let path = dir.join(FILE);
        let file = File::create(&path).with_context(|| path.display().to_string())?;
        let (lines, inbox) = mpsc::channel();
        let writer = std::thread::Builder::new()
            .name("history".to_owned())
            .spawn(move || write(file, &inbox))?;
        Ok(History {
            lines,
            calls: Arc::default(),
            completed: Arc::default(),
            writer: Arc::new(Mutex::new(Some(writer))),
        })
    }

    /// Records an event at the current time.
    pub fn note(&self, by: &str, what: What) {
        let record = Record {
            at: clock::now(),
            by: by.to_owned(),
            what,
        };
        // The writer ends only with an error, which `close` reports.
        drop(self.lines.send(Some(record)));
    }

    /// Records the start of a call and returns its number.
    pub fn invoke(&self, by: &str, op: Op) -> u64 {
        let call = self.calls.fetch_add(1, Ordering::Relaxed);
        self.note(by, What::Invoke { call, op });
        call
    }

    /// Records the end of a call.
    pub fn complete(&self, by: &str, call: u64, end: &Ended, read: Option<Registers>) {
        self.completed.fetch_add(1, Ordering::Relaxed);
        let what = What::Complete {
            call,
            outcome: end.outcome,
            status: end.status,
            error: end.error.clone(),
            read,
        };
        self.note(by, what);
    }

    /// Records an observation of the final state.
    pub fn fact(&self, by: &str, fact: Fact) {
        self.note(by, What::Final { fact });
    }

    /// Returns the numbers of calls that have started and ended so far.
    pub fn calls(&self) -> (u64, u64) {
        let load = |n: &AtomicU64| n.load(Ordering::Relaxed);
        (load(&self.calls), load(&self.completed))
    }

    /// Flushes the remaining lines. Later records are lost.
    pub fn close(&self) -> Result<()> {
        drop(self.lines.send(None));
        let mut writer = self.writer.lock();
        let writer = writer.take();
        match writer.map(JoinHandle::join) {
            Some(Ok(result)) => result.context("the history could not be written"),
            Some(Err(_)) => anyhow::bail!("the writer of the history panicked"),
            None => Ok(()),
        }
    }
}

/// How a call ended.
#[derive(Debug, Clone)]
pub struct Ended {
    pub outcome: Outcome,
    pub status: Option<u16>,
    pub error: String,
}

fn write(file: File, inbox: &mpsc::Receiver<Option<Record>>) -> Result<()> {
    let mut out = BufWriter::new(file);
    loop {
        match inbox.recv_timeout(FLUSH) {
            Ok(Some(record)) => {
                serde_json::to_writer(&mut out, &record)?;
                out.write_all(b"\n")?;
            }
            Err(mpsc::RecvTimeoutError::Timeout) => out.flush()?,
            Ok(None) | Err(mpsc::RecvTimeoutError::Disconnected) => return Ok(out.flush()?),
        }
    }
}

/// Reads a whole history, in the order of its times.
pub fn read(dir: &Path) -> Result<Vec<Record>> {
    let mut records = read_file(&dir.join(FILE))?;
    let client = dir.join(CLIENT_FILE);
    if client.exists() {
        records.extend(read_file(&client)?);
    }
    records.sort_by_key(|r: &Record| r.at);
    Ok(records)
}

fn read_file(path: &Path) -> Result<Vec<Record>> {
    let file = File::open(path).with_context(|| path.display().to_string())?;
    let mut records = Vec::new();
    let mut lines = BufReader::new(file).lines().enumerate().peekable();
    while let Some((number, line)) = lines.next() {
        let line = line?;
        match serde_json::from_str(&line) {
            Ok(record) => records.push(record),
            // A run that was killed may have left half a line.
            Err(_) if lines.peek().is_none() => {}
            Err(e) => anyhow::bail!("{}:{}: {e}", path.display(), number + 1),
        }
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let history = History::create(dir.path()).unwrap();
        let op = Op::Write {
            key: "w/a".to_owned(),
            value: 7,
        };
        let call = history.invoke("operator-0", op.clone());
        let end = Ended {
            outcome: Outcome::Unknown,
            status: Some(503),
            error: "no leader".to_owned(),
        };
        history.complete("operator-0", call, &end, None);
        history.close().unwrap();
        let path = dir.path().join(FILE);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text + "{\"at\":").unwrap();
        let records = read(dir.path()).unwrap();
        assert_eq!(records.len(), 2);
        assert_eq!(records[0].what, What::Invoke { call, op });
    }
}
