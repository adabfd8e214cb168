//! The limit of open files, and which connections are still accepted when few are left.
//!
//! The kernel gives each new file the lowest free descriptor, so the descriptor of a connection
//! shows how close the process is to its limit. The last descriptors are reserved for important
//! peers.
//!
//! ```text
//!   0                                          limit-128    limit-64   limit-32   limit
//!   |  any peer                                | agents,    | other    | files of |
//!   |                                          | executors  | members  | our own  |
//! ```

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::OnceLock;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::metrics::Values;

/// Below this limit, the files of the Raft log leave almost no descriptors for connections.
const MIN_LIMIT: u64 = 192;

/// The priority of a peer, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// A scheduler, an operator or a tool, which can retry later.
    Client,
    /// An agent at a master, or an executor at an agent. Tasks depend on these connections.
    Attached,
    /// Another member of the quorum, which is needed to commit anything.
    Member,
}

impl Rank {
    /// Returns the number of descriptors that are reserved for higher ranks.
    fn reserve(self) -> u64 {
        match self {
            Self::Client => 128,
            Self::Attached => 64,
            Self::Member => 32,
        }
    }

    /// Returns the lowest rank that may use this descriptor, or `None` if it is reserved for the
    /// process itself.
    pub fn needed_for(number: RawFd) -> Option<Self> {
        let taken = u64::try_from(number).unwrap_or(0);
        let limit = limit();
        [Self::Client, Self::Attached, Self::Member]
            .into_iter()
            .find(|rank| taken < limit.saturating_sub(rank.reserve()))
    }
}

/// Returns the current limit, which `prlimit` can change while the process runs.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The soft limit that the process was started with.
static INHERITED: OnceLock<u64> = OnceLock::new();

/// Raises the soft limit to the hard limit. Service managers set a soft limit of 1,024 to protect
/// programs that use `select`, and expect all others to raise it.
///
/// # Errors
/// Fails if the hard limit is too low to run at all.
pub fn raise() -> io::Result<()> {
    let mut limits = getrlimit(Resource::Nofile);
    INHERITED.get_or_init(|| limits.current.unwrap_or(u64::MAX));
    if limits.current != limits.maximum {
        limits.current = limits.maximum;
        setrlimit(Resource::Nofile, limits)?;
    }
    let limit = limit();
    if limit < MIN_LIMIT {
        return Err(io::Error::other(format!(
            "the open file limit is {limit}, below the minimum of {MIN_LIMIT}: raise the hard \
             limit (ulimit -Hn, or LimitNOFILE= in a systemd unit)"
        )));
    }
    let connections = limit - Rank::Client.reserve();
    tracing::info!(limit, connections, "limit of open files");
    Ok(())
}

/// Returns the soft limit that this process was started with. Child processes get it back, because
/// they may use `select`.
pub fn inherited() -> u64 {
    INHERITED.get().copied().unwrap_or_else(limit)
}

/// Sets the soft limit of this process before it executes another program.
pub fn restore(soft: u64) -> io::Result<()> {
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = Some(limits.maximum.map_or(soft, |hard| soft.min(hard)));
    Ok(setrlimit(Resource::Nofile, limits)?)
}

/// Returns whether a descriptor is available for an outgoing connection on behalf of a peer of this
/// rank.
pub fn has_room_for(rank: Rank) -> bool {
    // The connection would get the same descriptor as this file.
    match File::open("/") {
        Ok(file) => Rank::needed_for(file.as_raw_fd()).is_some_and(|needed| needed <= rank),
        // Other errors, such as a denied permission, do not indicate a shortage.
        Err(error) => !matches!(
            Errno::from_io_error(&error),
            Some(Errno::MFILE | Errno::NFILE)
        ),
    }
}

/// Returns the error text for a rejected client.
pub fn refusal() -> String {
    let limit = limit();
    format!("Too many connections: the limit is {limit} files (ulimit -n); retry later")
}

/// Adds the number of open files and the limit to the metrics.
pub fn gauges(values: &mut Values) {
    // One descriptor belongs to the directory that is being read.
    let open =
        std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count().saturating_sub(1));
    values.set("caprock/open_files", open as f64);
    values.set("caprock/open_files_limit", limit() as f64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_descriptors_are_reserved_for_higher_ranks() {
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
