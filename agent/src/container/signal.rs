//! Signals the processes of a container: its command's process group, and descendants that have
//! left that group (Mesos: stout/os/killtree.hpp).

use std::time::{Duration, Instant};

use caprock_model::job_task::Signals;
use caprock_runtime::{Bundle, Root};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::run_dir::{Grace, Processes, RunDir};
use super::{main_program, members};
use crate::processes::{self, Process};

/// How long to wait for a killed process. Only an uninterruptible system call can delay it.
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(10);
const END_POLL: Duration = Duration::from_millis(5);

/// Returns the signal that a container's environment chooses for a graceful stop, if any.
pub fn chosen_to_stop(run: &RunDir) -> Option<Signal> {
    stop_signal_in(&run.read_spec().ok()?.environment)
}

/// Returns the same for a container that has not started.
pub fn stop_signal_in(environment: &[(String, String)]) -> Option<Signal> {
    named(Signals::decode(environment).stop?, false)
}

fn named(name: &str, is_warning: bool) -> Option<Signal> {
    match name.strip_prefix("SIG").unwrap_or(name) {
        "HUP" => Some(Signal::HUP),
        "INT" => Some(Signal::INT),
        "QUIT" => Some(Signal::QUIT),
        "TERM" => Some(Signal::TERM),
        "USR1" => Some(Signal::USR1),
        "USR2" => Some(Signal::USR2),
        "WINCH" => Some(Signal::WINCH),
        "PWR" => Some(Signal::POWER),
        // Batch scripts may also ask for these as a warning.
        _ if !is_warning => None,
        "ABRT" => Some(Signal::ABORT),
        "ALRM" => Some(Signal::ALARM),
        "CONT" => Some(Signal::CONT),
        "KILL" => Some(Signal::KILL),
        "URG" => Some(Signal::URG),
        "XCPU" => Some(Signal::XCPU),
        _ => None,
    }
}

/// Prepares a signal: SIGTERM starts the grace period of a container, and SIGKILL ends it.
pub fn change_grace(run: &RunDir, signal: Signal) {
    let noted = match signal {
        Signal::TERM => run.begin_grace(Grace::Signalled),
        Signal::KILL => run.end_grace(),
        _ => Ok(()),
    };
    if let Err(error) = noted {
        tracing::warn!(%error, "cannot change the grace period of a container");
    }
}

/// Signals a container of any kind, with its own stop signal in place of SIGTERM. Returns false if
/// a process could not be signalled.
pub fn deliver(run: &RunDir, container: Processes, signal: Signal) -> bool {
    let is_stop = signal == Signal::TERM;
    if is_stop && run.engine().is_some_and(|it| it.ask_to_stop()) {
        return true;
    }
    let chosen = is_stop.then(|| chosen_to_stop(run)).flatten();
    let bundle = run.bundle().ok().flatten().map(|record| record.bundle);
    match bundle.filter(|bundle| bundle.root != Root::Host) {
        Some(mut bundle) if signal != Signal::KILL => {
            if let Some(chosen) = chosen {
                bundle.container.stop_signal = Some(chosen.as_raw());
            }
            send_to_main(run, &bundle, container, signal);
            true
        }
        _ if is_stop && stops_main_only(run) => {
            main_program::stop(run, container, chosen.unwrap_or(signal))
        }
        _ => send(run, container, chosen.unwrap_or(signal)),
    }
}

fn stops_main_only(run: &RunDir) -> bool {
    let spec = run.read_spec();
    spec.is_ok_and(|it| Signals::decode(&it.environment).stops_main_only)
}

/// Tells a launcher that the machine shuts down, so that it records the exit as an interruption.
pub fn announce_shutdown(container: Processes) {
    with_pid(container.launcher, |pid| kill_process(pid, Signal::TERM));
}

/// Signals all processes of a container except its launcher. Returns false if one could not be
/// signalled.
pub fn send(run: &RunDir, container: Processes, signal: Signal) -> bool {
    let below = members::of(run, container.launcher);
    // A PID 1 without a handler would discard the signal. If no other process runs, it has nothing
    // to clean up, so it is killed.
    let running = below.iter().filter(|process| !process.has_exited());
    let is_alone = running.map(|process| process.pid).eq([container.command]);
    let ends = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP].contains(&signal);
    if is_alone && ends && processes::discards_signal(container.command, signal.as_raw()) {
        return with_pid(container.command, |pid| kill_process(pid, Signal::KILL));
    }
    let mut reached = true;
    // A process group's ID is not reused while it has members, so a group with a member in this
    // container belongs to it.
    if below
        .iter()
        .any(|process| process.group == container.command)
    {
        reached = with_pid(container.command, |pid| kill_process_group(pid, signal));
    }
    for process in below
        .iter()
        .filter(|process| process.group != container.command)
    {
        reached &= with_pid(process.pid, |pid| kill_process(pid, signal));
    }
    reached
}

/// Signals PID 1 of a container with an image, as `docker stop` does, and replaces SIGTERM with the
/// image's stop signal. A shell that does not trap the signal would neither exit nor forward it,
/// so the programs that it has started receive it too.
pub fn send_to_main(run: &RunDir, bundle: &Bundle, container: Processes, signal: Signal) {
    let stop_signal = bundle
        .container
        .stop_signal
        .filter(|_| signal == Signal::TERM);
    let number = stop_signal.unwrap_or(signal.as_raw());
    let Some(signal) = Signal::from_named_raw(number) else {
        if let Err(error) = bundle.kill(number) {
            tracing::warn!(container = %bundle.id, %error, "cannot send the stop signal");
        }
        return;
    };
    send_to_programs(&members::below_launcher(run, container), container, signal);
}

/// Signals the main process of a container, and the programs behind it if it is a shell. `below`
/// are the descendants of its launcher.
pub fn send_to_programs(below: &[Process], container: Processes, signal: Signal) {
    let number = signal.as_raw();
    // The PID may have been reused if the process is no longer below the launcher.
    if !below.iter().any(|process| process.pid == container.command) {
        return;
    }
    let is_wrapper = |pid| processes::is_shell_without_trap(pid, number);
    for pid in recipients(below, container.command, is_wrapper) {
        with_pid(pid, |pid| kill_process(pid, signal));
    }
}

/// Sends the warning that a container's environment asks for to its main program, or to the marked
/// ones. They are meant to keep running. A shell without a trap would exit, so the programs that it
/// has started get the signal instead, except for the helpers in a pipeline.
pub fn send_warning(run: &RunDir, container: Processes) {
    let environment = run.read_spec().map(|it| it.environment).unwrap_or_default();
    let chosen = Signals::decode(&environment);
    let Some(signal) = chosen.warning.and_then(|name| named(name, true)) else {
        return;
    };
    let below = members::of(run, container.launcher);
    // The PID may have been reused if the process is no longer below the launcher.
    if !below.iter().any(|process| process.pid == container.command) {
        return;
    }
    let is_wrapper = |pid| processes::is_shell_without_trap(pid, signal.as_raw());
    let mains = match chosen.warning_mark {
        Some(mark) => topmost(&below, |pid| processes::has_variable(pid, mark)),
        None => vec![container.command],
    };
    let of_main = |main| {
        let (shells, mut programs) = wrappers_and_programs(&below, main, is_wrapper);
        programs.retain(|pid| !is_wrapper(*pid));
        programs.retain(|pid| shells.is_empty() || !main_program::is_filter(*pid));
        // In `cat data | ./train | ./plot`, the signal would only kill the other two.
        let expects = |pid: &u32| processes::expects(*pid, signal.as_raw());
        if programs.iter().any(expects) {
            programs.retain(expects);
        }
        programs
    };
    let programs: Vec<u32> = mains.into_iter().flat_map(of_main).collect();
    if programs.is_empty() {
        let pid = container.command;
        tracing::warn!(
            pid,
            "no program of a task could be warned of its time limit"
        );
    }
    for pid in programs {
        with_pid(pid, |pid| kill_process(pid, signal));
    }
}

/// Returns the marked processes that have not inherited the mark from their parent.
fn topmost(all: &[Process], is_marked: impl Fn(u32) -> bool) -> Vec<u32> {
    let marked: Vec<&Process> = all.iter().filter(|one| is_marked(one.pid)).collect();
    let is_top = |one: &&&Process| marked.iter().all(|other| other.pid != one.parent);
    marked.iter().filter(is_top).map(|one| one.pid).collect()
}

/// Returns the main process, and the first process that is not a wrapper below each chain of
/// wrappers. Nested wrappers are omitted, because their exit would stop the container before the
/// programs that they started have shut down.
fn recipients(all: &[Process], main: u32, is_wrapper: impl Fn(u32) -> bool) -> Vec<u32> {
    let (wrappers, programs) = wrappers_and_programs(all, main, is_wrapper);
    wrappers.into_iter().take(1).chain(programs).collect()
}

/// Returns the wrappers from `main` down, and the first other process below each chain of them.
pub(super) fn wrappers_and_programs(
    all: &[Process],
    main: u32,
    is_wrapper: impl Fn(u32) -> bool,
) -> (Vec<u32>, Vec<u32>) {
    let (mut wrappers, mut programs) = (Vec::new(), Vec::new());
    let mut pending = vec![main];
    while let Some(pid) = pending.pop() {
        let children = all.iter().filter(|one| one.parent == pid && !one.zombie);
        let children: Vec<u32> = children.map(|child| child.pid).collect();
        if !children.is_empty() && is_wrapper(pid) {
            wrappers.push(pid);
            pending.extend(children);
        } else {
            programs.push(pid);
        }
    }
    (wrappers, programs)
}

/// Returns false on a timeout.
pub(super) fn wait_until(timeout: Duration, is_done: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !is_done() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(END_POLL);
    }
    true
}

/// Signals the descendants of a session's leader, which run in a container.
pub fn signal_inside(leader: u32, signal: Signal) {
    for process in processes::descendants(&processes::all(), leader) {
        with_pid(process.pid, |pid| kill_process(pid, signal));
    }
}

/// Signals the process group of a session's leader.
pub fn signal_group(leader: u32, signal: Signal) {
    with_pid(leader, |pid| kill_process_group(pid, signal));
}

/// Returns whether the process received the signal or no longer exists.
pub(super) fn with_pid(pid: u32, action: impl FnOnce(Pid) -> rustix::io::Result<()>) -> bool {
    let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
        return true;
    };
    match action(pid) {
        // The process may have just exited.
        Ok(()) | Err(rustix::io::Errno::SRCH) => true,
        Err(error) => {
            tracing::warn!(?pid, %error, "cannot signal a process");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn signalling_an_exited_process_succeeds() {
        assert!(with_pid(7, |_| Ok(())));
        assert!(with_pid(7, |_| Err(Errno::SRCH)));
        assert!(!with_pid(7, |_| Err(Errno::PERM)));
    }
}
