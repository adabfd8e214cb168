//! The stage between the launcher and a command: it takes on the limits, gives up root for good,
//! then becomes the command. A process of its own, because the launcher must keep the right to
//! write the status.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::{BECOME, inside};
use crate::containerizer::run_dir::{LaunchInfo, RunDir};
use crate::mounts;

/// Starts the command, in a process group of its own.
pub(super) fn spawn(info: &LaunchInfo, spec_path: &Path) -> Result<u32, String> {
    enter_sandbox(info)?;
    let account = info.account.as_ref();
    // Who has more than one group needs a stage that takes them on.
    let is_usual = account.is_none_or(|account| account.groups == [account.gid]);
    let mut command = if is_usual && info.rlimits.is_empty() {
        let mut command = command_of(info);
        if let Some(account) = account {
            command.uid(account.uid).gid(account.gid);
        }
        command
    } else {
        // Still root: the container's environment must not reach this stage's loader.
        let mut command = Command::new("/proc/self/exe");
        command
            .args(&info.launcher_arguments)
            .arg(BECOME)
            .arg(spec_path);
        command
    };
    command.stdin(Stdio::null()).process_group(0);
    // The child is waited for together with everything it leaves behind.
    match command.spawn() {
        Ok(child) => Ok(child.id()),
        Err(error) => Err(format!("Failed to execute '{}': {error}", info.program)),
    }
}

/// Done before the change of user, who may not be allowed to traverse the directories above.
fn enter_sandbox(info: &LaunchInfo) -> Result<(), String> {
    std::env::set_current_dir(&info.directory).map_err(|error| {
        let sandbox = info.directory.display();
        format!("Failed to enter the sandbox {sandbox}: {error}")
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

/// Relative programs are found in the sandbox or in the container's `PATH`, as execvp does
/// after the change of directory.
fn program_path(info: &LaunchInfo) -> PathBuf {
    let program = Path::new(&info.program);
    if info.program.contains('/') {
        return program.to_path_buf();
    }
    let path = info.environment.iter().rfind(|(name, _)| name == "PATH");
    let folders = path.map(|(_, value)| value.as_str()).unwrap_or_default();
    folders
        .split(':')
        .map(|folder| Path::new(".").join(folder).join(program))
        .find(|candidate| candidate.is_file())
        .unwrap_or_else(|| program.to_path_buf())
}

/// Returns only on failure.
pub(super) fn become_command(spec_path: &Path) -> String {
    let info = match RunDir::of_spec(spec_path).read_spec() {
        Ok(info) => info,
        Err(error) => return format!("cannot read {}: {error}", spec_path.display()),
    };
    if let Err(message) = enter_sandbox(&info) {
        return message;
    }
    if let Err(message) = info.rlimits.iter().try_for_each(|limit| limit.set()) {
        return message;
    }
    if let Some(account) = &info.account
        && let Err(error) = account.take_on()
    {
        return format!("cannot become user {}: {error}", account.uid);
    }
    let error = command_of(&info).exec();
    format!("Failed to execute '{}': {error}", info.program)
}

/// Becomes a command beside a container, in a session of its own. Returns only on failure.
pub(super) fn begin_session(spec_path: &Path) -> String {
    if let Err(error) = rustix::process::setsid() {
        return format!("cannot begin a session: {error}");
    }
    let terminal = io::stdin();
    if rustix::termios::isatty(&terminal)
        && let Err(error) = rustix::process::ioctl_tiocsctty(&terminal)
    {
        return format!("cannot take the terminal: {error}");
    }
    // It sees what its container sees.
    if let Ok(info) = RunDir::of_spec(spec_path).read_spec() {
        if let Some(inside) = &info.inside {
            return inside::run(inside, info.group.as_ref(), spec_path);
        }
        if let Err(error) = mounts::protect(&info.read_only, &info.directory) {
            return error;
        }
    }
    become_command(spec_path)
}
