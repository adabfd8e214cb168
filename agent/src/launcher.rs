//! The launcher: a small process between the agent and a container's command. It outlives the
//! agent, so the exit status is always recorded. It also adopts the command's orphans, and kills
//! them when the command exits, unless the agent has started a grace period.
//!
//! `caprock launch SPEC` is synchronous. It has one thread until the command runs, because
//! namespaces and credentials are per thread. Later threads copy output, watch for OOM kills and
//! sample the memory. `caprock launch --reusable` runs plain commands one after another, until its
//! agent exits.

mod bundle;
mod children;
mod command;
mod error;
mod fetch;
mod group;
mod inside;
mod meter;
mod output;
mod pod_init;
mod terminal;

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{ExitCode, Stdio};

use caprock_process::open_files;
use caprock_runtime::Bundle;
use rustix::process::{Pid, Signal};
use rustix::stdio::{dup2_stderr, dup2_stdout};

use crate::container::order::{IDLE, Order};
use crate::container::run_dir::{LaunchInfo, RunDir};
use crate::logs::Rotation;
use crate::mounts;
use crate::processes::Identity;
use children::{end_descendants, end_leftovers, signal_descendants, wait_for};
use command::BECOME;
use error::Error;
use group::Group;
use meter::Meter;
use output::Output;
use pod_init::POD_INIT;

/// The argument of a launcher that receives its containers on stdin.
pub(crate) const REUSABLE: &str = "--reusable";

/// The argument of a fetcher process. It reads its work from stdin, and prints an error to stdout.
pub(crate) const FETCH: &str = "--fetch";

/// The first argument of a process that runs a session's command, with stdin as its controlling
/// terminal if that is a terminal.
pub(crate) const SESSION: &str = "--session";

/// The argument of a process that becomes the check of a plain container. It reads the check from
/// stdin, so that checks also work while the disk is full.
pub(crate) const CHECK: &str = "--check";

/// The first argument of a process that creates a network namespace and mounts it on a file.
pub(crate) const NETWORK_NAMESPACE: &str = "--network-namespace";

/// First argument of a process that creates the PID and IPC namespaces of a pod.
pub(crate) const POD_NAMESPACES: &str = "--pod-namespaces";

/// This option precedes all other arguments, and passes the agent's original soft limit on open
/// files. The agent raises its own limit, but containers get the original one.
pub(crate) const OPEN_FILES: &str = "--open-files";

/// Runs the launcher with the arguments that follow `launch`.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    if let [word, soft, ..] = arguments.as_slice()
        && word == OPEN_FILES
    {
        let soft = soft.to_str().and_then(|soft| soft.parse().ok());
        if let Some(Err(error)) = soft.map(open_files::restore) {
            eprintln!("caprock launch: cannot restore the limit of open files: {error}");
        }
        arguments.drain(..2);
    }
    let outcome = match arguments.as_slice() {
        [word] if word == FETCH => fetch::run(),
        [word] if word == CHECK => return command::begin_check().report_to_session(),
        [word] if word == REUSABLE => serve(),
        [spec] => supervise(Path::new(spec), rustix::process::getppid()),
        [word, file] if word == NETWORK_NAMESPACE => {
            caprock_networks::namespace::make(Path::new(file)).map_err(Error::from)
        }
        [word, spec] if word == POD_NAMESPACES => pod_init::start(Path::new(spec)),
        [word, _] if word == POD_INIT => pod_init::run(),
        [word, spec] if word == BECOME => Err(command::become_command(Path::new(spec))),
        [word, spec] if word == SESSION => {
            return command::begin_session(Path::new(spec)).report_to_session();
        }
        _ => Err(Error::Usage),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("caprock launch: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs containers until the agent closes the socket or exits. A restarted agent therefore sees the
/// launcher exit with its container.
fn serve() -> Result<(), Error> {
    let agent = rustix::process::getppid();
    loop {
        notify_agent(&format!("{IDLE}\n"));
        let order = Order::receive(io::stdin());
        let Some(order) = order.map_err(|error| Error::io("receive a container", error))? else {
            return Ok(());
        };
        set_output(order.stdout, order.stderr)
            .map_err(|error| Error::io("redirect the output", error))?;
        supervise(&order.spec_path, agent)?;
        leave_sandbox().map_err(|error| Error::io("leave the sandbox", error))?;
    }
}

fn set_output(stdout: impl AsFd, stderr: impl AsFd) -> io::Result<()> {
    Ok(dup2_stdout(stdout).and(dup2_stderr(stderr))?)
}

/// Leaves the sandbox and closes its logs, because an idle launcher must not keep deleted logs on
/// the disk.
fn leave_sandbox() -> io::Result<()> {
    std::env::set_current_dir("/")?;
    let null = File::options().write(true).open("/dev/null")?;
    set_output(&null, &null)
}

fn supervise(spec_path: &Path, agent: Option<Pid>) -> Result<(), Error> {
    let run = RunDir::of_spec(spec_path);
    // The lock shows that the container is running. The kernel releases it on any exit.
    let opened = run
        .open_locked()
        .map_err(|error| Error::spec(spec_path, error));
    let (info, _lock) = opened.inspect_err(|error| notify_agent(&format!("error {error}\n")))?;
    // This fails only for a process group leader, which needs no new session.
    let _ = rustix::process::setsid();
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|error| Error::io("become a subreaper", error))?;
    // This is dropped before the lock, so that the logs are complete when the container is seen to
    // exit.
    let mut output = None;
    let started = prepare(&run, &info).and_then(|bundle| {
        output = redirect_output(&info, bundle.as_ref())?;
        let group = info.group.as_ref().map(Group::open).transpose()?;
        let (child, running) = match bundle {
            Some(bundle) => {
                let (child, running) = bundle::start(bundle, group.as_ref())?;
                (child, Some(running))
            }
            None => (start(&info, spec_path, group.as_ref())?, None),
        };
        let copying = output.as_mut().map_or(Ok(()), Output::start);
        copying.map_err(|error| Error::io("start copying the output", error))?;
        Ok((group, child, running))
    });
    let (group, child, running) = match started {
        Ok(started) => started,
        Err(error) => {
            end_descendants();
            notify_agent(&format!("error {error}\n"));
            return Err(error);
        }
    };
    report_start(&run, child, group.is_none() || info.inside.is_some());
    let watch = group.as_ref().map(Group::end_when_out_of_memory);
    if let Some(Err(error)) = &watch {
        eprintln!("caprock launch: cannot watch for OOM kills: {error}");
    }
    let meter = Meter::start(&run, group.as_ref());
    let status = wait_for(child).map_err(|error| Error::io("wait for the command", error))?;
    if let Some(group) = &group
        && let Err(error) = record_limitation(&run, group)
    {
        eprintln!("caprock launch: cannot check for OOM kills: {error}");
    }
    // A running agent checkpoints the exit with the task's status, so no sync is needed.
    let recorded = run.record_status(status, rustix::process::getppid() != agent);
    end_leftovers(&run);
    // Dropping the meter records the consumption, for which the cgroup must still exist.
    drop((watch, meter));
    if let Some(running) = running {
        running.finish();
    }
    let forgotten = run.forget_processes();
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
fn redirect_output(info: &LaunchInfo, bundle: Option<&Bundle>) -> Result<Option<Output>, Error> {
    let options = bundle.map(|bundle| bundle.container.log);
    let rotation = Rotation::with_options(info.log_rotation, options.unwrap_or_default());
    if rotation.is_none() && bundle.is_none() && info.inside.is_none() {
        return Ok(None);
    }
    Output::redirect(&info.directory, rotation)
        .map(Some)
        .map_err(|error| Error::io("create pipes for the output", error))
}

/// Starts a plain command, and returns its PID.
fn start(info: &LaunchInfo, spec_path: &Path, group: Option<&Group>) -> Result<u32, Error> {
    if let Some(inside) = &info.inside {
        // The command joins the cgroup of its container.
        group.map_or(Ok(()), Group::leave_agent)?;
        return inside::start(inside, info.group.as_ref(), spec_path, Stdio::null());
    }
    let start = || command::spawn(info, spec_path);
    match group {
        Some(group) => group.start_plain(start),
        None => start(),
    }
}

/// Records the command's process, and reports it to the agent. A command that cannot be recorded is
/// killed.
fn report_start(run: &RunDir, child: u32, needs_identity: bool) {
    let mut recorded = run.record_processes(std::process::id(), child);
    if needs_identity {
        recorded = recorded.and_then(|()| run.record_command(&Identity::of(child)?));
    }
    notify_agent(&match &recorded {
        Ok(()) => format!("started {child}\n"),
        Err(error) => format!("error cannot record the process: {error}\n"),
    });
    if recorded.is_err() {
        signal_descendants(Signal::KILL);
    }
}

/// Records an exceeded limit. This precedes the exit status, so that the limit is there when the
/// status is read.
fn record_limitation(run: &RunDir, group: &Group) -> io::Result<()> {
    match group.exceeded()? {
        Some(exceeded) => run.record_limitation(&exceeded),
        None => Ok(()),
    }
}

/// Sends a line to the agent, which listens on the other end of standard input.
fn notify_agent(line: &str) {
    // The agent may have exited, in which case the next agent reads the files in the run directory.
    let _ = rustix::io::write(io::stdin().as_fd(), line.as_bytes());
}
