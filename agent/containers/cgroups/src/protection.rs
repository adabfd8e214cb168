//! Passes the memory protection of containers up to their parent cgroup.
//!
//! When the whole machine is short of memory, v2 protects a cgroup only within the `memory.low` of
//! its parent. The parent gets the sum of the requests and no more. With `max`, the file cache that
//! finished tasks have left behind would displace the memory of the agent and of other services.

use std::fs;
use std::io;

use crate::cgroup::Cgroup;
use crate::controller::Controller;
use crate::detect::Version;
use crate::files::{self, is_gone, named};

const PROTECTED: &str = "memory.low";

impl Cgroup {
    /// Returns whether the protection of the children depends on [`Self::protect_children`].
    pub fn bounds_protection(&self) -> bool {
        let found = self.hierarchies().find(Controller::Memory);
        found.is_ok_and(|hierarchy| hierarchy.version == Version::V2)
    }

    /// Protects as much memory as all children together request. It asks the kernel for them,
    /// because several agents may share the cgroup, and launchers remove children too.
    pub fn protect_children(&self) -> io::Result<()> {
        if !self.bounds_protection() {
            return Ok(());
        }
        let (_, dir) = self.dir_with(Controller::Memory)?;
        let mut sum = 0_u64;
        for entry in fs::read_dir(&dir).map_err(|error| named("list", &dir, error))? {
            let entry = entry.map_err(|error| named("list", &dir, error))?;
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                continue;
            }
            match files::read_limit(&entry.path().join(PROTECTED)) {
                Err(error) if is_gone(&error) => {}
                bytes => sum = sum.saturating_add(bytes?.unwrap_or_default()),
            }
        }
        files::write(&dir.join(PROTECTED), sum)
    }
}

#[cfg(test)]
mod tests {
    use crate::test_support::Unified;

    #[test]
    fn parent_protects_the_sum_of_the_current_requests() {
        let tree = Unified::new("memory");
        for (group, bytes) in [("all", "0"), ("all/a", "4096"), ("all/b", "8192")] {
            tree.file(&format!("{group}/memory.low"), bytes);
        }
        tree.file("all/leaf/cgroup.procs", "");
        let all = tree.hierarchies().group("all");
        all.protect_children().unwrap();
        assert_eq!(tree.read("all/memory.low"), "12288");

        std::fs::remove_dir_all(tree.path("all/b")).unwrap();
        all.protect_children().unwrap();
        assert_eq!(tree.read("all/memory.low"), "4096");
    }
}
