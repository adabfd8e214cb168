//! Counts the OOM kills in a container, and waits for the first one.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec};
use rustix::io::Errno;

use crate::cgroup::{self, Cgroup};
use crate::controller::Controller;
use crate::detect::Version;
use crate::files::{self, is_gone, named, value_of};

/// In v1, the OOM event precedes the kill, so the counter is polled this often afterwards.
const POLLS: u32 = 50;
const PAUSE: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 20_000_000,
};

/// In v2, the kernel delays events and discards them if the cgroup is removed meanwhile, so the
/// event files are also read at this interval.
const RECHECK: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};

impl Cgroup {
    /// Returns the number of OOM-killed processes. In v1, call this before the runtime removes its
    /// cgroup.
    pub fn oom_kills(&self) -> io::Result<u64> {
        let (version, dir) = self.dir_with(Controller::Memory)?;
        match version {
            Version::V1 => {
                // Each cgroup counts only its own kills.
                let mut sum = 0;
                for group in cgroup::subtree(&dir)? {
                    match files::read(&group.join("memory.oom_control")) {
                        Ok(text) => sum += value_of(&text, "oom_kill").unwrap_or(0),
                        Err(error) if is_gone(&error) => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(sum)
            }
            Version::V2 => {
                let text = files::read(&dir.join("memory.events"))?;
                Ok(value_of(&text, "oom_kill").unwrap_or(0))
            }
        }
    }

    /// Blocks until a process has been OOM-killed, and returns true. Returns false when `stop`
    /// becomes readable, or when the cgroup is removed or, in v2, becomes empty.
    pub fn wait_for_oom(&self, stop: BorrowedFd<'_>) -> io::Result<bool> {
        let (version, dir) = self.dir_with(Controller::Memory)?;
        let ended = match version {
            Version::V1 => self.wait_1(&dir, stop),
            Version::V2 => wait_2(&dir, stop),
        };
        match ended {
            Err(error) if is_gone(&error) => Ok(false),
            other => other,
        }
    }

    fn wait_1(&self, dir: &Path, stop: BorrowedFd<'_>) -> io::Result<bool> {
        let events = listen(dir)?;
        let mut polls = 0_u32;
        loop {
            if self.oom_kills()? > 0 {
                return Ok(true);
            }
            // The event also fires when the cgroup is removed.
            if !dir.exists() {
                return Ok(false);
            }
            let pause = (polls > 0).then_some(&PAUSE);
            polls = polls.saturating_sub(1);
            let mut polled = [events.as_fd(), stop].map(readable);
            poll(&mut polled, pause)?;
            if has_fired(&polled[1]) {
                return Ok(false);
            }
            if has_fired(&polled[0]) {
                let mut count = [0; 8];
                rustix::io::read(&events, &mut count)?;
                polls = POLLS;
            }
        }
    }

    /// Returns the status message of an OOM-killed container, in Mesos' words
    /// (src/slave/containerizer/mesos/isolators/cgroups/subsystems/memory.cpp).
    pub fn oom_message(&self) -> io::Result<String> {
        let usage = self.usage()?;
        let (_, dir) = self.dir_with(Controller::Memory)?;
        let mut text = reason(usage.statistics.mem_limit_bytes, usage.memory_peak_bytes);
        text += &format!(
            "\n\nMEMORY STATISTICS: \n{}\n",
            files::read(&dir.join("memory.stat"))?
        );
        Ok(text)
    }
}

/// Returns the first line of the OOM status message.
fn reason(limit: Option<u64>, peak: Option<u64>) -> String {
    // The kernel reclaims before it kills, so the peak may be slightly below the limit.
    let reached = |limit: u64| peak.is_none_or(|peak| peak >= limit - limit / 16);
    let cause = match limit.is_some_and(reached) {
        true => "Memory limit exceeded",
        // An ancestor reached its limit, and this container was the largest in it.
        false => "Out of memory, together with other containers",
    };
    let requested = limit.map_or_else(|| "unlimited".to_string(), bytes);
    let used = peak.map_or_else(|| "unknown".to_string(), bytes);
    format!("{cause}: Requested: {requested} Maximum Used: {used}")
}

/// Formats a size as Mesos does, in the largest unit that divides it.
fn bytes(amount: u64) -> String {
    let units = [(30, "GB"), (20, "MB"), (10, "KB")];
    let fits = |(shift, _): &&(u32, &str)| amount > 0 && amount.trailing_zeros() >= *shift;
    match units.iter().find(fits) {
        Some((shift, unit)) => format!("{}{unit}", amount >> shift),
        None => format!("{amount}B"),
    }
}

/// Registers an eventfd for OOM events in v1.
fn listen(dir: &Path) -> io::Result<OwnedFd> {
    let events = rustix::event::eventfd(0, EventfdFlags::CLOEXEC)?;
    let file = dir.join("memory.oom_control");
    let subject = File::open(&file).map_err(|error| named("open", &file, error))?;
    let numbers = format!("{} {}", events.as_raw_fd(), subject.as_raw_fd());
    files::write(&dir.join("cgroup.event_control"), numbers)?;
    Ok(events)
}

/// Waits for an OOM kill in v2, where `poll` reports changes of the event files. Unlike inotify,
/// `poll` has no per-user limit.
fn wait_2(dir: &Path, stop: BorrowedFd<'_>) -> io::Result<bool> {
    let mut memory = Watched::open(dir, "memory.events")?;
    let mut group = Watched::open(dir, "cgroup.events")?;
    let mut had_processes = false;
    loop {
        let populated = group.read()?;
        if value_of(&memory.read()?, "oom_kill").unwrap_or(0) > 0 {
            return Ok(true);
        }
        match value_of(&populated, "populated") {
            Some(0) if had_processes => return Ok(false),
            Some(0) => {}
            _ => had_processes = true,
        }
        let mut polled = [
            PollFd::new(&memory.file, PollFlags::PRI),
            PollFd::new(&group.file, PollFlags::PRI),
            readable(stop),
        ];
        poll(&mut polled, Some(&RECHECK))?;
        if has_fired(&polled[2]) {
            return Ok(false);
        }
    }
}

struct Watched {
    file: File,
    path: std::path::PathBuf,
}

impl Watched {
    fn open(dir: &Path, name: &str) -> io::Result<Self> {
        let path = dir.join(name);
        let file = File::open(&path).map_err(|error| named("open", &path, error))?;
        Ok(Self { file, path })
    }

    fn read(&mut self) -> io::Result<String> {
        let mut text = String::new();
        let read = self
            .file
            .rewind()
            .and_then(|()| self.file.read_to_string(&mut text));
        read.map_err(|error| named("read", &self.path, error))?;
        Ok(text)
    }
}

fn readable(file: BorrowedFd<'_>) -> PollFd<'_> {
    PollFd::from_borrowed_fd(file, PollFlags::IN)
}

fn has_fired(file: &PollFd<'_>) -> bool {
    !file.revents().is_empty()
}

fn poll(files: &mut [PollFd<'_>], timeout: Option<&Timespec>) -> io::Result<()> {
    match rustix::event::poll(files, timeout) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_formatted_as_in_mesos() {
        let texts = [32 << 20, 3 << 30, (32 << 20) + 4096, 5, 0].map(bytes);
        assert_eq!(texts, ["32MB", "3GB", "32772KB", "5B", "0B"]);
    }

    #[test]
    fn message_distinguishes_own_limit_from_shared_limit() {
        let own = reason(Some(32 << 20), Some(32 << 20));
        assert_eq!(
            own,
            "Memory limit exceeded: Requested: 32MB Maximum Used: 32MB"
        );
        assert!(reason(Some(32 << 20), None).starts_with("Memory limit exceeded: "));
        let others = reason(Some(1 << 30), Some(500 << 20));
        assert!(
            others.starts_with("Out of memory, together with "),
            "{others}"
        );
        assert!(reason(None, Some(1)).ends_with("Requested: unlimited Maximum Used: 1B"));
    }
}
