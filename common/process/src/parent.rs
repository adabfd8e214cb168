//! Detects that the parent process can no longer run, before the kernel has freed its memory.
//!
//! A dying process closes its files and gives up its children only after its memory is freed, which
//! takes a quarter of a second for 2 GB. Its threads have stopped long before that.

use std::io;

use procfs::ProcResult;
use procfs::process::{Process, Stat, StatFlags};
use rustix::process::{Signal, set_parent_process_death_signal};

/// The process that started this one.
#[derive(Debug)]
pub struct Parent(Process);

impl Parent {
    /// Opens the current parent, and asks for SIGHUP when its thread that started this process
    /// exits. The caller must already handle that signal.
    ///
    /// # Errors
    /// Fails if `/proc` does not show the parent.
    pub fn watch() -> io::Result<Self> {
        set_parent_process_death_signal(Some(Signal::HUP))?;
        // `/proc` may belong to another PID namespace, so the parent's ID must come from there too.
        let open = || Process::new(Process::myself()?.stat()?.ppid);
        open().map(Self).map_err(io::Error::other)
    }

    /// Returns whether all threads of the parent are exiting. It returns false if that is unknown.
    pub fn is_exiting(&self) -> bool {
        all_threads_exit(&self.0).unwrap_or(false)
    }
}

fn all_threads_exit(process: &Process) -> ProcResult<bool> {
    let is_exiting = |thread: &Stat| thread.flags & StatFlags::PF_EXITING.bits() != 0;
    let main = process.stat()?;
    if !is_exiting(&main) {
        return Ok(false);
    }
    // The listing can skip threads while others disappear, so it must match the earlier count.
    let mut exiting = 0;
    for thread in process.tasks()? {
        if !is_exiting(&thread?.stat()?) {
            return Ok(false);
        }
        exiting += 1;
    }
    Ok(exiting == main.num_threads)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::process::{Pid, WaitId, WaitIdOptions, kill_process, waitid};

    use super::*;

    #[test]
    fn killed_process_is_exiting_and_a_stopped_one_is_not() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let process = Parent(Process::new(pid.as_raw_nonzero().get()).unwrap());
        let is_exiting_after = |signal, state| {
            kill_process(pid, signal).unwrap();
            waitid(WaitId::Pid(pid), state | WaitIdOptions::NOWAIT).unwrap();
            process.is_exiting()
        };
        let stopped = is_exiting_after(Signal::STOP, WaitIdOptions::STOPPED);
        let killed = is_exiting_after(Signal::KILL, WaitIdOptions::EXITED);
        child.wait().unwrap();
        assert_eq!((stopped, killed), (false, true));
    }
}
