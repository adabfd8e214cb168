//! A command of the user. It has its own process group, so that Ctrl-C does not interrupt a repair.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::context::{progress, until};

const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A command whose process group is killed if it is dropped while it runs.
#[derive(Debug)]
pub struct Child(std::process::Child);

impl Child {
    /// Starts a command. Its output goes to stderr, because stdout is for the report.
    ///
    /// # Errors
    /// Fails if the program cannot be executed.
    pub fn start(command: &mut Command) -> Result<Self> {
        Self::spawn(command.stdout(std::io::stderr()))
    }

    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        command.stdin(Stdio::null()).process_group(0);
        let child = command.spawn().map(Self);
        child.with_context(|| format!("cannot run {}", command.get_program().display()))
    }

    /// Returns the exit status, if it has exited.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        self.0
            .try_wait()
            .expect("nothing else waits for this child")
    }

    /// Returns the exit status, or `None` after the timeout.
    pub(crate) async fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        tokio::time::timeout(timeout, until(|| self.status().is_some()))
            .await
            .ok()?;
        self.status()
    }

    /// Sends SIGTERM, and SIGKILL a few seconds later.
    pub(crate) async fn stop(mut self) {
        self.signal(Signal::TERM);
        self.wait(STOP_TIMEOUT).await;
    }

    fn signal(&mut self, signal: Signal) {
        if self.status().is_none()
            && let Err(error) = kill_process_group(Pid::from_child(&self.0), signal)
        {
            progress(&format!(
                "warning: cannot stop process {}: {error}",
                self.0.id()
            ));
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}
