//! The parent cgroup of all containers, whose limits reserve resources for the agent. The crate
//! documentation explains the rules.

use std::io;
use std::path::{Path, PathBuf};

use crate::cgroup::Cgroup;
use crate::controller::Controller;
use crate::files;
use crate::hierarchies::Hierarchies;
use crate::limits::Limits;

/// The cgroup of the launchers, next to those of the containers.
pub const LAUNCHERS: &str = "launchers";

const RESERVED_BYTES: std::ops::RangeInclusive<u64> = 256 << 20..=1 << 30;

/// The resources that the agent and all containers share.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Machine {
    memory_bytes: u64,
    pids: u64,
}

impl Hierarchies {
    /// Creates or updates the parent cgroup of all containers, and [`LAUNCHERS`] in it.
    pub fn prepare(&self, root: impl Into<PathBuf>) -> io::Result<Cgroup> {
        let all = self.group(root);
        all.create()?;
        let mut limits = for_containers(self.machine()?);
        // The agent can run without these controllers.
        limits.memory_bytes = limits
            .memory_bytes
            .filter(|_| self.controls(Controller::Memory));
        limits.pids = limits.pids.filter(|_| self.controls(Controller::Pids));
        all.set_hard_limits(&limits)?;
        all.protect_children()?;
        let launchers = all.child(LAUNCHERS);
        launchers.create()?;
        if self.controls(Controller::Cpu) {
            // Launchers use little CPU, and must not wait behind containers to report an exit.
            let cpus = Some(f64::INFINITY);
            launchers.set(&Limits {
                cpus,
                ..Limits::default()
            })?;
        }
        Ok(all)
    }

    /// Measures the available resources. If the agent runs in a container, they may be less than
    /// the host's.
    fn machine(&self) -> io::Result<Machine> {
        let limit = |controller: Controller, names: [&str; 2]| {
            let Ok(hierarchy) = self.find(controller) else {
                return Ok(u64::MAX);
            };
            for name in names {
                if let Some(text) = files::read_if_there(&hierarchy.mount.join(name))? {
                    return Ok(files::parse_limit(&text).unwrap_or(u64::MAX));
                }
            }
            Ok::<u64, io::Error>(u64::MAX)
        };
        let kernel = |name: &str| {
            let text = files::read(&Path::new("/proc/sys/kernel").join(name))?;
            Ok::<u64, io::Error>(text.parse().unwrap_or(u64::MAX))
        };
        let memory_limit = limit(Controller::Memory, ["memory.max", "memory.limit_in_bytes"])?;
        let pids_limit = limit(Controller::Pids, ["pids.max", "pids.max"])?;
        Ok(Machine {
            memory_bytes: total_memory().min(memory_limit),
            pids: kernel("pid_max")?
                .min(kernel("threads-max")?)
                .min(pids_limit),
        })
    }
}

/// Returns the host's memory.
pub fn total_memory() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram as u64 * u64::from(info.mem_unit)
}

/// Returns the limits for all containers together. The default CPU weight is already right.
fn for_containers(machine: Machine) -> Limits {
    let reserved =
        (machine.memory_bytes / 16).clamp(*RESERVED_BYTES.start(), *RESERVED_BYTES.end());
    Limits {
        memory_bytes: Some(machine.memory_bytes - reserved.min(machine.memory_bytes / 2)),
        pids: Some(machine.pids - machine.pids / 16),
        ..Limits::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn left_to_agent(memory_bytes: u64, pids: u64) -> (u64, u64) {
        let machine = Machine { memory_bytes, pids };
        let limits = for_containers(machine);
        (
            memory_bytes - limits.memory_bytes.unwrap(),
            pids - limits.pids.unwrap(),
        )
    }

    #[test]
    fn resources_are_reserved_for_the_agent_on_every_machine_size() {
        assert_eq!(left_to_agent(256 * GIB, 4_194_304), (GIB, 262_144));
        assert_eq!(left_to_agent(8 * GIB, 32_768), (GIB / 2, 2_048));
        assert_eq!(left_to_agent(2 * GIB, 32_768), (GIB / 4, 2_048));
        assert_eq!(left_to_agent(GIB / 4, 100), (GIB / 8, 6));
    }
}
