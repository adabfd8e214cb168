//! The limits on memory and processes that apply to a cgroup. Those of all its ancestors do too,
//! and `/proc` shows none of them.

use std::io;
use std::path::Path;

use crate::cgroup::{Cgroup, subtree};
use crate::controller::Controller;
use crate::detect::Version;
use crate::files::{self, value_of};
use crate::hierarchies::Hierarchies;

/// One limit, in bytes or in processes, and how much of it is left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Allowance {
    pub free: u64,
    pub limit: u64,
}

impl Hierarchies {
    /// Returns the limits of the memory or the pids controller that apply to this process.
    pub fn own_allowances(&self, controller: Controller) -> io::Result<Vec<Allowance>> {
        match self.find(controller) {
            Ok(hierarchy) => self.allowances(controller, &hierarchy.own),
            // A controller that is not there limits nothing.
            Err(_) => Ok(Vec::new()),
        }
    }

    fn allowances(&self, controller: Controller, path: &Path) -> io::Result<Vec<Allowance>> {
        let hierarchy = self.find(controller)?;
        let names = match (controller, hierarchy.version) {
            (Controller::Memory, Version::V1) => ["memory.limit_in_bytes", "memory.usage_in_bytes"],
            (Controller::Memory, Version::V2) => ["memory.max", "memory.current"],
            _ => ["pids.max", "pids.current"],
        };
        let mut found = Vec::new();
        for dir in path.ancestors().map(|above| hierarchy.mount.join(above)) {
            let limit = files::read_if_there(&dir.join(names[0]))?;
            let Some(limit) = limit.as_deref().and_then(files::parse_limit) else {
                continue;
            };
            let mut used = files::read_limit(&dir.join(names[1]))?.unwrap_or_default();
            if controller == Controller::Memory {
                used = used.saturating_sub(page_cache(hierarchy.version, &dir)?);
            }
            let free = limit.saturating_sub(used);
            found.push(Allowance { free, limit });
        }
        Ok(found)
    }
}

impl Cgroup {
    /// Returns the limits of the memory or the pids controller that apply to this cgroup.
    pub fn allowances(&self, controller: Controller) -> io::Result<Vec<Allowance>> {
        match self.hierarchies().controls(controller) {
            true => self.hierarchies().allowances(controller, self.path()),
            false => Ok(Vec::new()),
        }
    }

    /// Returns the number of processes and threads in this cgroup and below it, if it exists.
    pub fn process_ids(&self) -> io::Result<Option<u64>> {
        let (_, dir) = self.dir_with(Controller::Pids)?;
        let count = files::read_if_there(&dir.join("pids.current"))?;
        Ok(count.as_deref().and_then(files::parse_limit))
    }

    /// Returns the limit on processes, if it has kept a process or a thread from starting.
    pub fn reached_process_limit(&self) -> io::Result<Option<u64>> {
        let limits = self.allowances(Controller::Pids)?;
        let Some(limit) = limits.iter().map(|it| it.limit).min() else {
            return Ok(None);
        };
        // Most kernels count the refusal only in the cgroup of the process that was refused.
        for dir in subtree(&self.dir_with(Controller::Pids)?.1)? {
            let events = files::read_if_there(&dir.join("pids.events"))?;
            if events.and_then(|it| value_of(&it, "max")) > Some(0) {
                return Ok(Some(limit));
            }
        }
        Ok(None)
    }
}

/// Returns the cached bytes of files, which the kernel frees before it kills a process.
fn page_cache(version: Version, dir: &Path) -> io::Result<u64> {
    let keys = match version {
        Version::V1 => ["total_active_file", "total_inactive_file"],
        Version::V2 => ["active_file", "inactive_file"],
    };
    let text = files::read(&dir.join("memory.stat"))?;
    Ok(keys.iter().filter_map(|key| value_of(&text, key)).sum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::Unified;

    #[test]
    fn limits_of_all_ancestors_apply_and_the_page_cache_is_free() {
        let mut tree = Unified::new("memory pids");
        tree.own = "service/agent".into();
        for (name, text) in [
            ("pids.max", "2048"),
            ("pids.current", "48"),
            ("service/pids.max", "max"),
            ("service/memory.max", "1000"),
            ("service/memory.current", "900"),
            (
                "service/memory.stat",
                "anon 600\nactive_file 100\ninactive_file 200",
            ),
            ("service/agent/pids.max", "10"),
            ("service/agent/pids.current", "12"),
        ] {
            tree.file(name, text);
        }
        let of = |controller| tree.hierarchies().own_allowances(controller).unwrap();
        let allowance = |free, limit| Allowance { free, limit };
        assert_eq!(of(Controller::Memory), [allowance(400, 1_000)]);
        assert_eq!(
            of(Controller::Pids),
            [allowance(0, 10), allowance(2_000, 2_048)]
        );
    }
}
