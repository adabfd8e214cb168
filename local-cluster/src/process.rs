//! One process of the cluster.

use std::fs::OpenOptions;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

const EXIT_POLL: Duration = Duration::from_millis(5);
const PRINTED_LINES: usize = 40;

static PRINTS_LOGS: AtomicBool = AtomicBool::new(false);

/// Makes every [`Process`] print the end of its log when it is dropped.
///
/// A destructor cannot tell whether its test is returning an error, so it prints in every case. The
/// test runner shows the output only if the test has failed.
pub fn print_logs_on_drop() {
    PRINTS_LOGS.store(true, Ordering::Relaxed);
}

/// The memory and CPU usage of a process.
#[derive(Debug, Clone, Copy)]
pub struct Usage {
    /// The resident memory, in MB of 1,000,000 bytes.
    pub resident_mb: f64,
    /// The CPU time since the process started.
    pub cpu_seconds: f64,
}

/// How a process is started.
#[derive(Debug, Clone)]
pub struct Spec {
    pub name: String,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The file to which its output is appended.
    pub log: PathBuf,
    /// Whether it runs in its own process group, so that Ctrl-C does not reach it.
    pub own_group: bool,
}

impl Spec {
    /// Appends arguments.
    #[must_use]
    pub fn args(mut self, arguments: impl IntoIterator<Item: ToString>) -> Self {
        let arguments = arguments.into_iter().map(|argument| argument.to_string());
        self.arguments.extend(arguments);
        self
    }

    /// Makes another command, such as `ip netns exec NAME`, start the program.
    pub fn wrap(&mut self, command: &[impl AsRef<str>]) {
        if let Some((wrapper, arguments)) = command.split_first() {
            let program = std::mem::replace(&mut self.program, wrapper.as_ref().into());
            let arguments = arguments.iter().map(|word| word.as_ref().to_owned());
            let arguments = arguments.chain([program.display().to_string()]);
            self.arguments.splice(..0, arguments);
        }
    }

    /// Starts the process.
    pub fn start(self) -> Result<Process> {
        let mut process = Process {
            name: self.name.clone(),
            spec: self,
            child: None,
        };
        process.start_again()?;
        Ok(process)
    }
}

/// A named process, which may or may not be running. It is killed when dropped.
#[derive(Debug)]
pub struct Process {
    pub name: String,
    pub spec: Spec,
    child: Option<Child>,
}

impl Process {
    /// Restarts the process after it has exited.
    pub fn start_again(&mut self) -> Result<()> {
        let spec = &self.spec;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&spec.log)
            .with_context(|| format!("cannot open the log {}", spec.log.display()))?;
        let mut command = Command::new(&spec.program);
        command
            .args(&spec.arguments)
            .envs(spec.environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        if spec.own_group {
            std::os::unix::process::CommandExt::process_group(&mut command, 0);
        }
        let child = command.spawn();
        self.child = Some(child.with_context(|| format!("cannot start {}", self.name))?);
        Ok(())
    }

    /// Returns the process ID, until the exit has been observed.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns the process's resource usage.
    pub fn usage(&self) -> Result<Usage> {
        let pid = self.pid().context("the process has exited")?;
        let process = procfs::process::Process::new(pid.try_into()?)?;
        let kilobytes = process.status()?.vmrss.context("the process has exited")?;
        let stat = process.stat()?;
        Ok(Usage {
            resident_mb: kilobytes as f64 * 1024.0 / 1e6,
            cpu_seconds: (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64,
        })
    }

    /// Returns the exit status if the process has exited.
    pub fn take_end(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else {
            return Ok(None);
        };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Waits until the process is no longer running.
    ///
    /// # Errors
    /// Fails if it still runs after the timeout.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while self.take_end()?.is_none() && self.child.is_some() {
            let name = &self.name;
            ensure!(
                Instant::now() < deadline,
                "timed out waiting for {name} to stop"
            );
            tokio::time::sleep(EXIT_POLL).await;
        }
        Ok(())
    }

    /// Makes an agent kill its tasks and exit, so that it leaves nothing behind. It blocks for at
    /// most the timeout, and is meant for destructors.
    pub fn shut_down_agent(&mut self, timeout: Duration) {
        // A paused agent is resumed so that it gets the signal. Signalling fails if it has exited.
        if self.signal(Signal::CONT).is_err() || self.signal(Signal::USR1).is_err() {
            return;
        }
        let deadline = Instant::now() + timeout;
        while matches!(self.take_end(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(EXIT_POLL);
        }
    }

    /// Returns an error with the last log line if the process has exited unexpectedly.
    pub fn check_runs(&mut self) -> Result<()> {
        match self.take_end()? {
            None => Ok(()),
            Some(status) => bail!("{} exited with {status}: {}", self.name, self.last_words()),
        }
    }

    /// Returns the process's log so far.
    pub fn log(&self) -> String {
        let log = std::fs::read(&self.spec.log).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    fn last_words(&self) -> String {
        let log = self.log();
        log.lines().last().unwrap_or("the log is empty").to_owned()
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// Fails if the process is not running.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid();
        let pid = pid.with_context(|| format!("{} is not running", self.name))?;
        signal_process(pid, signal)
            .with_context(|| format!("cannot send a signal to {}", self.name))
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Killing fails if the process has already exited.
        drop(self.kill());
        if PRINTS_LOGS.load(Ordering::Relaxed) {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(PRINTED_LINES)..].join("\n");
            eprintln!(
                "---- last lines of {} ----\n{tail}",
                self.spec.log.display()
            );
        }
    }
}

/// Sends a signal to a process.
///
/// # Errors
/// Fails if there is no process with this ID.
pub fn signal_process(pid: u32, signal: Signal) -> Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    Ok(kill_process(pid.context("no process id")?, signal)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(dir: &std::path::Path, script: &str) -> Process {
        let launcher = crate::Launcher::new("/bin/sh".into(), dir).variable("WORD", "last");
        let spec = launcher.process("shell").args(["-c", script]);
        spec.start().unwrap()
    }

    #[test]
    fn unexpected_exit_is_reported_with_the_last_log_line() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = shell(dir.path(), "echo first; echo $WORD; exit 3");
        let deadline = Instant::now() + Duration::from_secs(20);
        let error = loop {
            match process.check_runs() {
                Err(error) => break error.to_string(),
                Ok(()) => assert!(Instant::now() < deadline, "it does not end"),
            }
            std::thread::sleep(Duration::from_millis(2));
        };
        assert_eq!(error, "shell exited with exit status: 3: last");
        assert!(process.signal(Signal::TERM).is_err());
        process.start_again().unwrap();
        assert!(process.pid().is_some());
    }

    #[test]
    fn a_killed_process_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = shell(dir.path(), "sleep 60");
        let pid = process.pid().unwrap();
        process.kill().unwrap();
        assert!(signal_process(pid, Signal::TERM).is_err());
        process.check_runs().unwrap();
    }
}
