//! The processes of a run, which are started, killed, paused, and restarted when they exit.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use caprock_local_cluster::{Process, Signal, Spec};
use parking_lot::Mutex;

use crate::history::{History, What};
use crate::net::Net;

/// The delay before a process that exited by itself is restarted.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);
/// How long to wait for a killed process.
const DEATH: Duration = Duration::from_secs(3);
/// Time for an agent to kill its tasks.
const SHUTDOWN: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Node {
    spec: Spec,
    process: Option<Process>,
    /// Whether it should be running, so that an unexpected exit causes a restart.
    wanted: bool,
    ended: Option<Instant>,
}

/// All processes by name. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Nodes {
    nodes: Arc<Mutex<BTreeMap<String, Node>>>,
    history: History,
    net: Net,
}

impl Nodes {
    /// Creates an empty set of processes.
    pub fn new(history: History, net: Net) -> Self {
        let nodes = Nodes {
            nodes: Arc::default(),
            history,
            net,
        };
        let watched = nodes.clone();
        tokio::spawn(async move {
            loop {
                watched.supervise();
                tokio::time::sleep(POLL).await;
            }
        });
        nodes
    }

    /// Adds a process, or changes how it is started, and starts it.
    pub fn add(&self, spec: Spec) -> Result<()> {
        let name = spec.name.clone();
        let mut nodes = self.nodes.lock();
        let node = nodes.entry(name.clone()).or_insert_with(|| Node {
            spec: spec.clone(),
            process: None,
            wanted: false,
            ended: None,
        });
        node.spec = spec;
        self.start_node(&name, node)
    }

    /// Starts a process again under its last command line.
    pub fn start(&self, name: &str) -> Result<()> {
        let mut nodes = self.nodes.lock();
        let node = nodes.get_mut(name).context("no such process")?;
        if node.process.is_some() {
            return Ok(());
        }
        self.start_node(name, node)
    }

    /// Changes the binary that a process runs from its next start on.
    pub fn set_program(&self, name: &str, old: &Path, new: &Path) {
        if let Some(node) = self.nodes.lock().get_mut(name) {
            let spec = &mut node.spec;
            // In a network namespace, the binary is an argument of the command that enters it.
            let old = old.display().to_string();
            for argument in spec.arguments.iter_mut().filter(|word| **word == old) {
                *argument = new.display().to_string();
            }
            if spec.program == Path::new(&old) {
                spec.program = new.to_owned();
            }
        }
    }

    /// Sets or removes an environment variable of a process, from its next start on.
    pub fn set_variable(&self, name: &str, variable: &str, value: Option<String>) {
        if let Some(node) = self.nodes.lock().get_mut(name) {
            let environment = &mut node.spec.environment;
            environment.retain(|(known, _)| known != variable);
            environment.extend(value.map(|value| (variable.to_owned(), value)));
        }
    }

    fn start_node(&self, name: &str, node: &mut Node) -> Result<()> {
        let process = node.spec.clone().start()?;
        let pid = process.pid().unwrap_or_default();
        self.net.know(pid, name);
        node.process = Some(process);
        node.wanted = true;
        node.ended = None;
        self.process_event(name, "started", pid, "");
        Ok(())
    }

    /// Sends SIGKILL, without restarting the process. Waits briefly for its exit, so that its port
    /// is free; it cannot exit while its disk is frozen.
    pub async fn kill(&self, name: &str) {
        let process = self.nodes.lock().get_mut(name).and_then(|node| {
            node.wanted = false;
            node.process.take()
        });
        let Some(mut process) = process else { return };
        let pid = process.pid().unwrap_or_default();
        self.net.forget(pid);
        // The process may have just exited.
        drop(process.signal(Signal::KILL));
        self.process_event(name, "killed", pid, "");
        if process.wait_for_exit(DEATH).await.is_err() {
            // Reap the process in the background.
            std::thread::spawn(move || drop(process));
        }
    }

    /// Sends SIGTERM and waits for the exit, then sends SIGKILL after the timeout.
    pub async fn stop(&self, name: &str, timeout: Duration) {
        self.expect_exit(name);
        self.signal(name, Signal::TERM);
        let started = Instant::now();
        while self.pid(name).is_some() {
            if started.elapsed() > timeout {
                let pid = self.pid(name).unwrap_or_default();
                self.process_event(name, "does not stop", pid, "SIGTERM had no effect in time");
                self.kill(name).await;
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Records that the process is about to exit by itself and must not be restarted.
    pub fn expect_exit(&self, name: &str) {
        if let Some(node) = self.nodes.lock().get_mut(name) {
            node.wanted = false;
        }
    }

    /// Shuts an agent down with its tasks, and forgets it.
    pub async fn remove(&self, name: &str) {
        self.expect_exit(name);
        self.signal(name, Signal::USR1);
        let started = Instant::now();
        while self.pid(name).is_some() && started.elapsed() < SHUTDOWN {
            tokio::time::sleep(POLL).await;
        }
        self.kill(name).await;
        self.nodes.lock().remove(name);
    }

    /// Sends a signal to the process if it is running.
    pub fn signal(&self, name: &str, signal: Signal) {
        let nodes = self.nodes.lock();
        if let Some(process) = nodes.get(name).and_then(|node| node.process.as_ref()) {
            // The process may have just exited.
            drop(process.signal(signal));
        }
    }

    /// Returns the process ID while the process is running.
    pub fn pid(&self, name: &str) -> Option<u32> {
        self.nodes.lock().get(name)?.process.as_ref()?.pid()
    }

    /// Returns the sorted names with this prefix.
    pub fn names(&self, prefix: &str) -> Vec<String> {
        let nodes = self.nodes.lock();
        let names = nodes.keys().filter(|n| n.starts_with(prefix));
        names.cloned().collect()
    }

    /// Starts stopped processes and resumes paused ones.
    pub fn heal(&self) -> Result<()> {
        let names: Vec<String> = self.names("");
        for name in names {
            self.signal(&name, Signal::CONT);
            self.start(&name)?;
        }
        Ok(())
    }

    /// Stops all processes. Agents kill their tasks first.
    pub async fn end(&self) {
        for node in self.nodes.lock().values_mut() {
            node.wanted = false;
        }
        for name in self.names("") {
            self.signal(&name, Signal::CONT);
        }
        for name in self.names("agent") {
            self.signal(&name, Signal::USR1);
        }
        let started = Instant::now();
        let runs = |name: &String| self.pid(name).is_some();
        while self.names("agent").iter().any(runs) && started.elapsed() < SHUTDOWN {
            tokio::time::sleep(POLL).await;
        }
        for name in self.names("") {
            self.kill(&name).await;
        }
    }

    /// Records process exits, and restarts the processes that should be running.
    fn supervise(&self) {
        let mut nodes = self.nodes.lock();
        for (name, node) in nodes.iter_mut() {
            if let Some(process) = &mut node.process
                && let Some(pid) = process.pid()
                && let Ok(Some(status)) = process.take_end()
            {
                self.net.forget(pid);
                node.process = None;
                node.ended = Some(Instant::now());
                let event = if node.wanted { "died" } else { "stopped" };
                self.process_event(name, event, pid, &status.to_string());
            }
            let due = node.ended.is_some_and(|at| at.elapsed() > RESTART_PAUSE);
            if node.wanted
                && node.process.is_none()
                && due
                && let Err(error) = self.start_node(name, node)
            {
                self.process_event(name, "cannot be started", 0, &format!("{error:#}"));
                node.ended = Some(Instant::now());
            }
        }
    }

    fn process_event(&self, name: &str, event: &str, pid: u32, detail: &str) {
        let what = What::Process {
            event: event.to_owned(),
            pid,
            detail: detail.to_owned(),
        };
        self.history.note(name, what);
    }
}
