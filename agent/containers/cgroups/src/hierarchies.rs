//! The cgroup hierarchies of this host.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::cgroup::{Cgroup, ENABLED};
use crate::controller::Controller;
use crate::detect::{self, Hierarchy, Version};
use crate::files;

/// A cheaply cloneable handle to all hierarchies. V1 has several, v2 has one, and hybrid hosts have
/// both.
#[derive(Debug, Clone)]
pub struct Hierarchies {
    all: Arc<[Hierarchy]>,
}

impl Hierarchies {
    /// Finds the mounted hierarchies, and fails if there are none.
    pub fn detect() -> io::Result<Self> {
        let mounts = crate::mounts()?;
        // A kernel without cgroups has no such file.
        let own = files::read_if_there(Path::new("/proc/self/cgroup"))?.unwrap_or_default();
        let mut found = detect::hierarchies(&mounts, &own);
        // Skip hierarchies that another mount hides.
        found.retain(|hierarchy| hierarchy.mount.join("cgroup.procs").exists());
        if found.is_empty() {
            let text = "no cgroups are mounted: mount -t cgroup2 none /sys/fs/cgroup; \
                        in a container, mount the host's /sys/fs/cgroup into it";
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        for hierarchy in &mut found {
            if hierarchy.version == Version::V2 {
                let offered = files::read(&hierarchy.mount.join("cgroup.controllers"))?;
                hierarchy.controllers = offered.split(' ').map(str::to_string).collect();
            }
        }
        Ok(Self::new(found))
    }

    pub(crate) fn new(all: Vec<Hierarchy>) -> Self {
        Self { all: all.into() }
    }

    /// Returns the cgroup at a path, which need not exist.
    pub fn group(&self, path: impl Into<PathBuf>) -> Cgroup {
        Cgroup::new(self.clone(), &path.into())
    }

    /// Returns whether a controller is available.
    pub fn controls(&self, controller: Controller) -> bool {
        self.with(controller).is_some()
    }

    /// Fails with advice if a controller is unavailable.
    pub fn require(&self, controller: Controller) -> io::Result<()> {
        self.find(controller).map(|_| ())
    }

    pub(crate) fn find(&self, controller: Controller) -> io::Result<&Hierarchy> {
        self.with(controller).ok_or_else(|| {
            // Without this file the kernel has no controllers.
            let kernel = fs::read_to_string("/proc/cgroups").unwrap_or_default();
            let unified = self.all.iter().find(|h| h.version == Version::V2);
            let unified = unified.map(|hierarchy| hierarchy.mount.as_path());
            let text = controller.why_missing(&kernel, unified);
            io::Error::new(ErrorKind::Unsupported, text)
        })
    }

    fn with(&self, controller: Controller) -> Option<&Hierarchy> {
        let has = |hierarchy: &&Hierarchy| {
            let mut names = hierarchy.controllers.iter();
            names.any(|name| name == controller.name())
        };
        let counts_always = |hierarchy: &&Hierarchy| {
            controller == Controller::CpuAccounting && hierarchy.version == Version::V2
        };
        let found = self.all.iter().find(has);
        found.or_else(|| self.all.iter().find(counts_always))
    }

    /// Returns whether containers use a hierarchy. On a hybrid host, v2 often has no controllers
    /// and only tracks services. If the agent is in the v2 root cgroup, it belongs to no service,
    /// so its containers skip that hierarchy and start faster.
    pub(crate) fn is_in_use(&self, hierarchy: &Hierarchy) -> bool {
        let mut offered = hierarchy.controllers.iter();
        hierarchy.version == Version::V1
            || !hierarchy.own.as_os_str().is_empty()
            || offered.any(|name| ENABLED.contains(&name.as_str()))
            || self.all.iter().all(|other| other.version == Version::V2)
    }

    /// Returns whether a container can start in its cgroup, with device rules, without the runtime
    /// moving it: see [`Cgroup::enter`] and [`Cgroup::set_devices`].
    pub fn allow_direct_entry(&self) -> bool {
        let mut in_use = self.all.iter().filter(|one| self.is_in_use(one));
        in_use.all(|one| one.version == Version::V1) && self.controls(Controller::Devices)
    }

    pub(crate) fn all(&self) -> &[Hierarchy] {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hierarchy(version: Version, controllers: &[&str]) -> Hierarchy {
        Hierarchy {
            version,
            mount: format!("/{}", controllers.join("+")).into(),
            read_only: false,
            controllers: controllers.iter().map(ToString::to_string).collect(),
            own: PathBuf::new(),
        }
    }

    #[test]
    fn controllers_are_found_in_their_hierarchy() {
        let both = Hierarchies::new(vec![
            hierarchy(Version::V1, &["cpu", "cpuacct"]),
            hierarchy(Version::V2, &["memory"]),
        ]);
        let mount = |controller| both.with(controller).map(|h| h.mount.display().to_string());
        assert_eq!(mount(Controller::CpuAccounting).unwrap(), "/cpu+cpuacct");
        assert_eq!(mount(Controller::Memory).unwrap(), "/memory");
        assert_eq!(mount(Controller::Pids), None);
        let error = both.require(Controller::Pids).unwrap_err();
        assert!(error.to_string().contains("'pids'"), "{error}");

        assert!(!both.allow_direct_entry());

        let unified = Hierarchies::new(vec![hierarchy(Version::V2, &[])]);
        assert!(unified.is_in_use(&unified.all[0]) && !unified.allow_direct_entry());
        assert!(unified.controls(Controller::CpuAccounting));
        assert!(!unified.controls(Controller::Cpu));
    }

    #[test]
    fn hybrid_v2_hierarchy_is_used_only_inside_a_service() {
        let with = |own: &str| {
            let mut second = hierarchy(Version::V2, &["hugetlb"]);
            second.own = own.into();
            Hierarchies::new(vec![hierarchy(Version::V1, &["memory", "devices"]), second])
        };
        let (shell, service) = (with(""), with("system.slice/caprock-agent.service"));
        assert!(!shell.is_in_use(&shell.all[1]) && shell.allow_direct_entry());
        assert!(service.is_in_use(&service.all[1]) && !service.allow_direct_entry());
    }
}
