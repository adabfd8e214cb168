//! Charges a container for the CPU time of a process that works for it.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::cgroup::{Cgroup, make_one};
use crate::controller::Controller;
use crate::detect::Version;
use crate::files;

/// The child of a container's cgroup that holds its launcher.
const OUTPUT: &str = "output";
/// The `oom_score_adj` of a process that the kernel never kills, not even with its whole cgroup.
const NEVER_KILLED: i32 = -1000;

impl Cgroup {
    /// Moves this process under the CPU weight and quota of the cgroup. It must leave with
    /// [`Cgroup::add`] before the cgroup is killed.
    ///
    /// In v2 the memory limit comes with them. A process that may not protect itself from that
    /// limit's OOM kill stays where it is.
    pub fn charge_own_cpu_time(&self) -> io::Result<()> {
        for controller in [Controller::Cpu, Controller::CpuAccounting] {
            let Ok(hierarchy) = self.hierarchies().find(controller) else {
                continue;
            };
            if hierarchy.version == Version::V2 {
                match files::write(Path::new("/proc/self/oom_score_adj"), NEVER_KILLED) {
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => continue,
                    other => other?,
                }
            }
            let dir = self.dir_with(controller)?.1.join(OUTPUT);
            make_one(hierarchy, &dir)?;
            files::write(&dir.join("cgroup.procs"), std::process::id())?;
        }
        Ok(())
    }
}
