//! Removes empty cgroups that no agent has a record of, such as those of a deleted work directory.
//!
//! Several agents may share a parent cgroup, and a new container's cgroup is empty until its
//! command starts. A cgroup is therefore removed only after it was seen to be empty for a grace
//! period. Its modification time cannot replace that: the wall clock may jump, and the kernel
//! resets the time whenever it reloads the inode.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::time::{Duration, Instant};

use crate::cgroup::{Cgroup, LEAF};
use crate::share::LAUNCHERS;

/// Tracks the empty, unknown children of a cgroup.
#[derive(Debug)]
pub struct Orphans {
    parent: Cgroup,
    grace_period: Duration,
    empty_since: BTreeMap<String, Instant>,
}

impl Orphans {
    /// Starts with no orphans, so the first sweep removes nothing.
    pub fn new(parent: Cgroup, grace_period: Duration) -> Self {
        Self {
            parent,
            grace_period,
            empty_since: BTreeMap::new(),
        }
    }

    /// Removes the children that were empty and unknown in every sweep of the grace period, and
    /// returns their number.
    pub fn sweep(&mut self, now: Instant, is_known: impl Fn(&str) -> bool) -> io::Result<usize> {
        let mut remaining = BTreeMap::new();
        let mut removed = 0;
        for name in self.children()? {
            let group = self.parent.child(&name);
            if is_known(&name) || !group.processes()?.is_empty() {
                continue;
            }
            let since = self.empty_since.get(&name).copied().unwrap_or(now);
            // If the removal fails, the next sweep tries again.
            if now.duration_since(since) > self.grace_period && group.remove_dirs().is_ok() {
                removed += 1;
            } else {
                remaining.insert(name, since);
            }
        }
        self.empty_since = remaining;
        Ok(removed)
    }

    /// Returns the names of the containers' cgroups in any hierarchy.
    fn children(&self) -> io::Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for (_, dir) in self.parent.dirs()? {
            let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
            let directories =
                entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            names.extend(directories.filter_map(|entry| entry.file_name().into_string().ok()));
        }
        names.retain(|name| name != LAUNCHERS && name != LEAF);
        Ok(names)
    }
}
