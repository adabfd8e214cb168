//! Finds and calls the OCI runtimes crun and runc.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use serde::{Deserialize, Serialize};

use crate::container::{Account, WindowSize};
use crate::error::Error;
use crate::programs;

/// crun is preferred, because it starts containers in half the time.
const DEFAULTS: [&str; 2] = ["crun", "runc"];

/// An OCI runtime and its state directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runtime {
    pub program: PathBuf,
    /// The runtime's `--root`, ideally in a directory that a reboot clears.
    pub state_dir: PathBuf,
}

impl Runtime {
    /// Finds the named runtime, or by default crun, then runc.
    pub fn find(named: Option<&Path>, state_dir: PathBuf) -> Result<Self, Error> {
        let program = match named {
            None => programs::find(&DEFAULTS).ok_or(Error::NoRuntime)?,
            Some(name) => named_program(name).ok_or_else(|| Error::UnknownRuntime(name.into()))?,
        };
        Ok(Self { program, state_dir })
    }

    /// Returns whether the runtime can start a container in its caller's cgroup.
    pub fn can_skip_cgroups(&self) -> bool {
        self.is_crun()
    }

    /// Asks the runtime whether it can honour [`ExecRequest::cgroup`]. Older versions cannot.
    pub fn can_exec_in_child_cgroup(&self) -> io::Result<bool> {
        let mut command = Command::new(&self.program);
        let help = command
            .args(["exec", "--help"])
            .stdin(Stdio::null())
            .output()?;
        let help = String::from_utf8_lossy(&help.stdout);
        Ok(help.split([' ', '=']).any(|word| word == "--cgroup"))
    }

    pub(crate) fn is_crun(&self) -> bool {
        let name = self.program.file_name().unwrap_or_default();
        name.to_string_lossy().contains("crun")
    }

    /// Runs a runtime command. Errors are read from a log file, because the container keeps the
    /// runtime's output open.
    pub(crate) fn run(
        &self,
        log: &Path,
        flags: &[&str],
        arguments: &[&OsStr],
        dir: &Path,
        input: Stdio,
    ) -> Result<(), Error> {
        let what = arguments.first().copied().unwrap_or_default().display();
        let failed = |error| Error::io(format!("run {} {what}", self.program.display()), error);
        match fs::remove_file(log) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed(error));
            }
            _ => {}
        }
        let status = Command::new(&self.program)
            .arg("--root")
            .arg(&self.state_dir)
            .arg("--log")
            .arg(log)
            .args(["--log-format", "json"])
            .args(flags)
            .args(arguments)
            .current_dir(dir)
            .stdin(input)
            .status();
        let status = status.map_err(failed)?;
        if status.success() {
            return Ok(());
        }
        let text = fs::read_to_string(log).unwrap_or_default();
        Err(Error::Runtime {
            program: self.program.clone(),
            command: what.to_string(),
            message: cause(&text, status),
        })
    }
}

/// Resolves a path, a binary name, or a runtime name from Docker's configuration.
fn named_program(name: &Path) -> Option<PathBuf> {
    let text = name.to_str()?;
    let binary = match text {
        "io.containerd.runc.v1" | "io.containerd.runc.v2" => "runc",
        "nvidia" => "nvidia-container-runtime",
        "kata" => "kata-runtime",
        other => other,
    };
    programs::find(&[binary])
}

/// Returns the last error in a log of JSON lines.
fn cause(log: &str, status: ExitStatus) -> String {
    #[derive(Deserialize)]
    struct Line {
        msg: String,
        #[serde(default)]
        level: String,
    }
    let lines = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Line>(line).ok());
    let mut errors =
        lines.filter(|line| !["warning", "info", "debug"].contains(&line.level.as_str()));
    match errors.next_back() {
        Some(line) => line.msg,
        None => status.to_string(),
    }
}

/// A container that is created but not started.
#[derive(Debug)]
pub struct Created {
    /// The PID in the host's namespace.
    pub pid: u32,
    /// The master side of its terminal, if it has one.
    pub terminal: Option<OwnedFd>,
}

/// A command to run in a running container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecRequest {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// Variables that are added to the container's.
    pub environment: Vec<(String, String)>,
    /// The working directory, which defaults to the container's.
    pub working_dir: Option<PathBuf>,
    /// The user, which defaults to the container's.
    pub account: Option<Account>,
    /// If set, the command gets a terminal, whose master side is sent to the socket in the
    /// request's directory: see [`crate::console`].
    pub terminal: Option<WindowSize>,
    /// The name of an existing child of the container's cgroup, in which the command runs.
    #[serde(default)]
    pub cgroup: Option<String>,
    /// A directory for this request's files.
    #[serde(rename = "folder")]
    pub dir: PathBuf,
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn error_is_taken_from_the_runtime_log() {
        let log = r#"{"level":"warning","msg":"old"}
            {"msg":"no such file","level":"error","time":"now"}
            {"level":"debug","msg":"bye"}"#;
        let status = ExitStatus::from_raw(256);
        assert_eq!(cause(log, status), "no such file");
        assert_eq!(cause("", status), "exit status: 1");
    }

    #[test]
    fn runtimes_are_found_by_name_or_path() {
        let find = |name: &str| Runtime::find(Some(Path::new(name)), "/run/x".into());
        assert_eq!(find("/bin/sh").unwrap().program, Path::new("/bin/sh"));
        assert!(find("sh").unwrap().program.is_absolute());
        let error = find("no-such-runtime").unwrap_err().to_string();
        assert!(error.contains("'no-such-runtime'"), "{error}");
    }
}
