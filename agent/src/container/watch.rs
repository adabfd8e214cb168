//! Waits for a launcher that a previous agent started. It is not a child of this process, but its
//! pidfd becomes readable when it exits.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::run_dir::{Found, Processes, RunDir};

/// Maximum time between a launcher taking its lock and recording its PIDs.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const START_POLL: Duration = Duration::from_millis(5);

/// A handle to a running launcher.
#[derive(Debug)]
pub struct Watch {
    pidfd: AsyncFd<OwnedFd>,
    pub processes: Processes,
}

impl Watch {
    /// Opens the container's launcher if it is running, and otherwise returns the container's
    /// state.
    pub async fn open(run: &RunDir) -> Result<Watch, Found> {
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            match run.probe() {
                Found::Alive(Some(processes)) => match open_pidfd(processes.launcher) {
                    // The launcher was still running after the pidfd was opened, so its PID was not
                    // reused.
                    Ok(pidfd) if matches!(run.probe(), Found::Alive(_)) => {
                        return Ok(Watch { pidfd, processes });
                    }
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(pid = processes.launcher, %error, "cannot open a pidfd");
                    }
                },
                Found::Alive(None) => {}
                ended => return Err(ended),
            }
            if tokio::time::Instant::now() > deadline {
                return Err(Found::Unknown);
            }
            tokio::time::sleep(START_POLL).await;
        }
    }

    /// Waits for the launcher to exit.
    pub async fn ended(&self) -> io::Result<()> {
        self.pidfd.readable().await.map(|_| ())
    }
}

#[expect(
    deprecated,
    reason = "an OwnedFd keeps the descriptor open; the new form is unsafe"
)]
fn open_pidfd(pid: u32) -> io::Result<AsyncFd<OwnedFd>> {
    let pid = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    AsyncFd::with_interest(pidfd, Interest::READABLE)
}
