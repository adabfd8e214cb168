//! Runs `--snapshot-command` for one file.

use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use caprock_model::DurationMs;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::process::{ChildStderr, Command};

/// How much of the end of the command's stderr is logged.
const STDERR_BYTES_MAX: usize = 1_024;
/// How long the rest of stderr is awaited. A background process may keep the pipe open.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error("cannot run /bin/sh: {0}")]
    Run(#[from] io::Error),
    #[error("{status}; its stderr ends with {stderr:?}")]
    Failed { status: ExitStatus, stderr: String },
    #[error("it was killed after {}; its stderr ends with {stderr:?}", DurationMs::from(*limit))]
    TimedOut { limit: Duration, stderr: String },
}

/// Kills a process group when it is dropped, so that no part of a pipeline outlives a timeout or
/// the master.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.0.map(|it| kill_process_group(it, Signal::KILL)) {
            tracing::debug!(%error, "cannot kill --snapshot-command");
        }
    }
}

/// Runs the command and waits for it. The path is passed in a variable, so no character in it
/// needs quoting.
pub(super) async fn run(command: &str, file: &Path, limit: Duration) -> Result<(), CommandError> {
    let mut child = Command::new("/bin/sh")
        .args(["-c", command])
        .env("SNAPSHOT_FILE", std::path::absolute(file)?)
        .env("SNAPSHOT_NAME", file.file_name().unwrap_or_default())
        // Programs such as rclone would report their own state to systemd as the master's.
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()?;
    let pid = child.id().and_then(|id| i32::try_from(id).ok());
    let mut group = Group(pid.and_then(Pid::from_raw));
    let (mut pipe, mut tail) = (child.stderr.take(), Vec::new());
    let finished = tokio::time::timeout(limit, async {
        tokio::select! {
            status = child.wait() => status,
            () = read_tail(&mut pipe, &mut tail) => child.wait().await,
        }
    });
    let status = finished.await.ok().transpose()?;
    if status.is_some() {
        // The ID of a process that has been reaped may be reused.
        group.0 = None;
    }
    drop(group);
    if status.is_some_and(|it| it.success()) {
        return Ok(());
    }
    drop(tokio::time::timeout(STDERR_TIMEOUT, read_tail(&mut pipe, &mut tail)).await);
    let stderr = String::from_utf8_lossy(&tail).trim().to_owned();
    Err(match status {
        Some(status) => CommandError::Failed { status, stderr },
        None => CommandError::TimedOut { limit, stderr },
    })
}

/// Reads the pipe to its end, and keeps the last bytes.
async fn read_tail(pipe: &mut Option<ChildStderr>, tail: &mut Vec<u8>) {
    let Some(pipe) = pipe else {
        return;
    };
    tail.reserve(2 * STDERR_BYTES_MAX);
    while pipe.read_buf(tail).await.is_ok_and(|count| count > 0) {
        tail.drain(..tail.len().saturating_sub(STDERR_BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn path_is_not_interpreted_by_the_shell() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a b; $(false)'");
        let command = r#"printf %s "$SNAPSHOT_NAME" > "$SNAPSHOT_FILE""#;
        run(command, &file, LIMIT).await.unwrap();
        assert_eq!(std::fs::read_to_string(file).unwrap(), "a b; $(false)'");
    }

    #[tokio::test]
    async fn failure_has_the_status_and_the_end_of_a_long_stderr() {
        let command = "seq 100000 >&2; echo denied >&2; exit 3";
        let error = run(command, Path::new("/f"), LIMIT).await.unwrap_err();
        let text = error.to_string();
        assert!(text.starts_with("exit status: 3"), "{text}");
        assert!(text.ends_with("denied\"") && text.len() < 1_500, "{text}");
    }

    #[tokio::test]
    async fn timeout_kills_the_children_of_the_shell() {
        let command = "sleep 600 & echo $! >&2; wait";
        let ran = run(command, Path::new("/f"), Duration::from_secs(2)).await;
        let Err(CommandError::TimedOut { stderr: pid, .. }) = ran else {
            panic!("{ran:?}");
        };
        let path = format!("/proc/{}/cmdline", pid.parse::<u32>().unwrap());
        assert_eq!(std::fs::read_to_string(path).unwrap_or_default(), "");
    }
}
