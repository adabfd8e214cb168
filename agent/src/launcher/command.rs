//! Starts a plain command. The launcher needs its privileges to write the status, so a short-lived
//! thread or a forked child enters the container's namespaces and becomes the task's user.

use std::io::{self, Write};
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use caprock_model::Protection;
use rustix::fs::{FileType, fstat};
use rustix::io::Errno;
use rustix::stdio::{stderr, stdin, stdout};

use super::children::wait_for;
use super::error::Error;
use super::group::{Group, enter_launchers};
use super::inside;
use super::namespaces::{Namespaces, fork_into};
use super::team_init::Lease;
use crate::container::account::Account;
use crate::container::run_dir::{LaunchInfo, RunDir};
use crate::container::view::View;
use crate::mounts;

/// Starts the command in its cgroup, and in a process group of its own. Returns its PID, and the
/// namespaces that `confine` has created for a confined container.
pub(super) fn spawn(
    info: &LaunchInfo,
    group: Option<&Group>,
    confine: impl FnOnce(&View) -> Result<Namespaces, Error> + Send,
) -> Result<(u32, Option<Namespaces>), Error> {
    // One thread creates the namespaces and starts the command, because a second one would cost as
    // much as all the mounts.
    let without_fork = || {
        let confine = || info.view.as_ref().map(confine).transpose();
        // All threads of a process share its rlimits.
        if !info.rlimits.is_empty() {
            return Ok((None, confine()?));
        }
        // With the CPU weight of a small task, the thread would keep the kernel's lock on all
        // mounts while it waits for a CPU.
        let namespaces = match group {
            Some(group) => group.enter_plain_after(confine)?,
            None => confine()?,
        };
        Ok((spawn_directly(info)?, namespaces))
    };
    let is_as_agent = info.account.is_none() && info.confinement.is_none() && info.view.is_none();
    let tried = match is_as_agent {
        true => without_fork(),
        false => in_thread(without_fork),
    };
    let spawned = tried.and_then(|(child, namespaces)| {
        let fork = || {
            group.map_or(Ok(()), Group::enter_plain)?;
            spawn_forked(info, namespaces.as_ref())
        };
        Ok((child.map_or_else(fork, Ok)?, namespaces))
    });
    group.map_or(Ok(()), Group::leave_plain)?;
    spawned
}

fn in_thread<T: Send>(run: impl FnOnce() -> Result<T, Error> + Send) -> Result<T, Error> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, run);
        let thread = thread.map_err(|error| Error::io("start the command", error))?;
        let outcome = thread.join();
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Gives this thread the task's credentials, which the command inherits with its namespaces. This
/// avoids a fork, whose copy of the launcher's page tables costs more than a short command. Returns
/// `None` if the command needs a fork.
fn spawn_directly(info: &LaunchInfo) -> Result<Option<u32>, Error> {
    become_task(info, None)?;
    // The launcher reaps the child together with its orphans.
    match command_of(info).process_group(0).spawn() {
        Ok(child) => Ok(Some(child.id())),
        // Unlike posix_spawn, execvp passes a script without a `#!` line to the shell.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => Ok(None),
        Err(error) => Err(cannot_execute(info, error)),
    }
}

/// Returns once the child has executed the command, which closes the pipe for its error.
fn spawn_forked(info: &LaunchInfo, namespaces: Option<&Namespaces>) -> Result<u32, Error> {
    let failed = |error| Error::io("start the command", error);
    let (errors, mut reporter) = io::pipe().map_err(failed)?;
    let Some(child) = fork_into(namespaces)? else {
        let error = match rustix::process::setpgid(None, None) {
            Ok(()) => execute(info, namespaces),
            Err(error) => Error::io("create a process group", error),
        };
        // Without the message, the launcher still sees the exit status.
        let _ = write!(reporter, "{error}");
        signal_hook::low_level::exit(1)
    };
    drop(reporter);
    match io::read_to_string(errors).map_err(failed)? {
        message if message.is_empty() => Ok(child),
        message => Err(Error::Reported(message)),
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

/// Enters the namespaces and the sandbox, sets the rlimits, and drops privileges.
fn become_task(info: &LaunchInfo, namespaces: Option<&Namespaces>) -> Result<(), Error> {
    namespaces.map_or(Ok(()), Namespaces::enter)?;
    if info.confinement.has(Protection::Privileges) {
        let forbidden = rustix::thread::set_no_new_privs(true);
        forbidden.map_err(|error| Error::io("forbid new privileges", error))?;
    }
    enter_sandbox(info)?;
    info.rlimits.iter().try_for_each(|limit| limit.set())?;
    let Some(account) = &info.account else {
        return Ok(());
    };
    let failed = |error| Error::io(format!("switch to user {}", account.uid), error);
    account.switch_to().map_err(failed)
}

/// Replaces this process with the command. Returns only on failure.
fn execute(info: &LaunchInfo, namespaces: Option<&Namespaces>) -> Error {
    match become_task(info, namespaces) {
        Ok(()) => cannot_execute(info, command_of(info).exec()),
        Err(error) => error,
    }
}

/// Runs a session's command in a new session. Returns only on failure.
pub(super) fn begin_session(spec_path: &Path) -> Error {
    let run = RunDir::of_spec(spec_path);
    let info = match run.read_spec() {
        Ok(info) => info,
        Err(error) => return Error::spec(spec_path, error),
    };
    if let Err(error) = create_session(!info.runs_apart()) {
        return error;
    }
    match &info.inside {
        Some(inside) => inside::run(inside, info.group.as_ref(), spec_path),
        None => match info.account.as_ref().map_or(Ok(()), hand_over_pipes) {
            Ok(()) => execute_beside(&info, Some(&run)),
            Err(error) => Error::io("give the streams to the user", error),
        },
    }
}

/// Lets the user open the session's pipes by names such as `/dev/stdout`. A terminal stays root's,
/// because another team with the same user could open it in `/dev/pts`.
fn hand_over_pipes(account: &Account) -> io::Result<()> {
    for stream in [stdin(), stdout(), stderr()] {
        if FileType::from_raw_mode(fstat(stream)?.st_mode) == FileType::Fifo {
            fchown(stream, Some(account.uid), None)?;
        }
    }
    Ok(())
}

/// Runs the check of a plain container in a new session. Returns only on failure.
pub(super) fn begin_check() -> Error {
    if let Err(error) = create_session(false) {
        return error;
    }
    match serde_json::from_reader(io::stdin().lock()) {
        Ok(info) => execute_beside(&info, None),
        Err(error) => Error::io("read the check", error),
    }
}

/// With `takes_terminal`, stdin becomes the controlling terminal if it is a terminal.
fn create_session(takes_terminal: bool) -> Result<(), Error> {
    rustix::process::setsid().map_err(|error| Error::io("create a session", error))?;
    if takes_terminal && rustix::termios::isatty(io::stdin()) {
        let taken = rustix::process::ioctl_tiocsctty(io::stdin());
        taken.map_err(|error| Error::io("set the controlling terminal", error))?;
    }
    Ok(())
}

/// Runs a command with the limits of a plain container, and its view of the machine. `run` is the
/// command's own run directory, if it has one.
fn execute_beside(info: &LaunchInfo, run: Option<&RunDir>) -> Error {
    let team = match lease_for_pod(info) {
        Ok(team) => team,
        Err(error) => return error,
    };
    if let Some(paths) = &info.group
        && let Err(error) = Group::open(paths).and_then(|group| group.join_plain())
    {
        return error;
    }
    let view = info.view.as_ref();
    if let Some(holder) = view.and_then(|view| view.holder.as_ref()) {
        return Namespaces::of(holder).map_or_else(|error| error, |it| run_in(info, &it));
    }
    if let Err(error) = mounts::protect(&info.read_only, &info.directory) {
        return error.into();
    }
    let (view, run) = match (view, run) {
        (None, _) => return execute(info, None),
        (Some(_), None) => return Error::NotStarted,
        (Some(view), Some(run)) => (view, run),
    };
    // A pod has no process, so a session in it gets namespaces of its own.
    let created = in_thread(|| Namespaces::create(view, run.path(), team.as_ref()));
    created.map_or_else(|error| error, |it| run_in(info, &it))
}

/// Takes the team's PID namespace for a session whose container has no namespaces to join.
fn lease_for_pod(info: &LaunchInfo) -> Result<Option<Lease>, Error> {
    if info.view.as_ref().is_none_or(|it| it.holder.is_some()) {
        return Ok(None);
    }
    if let Some(paths) = &info.group {
        enter_launchers(&paths.launchers)?;
    }
    Lease::take(info)
}

/// Runs a command in a child, because no process can change its own PID namespace, and exits with
/// its status. Either process returns only on failure.
fn run_in(info: &LaunchInfo, namespaces: &Namespaces) -> Error {
    let child = match fork_into(Some(namespaces)) {
        Ok(Some(child)) => child,
        // The terminal's signals must reach only the command, and a shell must see the leader of
        // its session.
        Ok(None) if rustix::termios::isatty(io::stdin()) => {
            let created = create_session(true);
            return created.map_or_else(|error| error, |()| execute(info, Some(namespaces)));
        }
        Ok(None) => return execute(info, Some(namespaces)),
        Err(error) => return error,
    };
    match wait_for(child) {
        Ok(status) => inside::exit_like(status),
        Err(error) => Error::io("wait for the command", error),
    }
}
