//! `--isolation`: the names of Mesos' isolators, and their effect in Caprock (Mesos:
//! docs/mesos-containerizer.md).

use std::path::Path;
use std::str::FromStr;
use std::{fmt, fs, io};

use crate::machine;

/// The name that leaves CPU and memory limits to [`Isolation::resolve`].
const AUTO: &str = "auto";
/// Exists in work directories that were created by a version that limits tasks by default.
const MARKER: &str = "limit-tasks";

/// The limits that apply to containers without an image. Those with an image always have CPU and
/// memory limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Isolation {
    /// The flag's value.
    names: String,
    pub cpu: bool,
    pub memory: bool,
    pub disk: bool,
    pub gpu: bool,
}

/// The effect of an isolator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Isolator {
    Cpu,
    Memory,
    CpuAndMemory,
    Disk,
    Gpu,
    /// Always available, whether or not it is listed.
    Always,
    Missing,
}

const ISOLATORS: [(&str, Isolator); 43] = [
    (AUTO, Isolator::Always),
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

/// `--isolation` names an isolator that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IsolationError {
    #[error("the isolator '{0}' is not implemented: remove it")]
    Unsupported(String),
    #[error("unknown isolator '{0}'; the supported ones are {supported}", supported = supported())]
    Unknown(String),
}

impl FromStr for Isolation {
    type Err = IsolationError;

    fn from_str(text: &str) -> Result<Self, IsolationError> {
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
                Some(Isolator::Missing) => return Err(IsolationError::Unsupported(name.into())),
                None => return Err(IsolationError::Unknown(name.into())),
            }
        }
        Ok(isolation)
    }
}

impl Isolation {
    /// Replaces `auto` with CPU and memory limits, if the host can enforce them. A work directory
    /// of an earlier version or of Mesos gets none, because its tasks may rely on exceeding their
    /// requests.
    pub(crate) fn resolve(
        &mut self,
        work_dir: &Path,
        can_limit: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        let marker = work_dir.join(MARKER);
        if machine::is_new_work_dir(work_dir) {
            fs::write(&marker, "")?;
        }
        if !self.names.split(',').any(|name| name == AUTO) {
            return Ok(());
        }
        let chosen = match marker.exists() && can_limit() {
            true => {
                (self.cpu, self.memory) = (true, true);
                "cgroups/cpu,cgroups/mem"
            }
            false => "posix/cpu,posix/mem",
        };
        self.names = self.names.replace(AUTO, chosen);
        Ok(())
    }
}

fn supported() -> String {
    let known = ISOLATORS.iter();
    let known = known.filter(|(_, isolator)| *isolator != Isolator::Missing);
    known.map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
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
    fn mesos_isolator_names_are_accepted() {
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
    fn default_is_auto() {
        let config = crate::AgentConfig::default();
        assert_eq!(config.containers.isolation.to_string(), AUTO);
    }

    #[test]
    fn auto_limits_only_new_work_directories_on_capable_hosts() {
        let start = |text: &str, dir: &Path, can_limit| {
            let mut isolation: Isolation = text.parse().unwrap();
            isolation.resolve(dir, || can_limit).unwrap();
            fs::create_dir_all(dir.join("containers")).unwrap();
            (isolation.memory, isolation.to_string())
        };
        let unlimited = (false, "posix/cpu,posix/mem".to_owned());
        let new = tempfile::tempdir().unwrap();
        assert_eq!(start("auto", new.path(), false), unlimited);
        assert_eq!(start("posix/cpu,posix/mem", new.path(), true), unlimited);
        let limited = (true, "cgroups/cpu,cgroups/mem,disk/du".to_owned());
        assert_eq!(start("auto,disk/du", new.path(), true), limited);

        let upgraded = tempfile::tempdir().unwrap();
        fs::create_dir(upgraded.path().join("containers")).unwrap();
        assert_eq!(start("auto", upgraded.path(), true), unlimited);
        assert!(start("cgroups/mem", upgraded.path(), true).0);

        let replaced = tempfile::tempdir().unwrap();
        fs::create_dir(replaced.path().join("meta.mesos")).unwrap();
        assert_eq!(start("auto", replaced.path(), true), unlimited);
    }

    #[test]
    fn unsupported_isolators_are_rejected_by_name() {
        let error = |text: &str| text.parse::<Isolation>().unwrap_err().to_string();
        assert!(error("cgroups/cpu,disk/xfs").contains("'disk/xfs'"));
        let unknown = error("cgroup/cpu");
        assert!(
            unknown.contains("unknown isolator 'cgroup/cpu'") && unknown.contains("cgroups/cpu")
        );
    }
}
