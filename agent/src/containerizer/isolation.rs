//! `--isolation`: the names of Mesos' isolators, and what each does here (Mesos:
//! docs/mesos-containerizer.md).

use std::fmt;
use std::str::FromStr;

/// What limits containers without an image have. Those with one always have all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Isolation {
    /// As given.
    names: String,
    pub cpu: bool,
    pub memory: bool,
    pub disk: bool,
    pub gpu: bool,
}

/// What an isolator is to this agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Isolator {
    Cpu,
    Memory,
    CpuAndMemory,
    Disk,
    Gpu,
    /// A container that asks for it has it, whatever the list says.
    Always,
    Missing,
}

const ISOLATORS: [(&str, Isolator); 42] = [
    ("cgroups/cpu", Isolator::Cpu),
    ("cgroups/mem", Isolator::Memory),
    ("cgroups/all", Isolator::CpuAndMemory),
    ("cgroups", Isolator::CpuAndMemory),
    ("disk/du", Isolator::Disk),
    ("posix/disk", Isolator::Disk),
    ("gpu/nvidia", Isolator::Gpu),
    ("posix", Isolator::Always),
    ("process", Isolator::Always),
    ("posix/cpu", Isolator::Always),
    ("posix/mem", Isolator::Always),
    ("posix/rlimits", Isolator::Always),
    ("cgroups/blkio", Isolator::Always),
    ("cgroups/cpuset", Isolator::Always),
    ("cgroups/devices", Isolator::Always),
    ("cgroups/pids", Isolator::Always),
    ("docker/runtime", Isolator::Always),
    ("environment_secret", Isolator::Always),
    ("filesystem/linux", Isolator::Always),
    ("filesystem/posix", Isolator::Always),
    ("linux/capabilities", Isolator::Always),
    ("linux/seccomp", Isolator::Always),
    ("namespaces/ipc", Isolator::Always),
    ("namespaces/pid", Isolator::Always),
    ("network/cni", Isolator::Always),
    ("volume/host_path", Isolator::Always),
    ("volume/image", Isolator::Always),
    ("volume/sandbox_path", Isolator::Always),
    ("volume/secret", Isolator::Always),
    ("appc/runtime", Isolator::Missing),
    ("cgroups/hugetlb", Isolator::Missing),
    ("cgroups/net_cls", Isolator::Missing),
    ("cgroups/net_prio", Isolator::Missing),
    ("cgroups/perf_event", Isolator::Missing),
    ("disk/xfs", Isolator::Missing),
    ("docker/volume", Isolator::Missing),
    ("filesystem/shared", Isolator::Missing),
    ("linux/devices", Isolator::Missing),
    ("linux/nnp", Isolator::Missing),
    ("network/port_mapping", Isolator::Missing),
    ("network/ports", Isolator::Missing),
    ("volume/csi", Isolator::Missing),
];

impl FromStr for Isolation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names: Vec<&str> = text.split(',').map(str::trim).collect();
        let names: Vec<&str> = names.into_iter().filter(|name| !name.is_empty()).collect();
        let mut isolation = Self {
            names: names.join(","),
            cpu: false,
            memory: false,
            disk: false,
            gpu: false,
        };
        for name in names {
            let known = ISOLATORS.iter().find(|(known, _)| *known == name);
            match known.map(|(_, isolator)| isolator) {
                Some(Isolator::Cpu) => isolation.cpu = true,
                Some(Isolator::Memory) => isolation.memory = true,
                Some(Isolator::CpuAndMemory) => (isolation.cpu, isolation.memory) = (true, true),
                Some(Isolator::Disk) => isolation.disk = true,
                Some(Isolator::Gpu) => isolation.gpu = true,
                Some(Isolator::Always) => {}
                Some(Isolator::Missing) => {
                    return Err(format!("there is no '{name}' in Caprock: leave it out"));
                }
                None => return Err(unknown(name)),
            }
        }
        Ok(isolation)
    }
}

fn unknown(name: &str) -> String {
    let there = ISOLATORS.iter();
    let there = there.filter(|(_, isolator)| *isolator != Isolator::Missing);
    let there: Vec<&str> = there.map(|(name, _)| *name).collect();
    format!("'{name}' is unknown; there are {}", there.join(", "))
}

impl fmt::Display for Isolation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_mesos() {
        let of = |text: &str| text.parse::<Isolation>().unwrap();
        let usual = of("posix/cpu,posix/mem");
        assert!(!usual.cpu && !usual.memory);
        let limited = of(" cgroups/cpu, cgroups/mem,filesystem/linux,");
        assert!(limited.cpu && limited.memory);
        assert_eq!(
            limited.to_string(),
            "cgroups/cpu,cgroups/mem,filesystem/linux"
        );
        assert!(of("cgroups/mem").memory && !of("cgroups/mem").cpu);
        assert!(of("cgroups/all").cpu && of("").names.is_empty());
    }

    #[test]
    fn what_is_not_there_is_refused_by_name() {
        let error = |text: &str| text.parse::<Isolation>().unwrap_err();
        assert!(error("cgroups/cpu,disk/xfs").contains("'disk/xfs'"));
        let unknown = error("cgroup/cpu");
        assert!(unknown.contains("'cgroup/cpu' is unknown") && unknown.contains("cgroups/cpu"));
    }
}
