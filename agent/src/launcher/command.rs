//! Starts a plain command. If needed, an intermediate stage sets the rlimits, drops privileges and
//! execs the command. It is a separate process, because the launcher needs its privileges to write
//! the status.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::error::Error;
use super::group::Group;
use super::inside;
use crate::container::run_dir::{LaunchInfo, RunDir};
use crate::mounts;

/// The first argument of the intermediate stage.
pub(super) const BECOME: &str = "--become";

/// Starts the command, in a process group of its own.
pub(super) fn spawn(info: &LaunchInfo, spec_path: &Path) -> Result<u32, Error> {
    enter_sandbox(info)?;
    let account = info.account.as_ref();
    // Supplementary groups and rlimits need the intermediate stage.
    let has_one_group = account.is_none_or(|account| account.groups == [account.gid]);
    let mut command = if has_one_group && info.rlimits.is_empty() {
        let mut command = command_of(info);
        if let Some(account) = account {
            command.uid(account.uid).gid(account.gid);
        }
        command
    } else {
        // The intermediate stage still runs as root, so the container's environment must not reach
        // its dynamic loader.
        let mut command = Command::new("/proc/self/exe");
        command
            .args(&info.launcher_arguments)
            .arg(BECOME)
            .arg(spec_path);
        command
    };
    command.stdin(Stdio::null()).process_group(0);
    // The launcher reaps the child together with its orphans.
    match command.spawn() {
        Ok(child) => Ok(child.id()),
        Err(error) => Err(cannot_execute(info, error)),
    }
}

fn cannot_execute(info: &LaunchInfo, source: io::Error) -> Error {
    let program = info.program.clone();
    Error::Execute { program, source }
}

/// Enters the sandbox. This happens before switching users, because the task's user may not be
/// allowed to traverse the sandbox's parent directories.
fn enter_sandbox(info: &LaunchInfo) -> Result<(), Error> {
    std::env::set_current_dir(&info.directory).map_err(|error| {
        let sandbox = info.directory.display();
        Error::io(format!("enter the sandbox {sandbox}"), error)
    })
}

fn command_of(info: &LaunchInfo) -> Command {
    let mut command = Command::new(program_path(info));
    if let Some((name, rest)) = info.arguments.split_first() {
        command.arg0(name).args(rest);
    }
    command
        .env_clear()
        .envs(info.environment.iter().map(|(name, value)| (name, value)));
    command
}

/// Returns the program's path. Relative programs are found in the sandbox or in the container's
/// `PATH`, as execvp does after the change of directory.
fn program_path(info: &LaunchInfo) -> PathBuf {
    let program = Path::new(&info.program);
    if info.program.contains('/') {
        return program.to_path_buf();
    }
    let path = info.environment.iter().rfind(|(name, _)| name == "PATH");
    let dirs = path.map(|(_, value)| value.as_str()).unwrap_or_default();
    dirs.split(':')
        .map(|dir| Path::new(".").join(dir).join(program))
        .find(|candidate| candidate.is_file())
        .unwrap_or_else(|| program.to_path_buf())
}

/// Sets the rlimits, drops privileges and execs the command. Returns only on failure.
pub(super) fn become_command(spec_path: &Path) -> Error {
    match RunDir::of_spec(spec_path).read_spec() {
        Ok(info) => execute(&info),
        Err(error) => Error::spec(spec_path, error),
    }
}

fn execute(info: &LaunchInfo) -> Error {
    if let Err(error) = enter_sandbox(info) {
        return error;
    }
    if let Err(error) = info.rlimits.iter().try_for_each(|limit| limit.set()) {
        return error.into();
    }
    if let Some(account) = &info.account
        && let Err(error) = account.switch_to()
    {
        return Error::io(format!("switch to user {}", account.uid), error);
    }
    let error = command_of(info).exec();
    cannot_execute(info, error)
}

/// Execs a session's command in a new session. Returns only on failure.
pub(super) fn begin_session(spec_path: &Path) -> Error {
    if let Err(error) = rustix::process::setsid() {
        return Error::io("create a session", error);
    }
    let terminal = io::stdin();
    if rustix::termios::isatty(&terminal)
        && let Err(error) = rustix::process::ioctl_tiocsctty(&terminal)
    {
        return Error::io("set the controlling terminal", error);
    }
    match RunDir::of_spec(spec_path).read_spec() {
        Ok(info) => match &info.inside {
            Some(inside) => inside::run(inside, info.group.as_ref(), spec_path),
            None => execute_beside(&info),
        },
        Err(error) => Error::spec(spec_path, error),
    }
}

/// Execs the check of a plain container in a new session. Returns only on failure.
pub(super) fn begin_check() -> Error {
    if let Err(error) = rustix::process::setsid() {
        return Error::io("create a session", error);
    }
    match serde_json::from_reader(io::stdin().lock()) {
        Ok(info) => execute_beside(&info),
        Err(error) => Error::io("read the check", error),
    }
}

/// Execs a command with the limits of a plain container, and its view of the file system.
fn execute_beside(info: &LaunchInfo) -> Error {
    if let Some(paths) = &info.group
        && let Err(error) = Group::open(paths).and_then(|group| group.join_plain())
    {
        return error;
    }
    match mounts::protect(&info.read_only, &info.directory) {
        Ok(()) => execute(info),
        Err(error) => error.into(),
    }
}
