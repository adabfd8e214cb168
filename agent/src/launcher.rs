//! The small process between the agent and a container's command. It outlives the agent, so
//! that the exit status is on disk even if nobody was there to wait for it, and it adopts
//! every process that the command leaves behind, so that none survives the container. When the
//! command has ended, the others are killed, unless the agent has begun a grace period.
//!
//! `caprock launch SPEC` is synchronous. It has one thread until the command runs, because what
//! makes a container works on threads; then others copy output and watch for OOM kills.

mod bundle;
mod command;
mod group;
mod inside;
mod output;
mod pod_init;
mod terminal;

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{ExitCode, Stdio};

use caprock_process::open_files;
use caprock_runtime::Bundle;
use rustix::process::{Pid, Signal, WaitOptions};

use crate::containerizer::run_dir::{Grace, LaunchInfo, RunDir};
use crate::fetcher::{self, FetchSpec};
use crate::logs::Rotation;
use crate::mounts;
use crate::procfs;
use group::Group;
use output::Output;

/// First word of the hidden second stage that becomes the task's user.
const BECOME: &str = "--become";

/// The only word of a process that fetches URIs: its work comes on standard input, and the
/// cause of a failure goes to standard output.
pub(crate) const FETCH: &str = "--fetch";

/// First word of a process that becomes a command beside a container, in a session of its
/// own and with its standard input as terminal, if that is one.
pub(crate) const SESSION: &str = "--session";

/// First word of a process that makes a network namespace and binds it to a file.
pub(crate) const NETWORK_NAMESPACE: &str = "--network-namespace";

/// First argument of a process that creates the PID and IPC namespaces of a pod.
pub(crate) const POD_NAMESPACES: &str = "--pod-namespaces";

/// First argument of PID 1 in those namespaces.
const POD_INIT: &str = "--pod-init";

/// Before all others: the soft limit of open files that the agent has found, and has raised for
/// itself. Containers get what they would have without an agent between.
pub(crate) const OPEN_FILES: &str = "--open-files";

/// Runs the launcher with the arguments that follow `launch`.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    if let [word, soft, ..] = arguments.as_slice()
        && word == OPEN_FILES
    {
        let soft = soft.to_str().and_then(|soft| soft.parse().ok());
        if let Some(Err(error)) = soft.map(open_files::restore) {
            eprintln!("caprock launch: the limit of open files stays raised: {error}");
        }
        arguments.drain(..2);
    }
    let outcome = match arguments.as_slice() {
        [word] if word == FETCH => fetch(),
        [spec] => supervise(Path::new(spec)),
        [word, file] if word == NETWORK_NAMESPACE => {
            caprock_networks::namespace::make(Path::new(file))
        }
        [word, spec] if word == POD_NAMESPACES => pod_init::start(Path::new(spec)),
        [word, _] if word == POD_INIT => pod_init::run(),
        [word, spec] if word == BECOME => Err(command::become_command(Path::new(spec))),
        [word, spec] if word == SESSION => Err(command::begin_session(Path::new(spec))),
        _ => Err("usage: caprock launch SPEC".to_string()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("caprock launch: {message}");
            ExitCode::FAILURE
        }
    }
}

fn supervise(spec_path: &Path) -> Result<(), String> {
    let agent = rustix::process::getppid();
    let run = RunDir::of_spec(spec_path);
    // The lock says "the launcher lives": it goes with the process, whatever ends it.
    let (info, _lock) = run.open_locked().map_err(|error| {
        let message = format!("cannot read {}: {error}", spec_path.display());
        tell_agent(&format!("error {message}\n"));
        message
    })?;
    // Fails only for the leader of a process group, which then has a session already.
    let _ = rustix::process::setsid();
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .map_err(|error| format!("cannot become a subreaper: {error}"))?;
    // Dropped before the lock, so that the logs are complete when the launcher is seen to exit.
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
        copying.map_err(|error| format!("Failed to start copying the output: {error}"))?;
        Ok((group, child, running))
    });
    let (group, child, running) = match started {
        Ok(started) => started,
        Err(message) => {
            end_descendants();
            tell_agent(&format!("error {message}\n"));
            return Err(message);
        }
    };
    let recorded = run.record_processes(std::process::id(), child);
    tell_agent(&match &recorded {
        Ok(()) => format!("started {child}\n"),
        Err(error) => format!("error cannot record the process: {error}\n"),
    });
    if recorded.is_err() {
        signal_descendants(Signal::KILL);
    }
    if let Some(group) = &group
        && let Err(error) = group.end_when_out_of_memory()
    {
        eprintln!("caprock launch: a lack of memory is noticed at the end only: {error}");
    }
    let status = wait_for(child).map_err(|error| format!("cannot wait: {error}"))?;
    if let Some(group) = &group
        && let Err(error) = record_limitation(&run, group)
    {
        eprintln!("caprock launch: cannot tell whether memory was short: {error}");
    }
    // An agent that lives writes it down with the status of the task.
    let recorded = run.record_status(status, rustix::process::getppid() != agent);
    end_leftovers(&run);
    if let Some(running) = running {
        running.finish();
    }
    let forgotten = run.forget_processes();
    recorded
        .and(forgotten)
        .map_err(|error| format!("cannot record the end: {error}"))
}

/// What has to be done before there is a command, so that its failure can be told. Returns what a
/// runtime is to run.
fn prepare(run: &RunDir, info: &LaunchInfo) -> Result<Option<Bundle>, String> {
    run.reserve_status()
        .map_err(|error| format!("Failed to reserve space for the exit status: {error}"))?;
    let record = run
        .bundle()
        .map_err(|error| format!("cannot read the bundle: {error}"))?;
    if let Some(record) = record {
        return Ok(Some(record.bundle));
    }
    mounts::protect(&info.read_only, &info.directory)?;
    info.rlimits.iter().try_for_each(|limit| limit.allow())?;
    Ok(None)
}

/// A plain command whose logs are not rotated writes directly to the files.
fn redirect_output(info: &LaunchInfo, bundle: Option<&Bundle>) -> Result<Option<Output>, String> {
    let options = bundle.map(|bundle| bundle.container.log);
    let rotation = Rotation::with_options(info.log_rotation, options.unwrap_or_default());
    if rotation.is_none() && bundle.is_none() && info.inside.is_none() {
        return Ok(None);
    }
    Output::redirect(&info.directory, rotation)
        .map(Some)
        .map_err(|error| format!("Failed to create pipes for the output: {error}"))
}

/// Returns the process of the command.
fn start(info: &LaunchInfo, spec_path: &Path, group: Option<&Group>) -> Result<u32, String> {
    if let Some(inside) = &info.inside {
        // Its group is that of the container.
        group.map_or(Ok(()), Group::leave_agent)?;
        return inside::start(inside, info.group.as_ref(), spec_path, Stdio::null());
    }
    let start = || command::spawn(info, spec_path);
    match group {
        Some(group) => group.start(start),
        None => start(),
    }
}

/// Before the status: who reads that finds this, too.
fn record_limitation(run: &RunDir, group: &Group) -> io::Result<()> {
    match group.exceeded()? {
        Some(exceeded) => run.record_limitation(&exceeded),
        None => Ok(()),
    }
}

/// The agent listens on the other end of standard input.
fn tell_agent(line: &str) {
    // The agent may be gone; the files tell the next one.
    let _ = rustix::io::write(io::stdin().as_fd(), line.as_bytes());
}

/// Gives up root if there is another account to use, then fetches.
fn fetch() -> Result<(), String> {
    let outcome = io::read_to_string(io::stdin())
        .map_err(|error| error.to_string())
        .and_then(|text| {
            serde_json::from_str::<FetchSpec>(&text).map_err(|error| error.to_string())
        })
        .and_then(|spec| {
            if let Some(account) = &spec.account {
                account
                    .take_on()
                    .map_err(|error| format!("cannot become user: {error}"))?;
            }
            fetcher::fetch(&spec)
        });
    if let Err(message) = &outcome {
        println!("{message}");
    }
    outcome
}

/// Waits for the command, and for whatever was left to this process meanwhile.
fn wait_for(child: u32) -> io::Result<i32> {
    loop {
        let ended = match rustix::process::wait(WaitOptions::empty()) {
            Err(rustix::io::Errno::INTR) => continue,
            other => other?,
        };
        if let Some((pid, status)) = ended
            && u32::try_from(pid.as_raw_pid()) == Ok(child)
        {
            return Ok(status.as_raw());
        }
    }
}

/// Returns when nothing is left of the container. Whoever has no time to clean up is killed.
fn end_leftovers(run: &RunDir) {
    // Most commands leave nothing, and a look through all processes takes its time.
    if !has_children() {
        return;
    }
    if run.grace() == Some(Grace::WhenCommandEnds) {
        signal_descendants(Signal::TERM);
    }
    loop {
        // Looked up each time: the agent ends the grace period before it kills.
        if run.grace().is_none() {
            signal_descendants(Signal::KILL);
        }
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(_) => return,
        }
    }
}

/// Whether there are any that still run; takes note of those that have ended.
fn has_children() -> bool {
    loop {
        match rustix::process::wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(rustix::io::Errno::INTR) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Nothing is left of what has not started. A container cannot end while one of its processes is
/// not waited for.
fn end_descendants() {
    signal_descendants(Signal::KILL);
    while !matches!(
        rustix::process::wait(WaitOptions::empty()),
        Err(rustix::io::Errno::CHILD)
    ) {}
}

fn signal_descendants(signal: Signal) {
    for process in procfs::descendants(&procfs::processes(), std::process::id()) {
        let pid = i32::try_from(process.pid).ok().and_then(Pid::from_raw);
        if let Some(pid) = pid {
            // It may have ended by itself.
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}
