//! A command of the user. It has its own process group, so that Ctrl-C does not interrupt a repair.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};
use tokio::time::{sleep, timeout};

use crate::context::{progress, until};

const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_POLL: Duration = Duration::from_millis(50);
/// The variable that identifies the descendants of a command, even outside its process group.
const MARK: &str = "DRILL_COMMAND_ID";

/// What becomes of the processes that a command leaves in its group when it exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leftovers {
    /// They keep running, like a master that a repair has started.
    Kept,
    Killed,
}

/// A command whose process group is killed if it is dropped while it runs.
#[derive(Debug)]
pub struct Child {
    process: std::process::Child,
    leftovers: Leftovers,
    /// The entry that all descendants inherit in their environment, if they are to be killed too.
    mark: Option<String>,
}

impl Child {
    /// Starts a command, none of whose processes outlives the drill. Its output goes to stderr,
    /// because stdout is for the report.
    ///
    /// # Errors
    /// Fails if the program cannot be executed.
    pub fn start(command: &mut Command) -> Result<Self> {
        let id = uuid::Uuid::new_v4().to_string();
        command.stdout(std::io::stderr()).env(MARK, &id);
        let mut child = Self::spawn(command, Leftovers::Killed)?;
        child.mark = Some(format!("{MARK}={id}"));
        Ok(child)
    }

    fn spawn(command: &mut Command, leftovers: Leftovers) -> Result<Self> {
        let process = command.stdin(Stdio::null()).process_group(0).spawn();
        Ok(Self {
            process: process
                .with_context(|| format!("cannot run {}", command.get_program().display()))?,
            leftovers,
            mark: None,
        })
    }

    /// Returns the exit status, if it has exited.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        let status = self.process.try_wait();
        status.expect("nothing else waits for this child")
    }

    /// Sends SIGTERM, and SIGKILL a few seconds later.
    pub(crate) async fn stop(mut self) {
        self.signal(Signal::TERM);
        let exited = async {
            while self.status().is_none() || !self.descendants().is_empty() {
                sleep(STOP_POLL).await;
            }
        };
        if timeout(STOP_TIMEOUT, exited).await.is_err() {
            progress("warning: killing the processes of the command that have survived SIGTERM");
        }
    }

    /// Returns the running processes that have the mark. Those of other users are unreadable.
    fn descendants(&self) -> Vec<Pid> {
        let Some(mark) = &self.mark else {
            return Vec::new();
        };
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let marked = entries.filter_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let environment = std::fs::read(entry.path().join("environ")).ok()?;
            let mut variables = environment.split(|it| *it == 0);
            variables.any(|it| it == mark.as_bytes()).then_some(pid)
        });
        marked.collect()
    }

    fn signal(&mut self, signal: Signal) {
        if self.leftovers == Leftovers::Kept && self.status().is_some() {
            return;
        }
        let group = Pid::from_child(&self.process);
        let mut outside = self.descendants();
        outside.retain(|it| getpgid(Some(*it)) != Ok(group));
        let results = outside.into_iter().map(|it| kill_process(it, signal));
        for result in [kill_process_group(group, signal)]
            .into_iter()
            .chain(results)
        {
            match result {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => progress(&format!(
                    "warning: cannot stop process {} or its children: {error}",
                    self.process.id()
                )),
            }
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// Runs a command, and returns its output. There is no exit status if it has exceeded the limit.
pub async fn run_to_end(
    command: &mut Command,
    leftovers: Leftovers,
    limit: Duration,
) -> Result<(Option<ExitStatus>, String)> {
    // A repair that printed to a closed terminal or pipe would die before it has finished.
    let log = tempfile::NamedTempFile::new()
        .context("cannot create a file for its output; set TMPDIR")?;
    command
        .stdout(log.as_file().try_clone()?)
        .stderr(log.as_file().try_clone()?);
    let mut child = Child::spawn(command, leftovers)?;
    let exited = timeout(limit, until(|| child.status().is_some())).await;
    let status = exited.ok().and_then(|()| child.status());
    drop(child);
    let output = std::fs::read(log.path()).context("cannot read its output")?;
    Ok((status, String::from_utf8_lossy(&output).into_owned()))
}
