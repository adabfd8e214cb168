//! How many files this process may have open, and who may still connect when there are few left.
//!
//! Connections are files, too. The system gives each new file the lowest number that is free, so
//! the number of a connection says whether there is still room for it: clients get only numbers
//! that leave the last ones to those that matter more.
//!
//! ```text
//!   0                                          limit-128    limit-64   limit-32   limit
//!   |  anybody                                 | agents,    | other    | files of |
//!   |                                          | executors  | members  | our own  |
//! ```

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::OnceLock;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::metrics::Values;

/// With fewer there is hardly a place for anybody beside the files of the log.
const LEAST: u64 = 192;

/// Who connects, the least important first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// A scheduler, an operator, a tool: it is told to come back later.
    Client,
    /// An agent to a master, an executor to an agent: tasks depend on it.
    Attached,
    /// Another member of the quorum: without it nothing is accepted any more.
    Member,
}

impl Rank {
    /// Numbers that are left to others.
    fn spares(self) -> u64 {
        match self {
            Self::Client => 128,
            Self::Attached => 64,
            Self::Member => 32,
        }
    }

    /// Who may have a file of this number, at least; none: nobody but the process itself.
    pub fn needed_for(number: RawFd) -> Option<Self> {
        let taken = u64::try_from(number).unwrap_or(0);
        let limit = limit();
        [Self::Client, Self::Attached, Self::Member]
            .into_iter()
            .find(|rank| taken < limit.saturating_sub(rank.spares()))
    }
}

/// How many files may be open now. It can be changed while the process runs, with `prlimit`.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The soft limit that the process was started with.
static INHERITED: OnceLock<u64> = OnceLock::new();

/// Raises the soft limit to the hard one. Service managers start everything with a soft limit of
/// 1,024, for the sake of programs that use `select`; all others are expected to raise it.
///
/// # Errors
/// The hard limit is too low to run at all.
pub fn raise() -> io::Result<()> {
    let mut limits = getrlimit(Resource::Nofile);
    INHERITED.get_or_init(|| limits.current.unwrap_or(u64::MAX));
    if limits.current != limits.maximum {
        limits.current = limits.maximum;
        setrlimit(Resource::Nofile, limits)?;
    }
    let limit = limit();
    if limit < LEAST {
        return Err(io::Error::other(format!(
            "only {limit} files may be open, and at least {LEAST} are needed: raise the hard limit \
             (ulimit -Hn, or LimitNOFILE= in a systemd unit)"
        )));
    }
    let connections = limit - Rank::Client.spares();
    tracing::info!("room for about {connections} connections: the limit of open files is {limit}");
    Ok(())
}

/// The soft limit that this process was started with. Programs that it starts may be ones that use
/// `select`: they should have what they would have without this process between.
pub fn inherited() -> u64 {
    INHERITED.get().copied().unwrap_or_else(limit)
}

/// Sets the soft limit of this process, which is about to become another program.
pub fn restore(soft: u64) -> io::Result<()> {
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = Some(limits.maximum.map_or(soft, |hard| soft.min(hard)));
    Ok(setrlimit(Resource::Nofile, limits)?)
}

/// Whether there is room for a connection that this process opens for somebody of this rank.
pub fn has_room_for(rank: Rank) -> bool {
    // Its number is the next one.
    match File::open("/") {
        Ok(file) => Rank::needed_for(file.as_raw_fd()).is_some_and(|needed| needed <= rank),
        // A process may also be forbidden to read this folder, which says nothing of room.
        Err(error) => !matches!(
            Errno::from_io_error(&error),
            Some(Errno::MFILE | Errno::NFILE)
        ),
    }
}

/// What a client reads that is turned away.
pub fn refusal() -> String {
    let limit = limit();
    format!("Too many connections: this process may have {limit} files open (ulimit -n). Try later")
}

/// Adds how many files are open, and how many may be.
pub fn gauges(values: &mut Values) {
    // One of them is the folder that is being read.
    let open =
        std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count().saturating_sub(1));
    values.set("caprock/open_files", open as f64);
    values.set("caprock/open_files_limit", limit() as f64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_numbers_are_kept_for_those_that_matter() {
        let limit = i32::try_from(limit().min(1 << 20)).unwrap();
        restore(u64::try_from(limit).unwrap()).unwrap();
        let needed = |below: i32| Rank::needed_for(limit - below);
        assert_eq!(needed(129), Some(Rank::Client));
        assert_eq!(needed(128), Some(Rank::Attached));
        assert_eq!(needed(65), Some(Rank::Attached));
        assert_eq!(needed(64), Some(Rank::Member));
        assert_eq!(needed(33), Some(Rank::Member));
        assert_eq!(needed(32), None);
        assert!(has_room_for(Rank::Client));
    }

    #[test]
    fn open_files_are_counted() {
        let mut values = Values::default();
        gauges(&mut values);
        assert!(values.named["caprock/open_files"] >= 3.0);
        assert!(values.named["caprock/open_files_limit"] >= 192.0);
    }
}
