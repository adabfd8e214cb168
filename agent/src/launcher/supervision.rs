//! Runs one container, from the start of its command to the record of its exit.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use caprock_model::Protection;
use caprock_runtime::Bundle;
use caprock_runtime::container::Namespace;
use rustix::net::SendFlags;
use rustix::process::{Pid, Signal};

use super::charge::Charge;
use super::children::{
    end_descendants, end_leftovers, end_orphans, exits_within, signal_descendants, wait_for,
};
use super::error::Error;
use super::group::Group;
use super::meter::Meter;
use super::namespaces::Namespaces;
use super::output::Output;
use super::team_init::Lease;
use super::turns::Turns;
use super::{bundle, command, holder, inside, shutdown};
use crate::container::ledger::ShortExit;
use crate::container::run_dir::{HOLDER, LaunchInfo, RunDir};
use crate::container::view::View;
use crate::logs::Rotation;
use crate::processes::Identity;
use crate::{lack, mounts};

/// The threads that watch a container and hold its namespaces start after this time, because they
/// cost as much as a short command. An OOM kill before that is still found, since the cgroup counts
/// it, and a check or a session waits for the holder.
pub(super) const SHORT_COMMAND: Duration = Duration::from_millis(50);

/// The interval between attempts to record the holder on a full disk, or to start a thread.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The launcher's link to the agent that has ordered the container.
#[derive(Debug)]
pub(super) struct Agent<'a> {
    reply: BorrowedFd<'a>,
    fork_server: Pid,
}

impl<'a> Agent<'a> {
    pub fn new(reply: &'a impl AsFd, fork_server: Pid) -> Self {
        let reply = reply.as_fd();
        Self { reply, fork_server }
    }

    /// Reports that the command has not run.
    pub fn report_failure(&self, error: &Error) {
        let is_lack = lack::of_kernel(error) || lack::of_disk(error);
        let word = if is_lack { "lacks" } else { "error" };
        self.send(&format!("{word} {error}\n"));
    }

    /// Reports a failure after the start of the command, which the agent must not repeat.
    pub fn report_abort(&self, error: &Error) {
        self.send(&format!("aborted {error}\n"));
    }

    /// Reports the result of a short task. After the last one, the launcher exits.
    pub fn report_exit(&self, exit: ShortExit, is_last: bool) -> Result<(), Error> {
        let text = serde_json::to_string(&exit);
        let text = text.map_err(|error| Error::io("report the exit", error))?;
        let word = if is_last { "last" } else { "exited" };
        self.send(&format!("{word} {text}\n"));
        Ok(())
    }

    pub fn socket(&self) -> BorrowedFd<'a> {
        self.reply
    }

    pub fn send(&self, line: &str) {
        // The agent may have exited, in which case the next agent reads the run directory. The call
        // does not block, because the agent reads only the first line of a long error.
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        let _ = rustix::net::send(self.reply, line.as_bytes(), flags);
    }

    /// The fork server exits with its agent, and its launchers then get another parent.
    pub fn may_have_exited(&self) -> bool {
        rustix::process::getppid() != Some(self.fork_server)
    }
}

/// A command that has started.
#[derive(Debug)]
pub(super) struct Command {
    pub pid: u32,
    pub start: Instant,
    /// The wait(2) status, if it has already been reaped.
    pub status: Option<i32>,
    pub namespaces: Option<Namespaces>,
    pub running: Option<bundle::Running>,
}

/// Runs the container, and answers the agent when the command has started or has failed to.
pub(super) fn run(spec_path: &Path, agent: &Agent<'_>, turns: &Turns) -> Result<(), Error> {
    let run = RunDir::of_spec(spec_path);
    // The lock shows that the container is running. The kernel releases it on any exit.
    let opened = run
        .open_locked()
        .map_err(|error| Error::spec(spec_path, error));
    let (info, _lock) = opened.inspect_err(|error| agent.report_failure(error))?;
    // This fails only for a process group leader, which needs no new session.
    let _ = rustix::process::setsid();
    let team = Lease::take(&info).inspect_err(|error| agent.report_failure(error))?;
    become_subreaper()?;
    let mut output = None;
    let mut namespaces = None;
    let mut has_run = false;
    let started = prepare(&run, &info).and_then(|bundle| {
        output = redirect_output(&info, bundle.as_ref())?;
        let group = info.group.as_ref().map(Group::open).transpose()?;
        let (child, running) = match (bundle, &info.inside) {
            (Some(mut bundle), _) => {
                if let Some(team) = &team {
                    bundle.container.namespaces.pid = Namespace::At(team.path());
                }
                let (child, running) = bundle::start(bundle, group.as_ref())?;
                (child, Some(running))
            }
            // The command joins the cgroup of its container.
            (None, Some(inside)) => {
                let paths = info.group.as_ref();
                (
                    inside::start(inside, paths, spec_path, Stdio::null())?,
                    None,
                )
            }
            (None, None) => {
                let child;
                let confine = |view: &View| {
                    turns.take(|| Namespaces::create(view, run.path(), team.as_ref()))
                };
                (child, namespaces) = command::spawn(&info, group.as_ref(), confine)?;
                has_run = true;
                // Without a cgroup, the holder is how the orphans of a command are found.
                if let Some(namespaces) = namespaces.take_if(|_| group.is_none()) {
                    record_holder(&run, &holder::start(namespaces)?)?;
                }
                (child, None)
            }
        };
        Ok((group, child, running))
    });
    let (group, child, running) = match started {
        Ok(started) => started,
        Err(error) => {
            end_descendants();
            if has_run {
                agent.report_abort(&error);
            } else {
                agent.report_failure(&error);
            }
            return Err(error);
        }
    };
    let command = Command {
        pid: child,
        start: Instant::now(),
        status: None,
        namespaces,
        running,
    };
    follow(&run, &info, agent, group.as_ref(), command, output)
}

/// Makes this process adopt the orphans of its commands.
pub(super) fn become_subreaper() -> Result<(), Error> {
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|error| Error::io("become a subreaper", error))
}

/// Reports the start of a command, and records its exit. The caller has locked the run directory.
pub(super) fn follow(
    run: &RunDir,
    info: &LaunchInfo,
    agent: &Agent<'_>,
    group: Option<&Group>,
    mut command: Command,
    mut output: Option<Output>,
) -> Result<(), Error> {
    let child = command.pid;
    report_start(run, agent, child, group.is_none() || info.inside.is_some());
    if let Some(output) = &mut output {
        copy_output(output, group.map(|it| &it.charge), &command);
    }
    let mut meter = Meter::start(run, info, group, command.start);
    let mut watch = None;
    let left = SHORT_COMMAND.saturating_sub(command.start.elapsed());
    if command.status.is_none() && !exits_within(child, left) {
        watch = group.map(Group::end_when_out_of_memory);
        if let Some(Err(error)) = &watch {
            eprintln!("caprock launch: cannot watch for OOM kills: {error}");
        }
        meter.iter_mut().for_each(Meter::sample);
        if let Some(Err(error)) = command.namespaces.take().map(|it| hold(run, it, child)) {
            eprintln!("caprock launch: no check or session could enter the container: {error}");
        }
    }
    let status = command.status.map_or_else(|| wait_for(child), Ok);
    let status = status.map_err(|error| Error::io("wait for the command", error))?;
    if let Some(group) = group {
        conclude(run, info, group, status);
    }
    // A running agent checkpoints the exit with the task's status, so no sync is needed.
    let recorded = run.record_status(status, shutdown::is_signalled(), agent.may_have_exited());
    let deadline = shutdown::spare_leftovers(run).unwrap_or_else(|error| {
        eprintln!("caprock launch: cannot start a grace period: {error}");
        None
    });
    if let Err(error) = end_orphans(run, info) {
        eprintln!("caprock launch: cannot find the remaining processes: {error}");
    }
    end_leftovers(run);
    drop(deadline);
    // Dropping the meter records the consumption, for which the cgroup must still exist.
    drop((watch, meter));
    if let Some(running) = command.running.take() {
        running.finish();
    }
    let forgotten = run.forget_processes();
    // This precedes the release of the lock, so that the logs are complete when the container is
    // seen to exit.
    drop(output);
    recorded
        .and(forgotten)
        .map_err(|error| Error::io("record the exit", error))
}

/// Does the setup that must precede the command, so that its failure is reported. Returns the
/// bundle of an OCI container.
fn prepare(run: &RunDir, info: &LaunchInfo) -> Result<Option<Bundle>, Error> {
    run.reserve_status()
        .map_err(|error| Error::io("reserve space for the exit status", error))?;
    let record = run
        .bundle()
        .map_err(|error| Error::io("read the bundle", error))?;
    if let Some(record) = record {
        return Ok(Some(record.bundle));
    }
    mounts::protect(&info.read_only, &info.directory)?;
    info.rlimits.iter().try_for_each(|limit| limit.allow())?;
    Ok(None)
}

/// Redirects the output to pipes if needed. A plain command whose logs are not rotated writes
/// directly to the files.
pub(super) fn redirect_output(
    info: &LaunchInfo,
    bundle: Option<&Bundle>,
) -> Result<Option<Output>, Error> {
    let options = bundle.map(|bundle| bundle.container.log);
    let rotation = Rotation::with_options(info.log_rotation, options.unwrap_or_default());
    if rotation.is_none() && bundle.is_none() && info.inside.is_none() {
        return Ok(None);
    }
    Output::redirect(&info.directory, rotation)
        .map(Some)
        .map_err(|error| Error::io("create pipes for the output", error))
}

/// Starts copying the output. While the machine has no thread for that, the output waits in the
/// pipes, and what is left there is copied when the command has exited.
fn copy_output(output: &mut Output, charge: Option<&Charge>, command: &Command) {
    let is_running = || command.status.is_none() && !exits_within(command.pid, TRY_AGAIN);
    while output.start(charge.cloned()).is_err() && is_running() {}
}

/// Makes the namespaces of a running command available to checks and sessions.
fn hold(run: &RunDir, namespaces: Namespaces, child: u32) -> Result<(), Error> {
    let holder = holder::start(namespaces)?;
    loop {
        let recorded = record_holder(run, &holder);
        if recorded.is_ok() || exits_within(child, TRY_AGAIN) {
            return recorded;
        }
    }
}

fn record_holder(run: &RunDir, holder: &Identity) -> Result<(), Error> {
    let recorded = run.write_record(HOLDER, holder);
    recorded.map_err(|error| Error::io("record the namespaces", error))
}

/// Records the command's process, and reports it to the agent. A command that cannot be recorded is
/// killed.
fn report_start(run: &RunDir, agent: &Agent<'_>, child: u32, needs_identity: bool) {
    let launcher = std::process::id();
    let mut recorded = run.record_processes(launcher, child);
    if needs_identity {
        recorded = recorded.and_then(|()| run.record_command(&Identity::of(child)?));
    }
    match recorded {
        Ok(()) => agent.send(&format!("started {launcher} {child}\n")),
        Err(error) => {
            agent.report_abort(&Error::io("record the process", error));
            signal_descendants(Signal::KILL);
        }
    }
}

/// Leaves the cgroup of a command that has exited, and reports the limits that it has reached.
fn conclude(run: &RunDir, info: &LaunchInfo, group: &Group, status: i32) {
    if let Err(error) = group.charge.end() {
        eprintln!("caprock launch: cannot leave the container's cgroup: {error}");
    }
    if let Err(error) = record_limitation(run, group) {
        eprintln!("caprock launch: cannot check for OOM kills: {error}");
    }
    if status != 0
        && info.confinement.has(Protection::Limits)
        && run.limitation().is_none()
        && let Err(error) = record_process_limit(run, group)
    {
        eprintln!("caprock launch: cannot check the limit on processes: {error}");
    }
}

fn record_process_limit(run: &RunDir, group: &Group) -> io::Result<()> {
    let Some(reached) = group.reached_process_limit()? else {
        return Ok(());
    };
    eprintln!("caprock launch: {}", reached.message);
    run.record_limitation(&reached)
}

/// Records an exceeded limit. This precedes the exit status, so that the limit is there when the
/// status is read.
fn record_limitation(run: &RunDir, group: &Group) -> io::Result<()> {
    match group.exceeded()? {
        Some(exceeded) => run.record_limitation(&exceeded),
        None => Ok(()),
    }
}
