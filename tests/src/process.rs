//! A cluster process for tests. Operations that should not fail on this machine panic instead of
//! returning a result.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Result;
use caprock_local_cluster::{EVERYWHERE, Launcher, Spec};

use crate::evidence;
use crate::wait::eventually;

pub use caprock_local_cluster::{Signal, signal_process};

/// How long an agent may take to kill its tasks at the end of a test.
pub const AGENT_SHUTDOWN: Duration = Duration::from_secs(10);
/// How long followers and gateways queue calls while there is no leader. On a busy machine, an
/// election may take longer than the default of 5 seconds.
const HOLD: &str = "30secs";

/// Returns the binary under test: `CAPROCK` if it is set, or else the one that cargo built with
/// this test.
///
/// # Panics
/// Panics if there is no binary.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("CAPROCK") {
        return path.into();
    }
    let test = std::env::current_exe().expect("a running test has an executable");
    // `caprock-load` is beside the binary, and tests are in `build/PACKAGE/HASH/out` below it.
    let mut paths = test
        .ancestors()
        .skip(1)
        .take(5)
        .map(|dir| dir.join("caprock"));
    paths
        .find(|path| path.is_file())
        .expect("no caprock binary: run `cargo build --workspace --bins` first")
}

/// Returns the launcher of the binary under test, for a cluster in this directory. Its processes
/// are open, unless they get `--tls=require` or the test calls [`Launcher::closed`].
pub fn launcher(dir: &Path) -> Launcher {
    evidence::print_logs();
    Launcher::new(binary(), dir)
        .open_to(EVERYWHERE)
        .variable("CAPROCK_LOG", "info")
        .variable("CAPROCK_HOLD", HOLD)
        // Tests of limits ask for them. Others start Java or Python in tasks of a few MB.
        .variable("CAPROCK_ISOLATION", "posix/cpu,posix/mem")
}

/// A started process. It is killed when dropped, and the end of its log is printed if the test
/// failed.
#[derive(Debug)]
pub struct Process {
    pub port: u16,
    process: caprock_local_cluster::Process,
}

impl Process {
    /// Starts `caprock ARGUMENTS`; its output goes to `<dir>/<name>.log`.
    pub fn start(dir: &Path, name: &str, port: u16, arguments: Vec<String>) -> Result<Self> {
        Self::launch(launcher(dir).process(name).args(arguments), port)
    }

    /// Starts a process that listens on this port.
    pub fn launch(spec: Spec, port: u16) -> Result<Self> {
        let process = spec.start()?;
        Ok(Self { port, process })
    }

    /// Sets or adds a flag for the next start.
    pub fn set_flag(&mut self, flag: &str) {
        let (name, _) = flag.split_once('=').unwrap_or((flag, ""));
        let arguments = &mut self.process.spec.arguments;
        arguments.retain(|given| given.split_once('=').map_or(&**given, |(name, _)| name) != name);
        arguments.push(flag.to_owned());
    }

    /// Makes the next start run this shell command first, such as `ulimit -n 256`.
    pub fn prepare_with(&mut self, preparation: &str) {
        let prepared = format!("{preparation} && exec \"$0\" \"$@\"");
        self.process.spec.wrap(&["/bin/sh", "-c", &prepared]);
    }

    /// Returns its `host:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Sends SIGKILL, as if the machine had lost power.
    pub fn kill(&mut self) {
        let killed = self.process.kill();
        killed.expect("an own child can be killed");
    }

    /// Sends a signal to the running process.
    pub fn signal(&self, signal: Signal) {
        let sent = self.process.signal(signal);
        sent.expect("a running child can be signalled");
    }

    /// Waits for the exit of a process that was told to stop.
    pub async fn ended(&mut self) -> ExitStatus {
        let what = format!("the exit of {}", self.name);
        eventually(&what, async || {
            let end = self.process.take_end().map_err(|e| e.to_string())?;
            end.ok_or_else(|| "still running".to_owned())
        })
        .await
    }

    /// Sends SIGTERM.
    pub fn request_stop(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGTERM, and returns the exit status.
    pub async fn stop(&mut self) -> ExitStatus {
        self.request_stop();
        self.ended().await
    }
}

impl Deref for Process {
    type Target = caprock_local_cluster::Process;

    fn deref(&self) -> &Self::Target {
        &self.process
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.process
    }
}
