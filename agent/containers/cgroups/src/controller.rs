//! Cgroup controllers, and the reasons why one is unavailable.

use std::fmt::{self, Display};
use std::path::Path;

use procfs::{CGroupControllers, FromBufRead};

/// A cgroup controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Controller {
    Cpu,
    /// CPU time accounting, which is a controller in v1 and built into v2.
    CpuAccounting,
    Memory,
    Pids,
    /// Device access control, which is a controller only in v1.
    Devices,
}

impl Controller {
    /// Returns the kernel's name for the controller.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::CpuAccounting => "cpuacct",
            Self::Memory => "memory",
            Self::Pids => "pids",
            Self::Devices => "devices",
        }
    }

    /// Explains a controller that no hierarchy has. `kernel` is the content of /proc/cgroups, and
    /// `unified` is the v2 mount point.
    pub(crate) fn why_missing(self, kernel: &str, unified: Option<&Path>) -> String {
        let name = self.name();
        // A kernel without cgroups has no such table.
        let all = CGroupControllers::from_buf_read(kernel.as_bytes()).map(|all| all.0);
        let row = all
            .unwrap_or_default()
            .into_iter()
            .find(|row| row.name == name);
        let row = row.map(|row| (row.hierarchy != 0, row.enabled));
        match (row, unified) {
            (Some((_, false)), _) => format!(
                "the kernel was started without the cgroup controller '{name}': \
                 add cgroup_enable={name} to its command line"
            ),
            (None, None) => format!("this kernel has no cgroup controller '{name}'"),
            // Newer kernels list only the controllers that v1 supports.
            (None | Some((false, _)), Some(mount)) => format!(
                "the cgroup controller '{name}' is not offered in {}/cgroup.controllers: \
                 under systemd the unit needs Delegate=yes, or this kernel does not have it",
                mount.display()
            ),
            (Some(_), _) => format!(
                "the cgroup controller '{name}' is not mounted here: \
                 mount -t cgroup -o {name} none /sys/fs/cgroup/{name}"
            ),
        }
    }
}

impl Display for Controller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KERNEL: &str = "#subsys_name\thierarchy\tnum_cgroups\tenabled
cpu\t0\t1\t1
memory\t0\t1\t0
cpuacct\t3\t1\t1";

    #[test]
    fn missing_controller_is_explained() {
        let unified = Some(Path::new("/sys/fs/cgroup"));
        let why = |controller: Controller, unified| controller.why_missing(KERNEL, unified);
        assert!(why(Controller::Memory, unified).contains("cgroup_enable=memory"));
        assert!(why(Controller::Cpu, unified).contains("Delegate=yes"));
        assert!(why(Controller::Cpu, None).contains("mount -t cgroup -o cpu "));
        assert!(why(Controller::CpuAccounting, unified).contains("not mounted here"));
        assert!(why(Controller::Pids, None).contains("has no cgroup controller 'pids'"));
        assert!(
            why(Controller::Pids, unified).contains("'pids' is not offered in /sys/fs/cgroup/")
        );
    }
}
