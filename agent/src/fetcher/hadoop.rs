//! Downloads a file or a directory with the machine's Hadoop client (Mesos: src/hdfs/hdfs.cpp).

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use caprock_model::DurationMs;
use rustix::process::{Pid, Signal, kill_process};

use super::error::{DownloadError, Error};
use super::stall;
use crate::container::account;

/// The name under which the client saves a download.
const SAVED: &str = "download";
/// The prefixes of the variables that configure the agent, and may hold its secrets.
const AGENT_VARIABLES: [&str; 3] = ["CAPROCK_", "MESOS_", "LIBPROCESS_"];

/// Downloads a URI to `target`, by way of a temporary directory in `scratch`. The client refuses to
/// replace a file, and parses a local path as a URI, which the path of a sandbox need not be.
pub fn download(
    home: Option<&Path>,
    uri: &str,
    scratch: &Path,
    target: &Path,
    stall_timeout: Option<DurationMs>,
) -> Result<(), Error> {
    let directory = tempfile::tempdir_in(scratch);
    let directory = directory.map_err(|error| Error::file("write to", scratch, error))?;
    let program = program(home);
    let client = command(&program)
        .args(["fs", "-copyToLocal", uri, SAVED])
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|source| Error::NoHadoop { program, source })?;
    let pid = Pid::from_child(&client);
    let output = stall::watch(directory.path(), stall_timeout, || {
        client.wait_with_output()
    });
    if output.is_err() {
        // This fails only if the client has just exited.
        let _ = kill_process(pid, Signal::KILL);
    }
    let output = output?.map_err(DownloadError::Io)?;
    let printed = [output.stdout, output.stderr].concat();
    // This goes to the task's log. If that disk is full, the download reports the error.
    let _ = io::stderr().write_all(&printed);
    if !output.status.success() {
        return Err(Error::Hadoop {
            status: output.status,
            cause: cause(&String::from_utf8_lossy(&printed), uri),
        });
    }
    let saved = directory.path().join(SAVED);
    // An existing file is overwritten in place, because the cache holds a lock on it.
    let moved = if target.exists() {
        fs::copy(saved, target).map(drop)
    } else {
        fs::rename(saved, target)
    };
    moved.map_err(|error| Error::file("write", target, error))
}

/// Returns the client in `--hadoop-home`, or else in `HADOOP_HOME`, or else in the `PATH`.
fn program(home: Option<&Path>) -> PathBuf {
    let inherited = env::var_os("HADOOP_HOME").map(PathBuf::from);
    let homes = home.into_iter().chain(inherited.as_deref());
    // The client runs in another directory. This also skips an empty path.
    let mut homes = homes.filter_map(|it| std::path::absolute(it).ok());
    homes
        .next()
        .map_or_else(|| "hadoop".into(), |it| it.join("bin/hadoop"))
}

/// Prepares the client. It inherits the agent's environment, which names its configuration and its
/// JVM, but the task's user can read that.
fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let is_prefix = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        if AGENT_VARIABLES.iter().any(is_prefix) {
            command.env_remove(name);
        }
    }
    // The client's scripts find their files through this variable, so it has to match the flag.
    if let Some(home) = program.ancestors().nth(2) {
        command.env("HADOOP_HOME", home);
    }
    if let Some(user) = account::entry_of(rustix::process::getuid().as_raw()) {
        command
            .env("HOME", &user.dir)
            .env("USER", &user.name)
            .env("LOGNAME", &user.name);
    }
    command
}

/// Selects the line that explains a failure, and removes the URI's credentials from it. Warnings
/// may precede that line, and a usage text may follow it.
fn cause(printed: &str, uri: &str) -> String {
    let mut lines = printed.lines().filter(|line| !line.trim().is_empty());
    let own = lines.clone().find(|line| line.contains("copyToLocal: "));
    let line = own.or_else(|| lines.next_back()).unwrap_or("no output");
    let authority = uri.split('/').nth(2).unwrap_or_default();
    match authority.rfind('@') {
        Some(at) => line.replace(&authority[..=at], ""),
        None => line.to_owned(),
    }
}
