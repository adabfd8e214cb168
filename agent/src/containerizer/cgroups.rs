//! The control groups of containers, `<root>/<container>` in each hierarchy. They are outside of
//! the agent's own, as are those of the launchers, so that no container ends with the agent's
//! service.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use caprock_agent_core::ContainerResources;
use caprock_cgroups::{Cgroup, Hierarchies, LAUNCHERS, Limits};
use caprock_model::ContainerId;

use super::limits::{self, Policy};
use super::run_dir::{GroupRecord, RunDir};

/// No container takes so long from its group to its first process.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// The groups of this agent's containers.
#[derive(Debug)]
pub struct Groups {
    hierarchies: Hierarchies,
    /// `--cgroups_root`
    root: PathBuf,
    policy: Policy,
    /// What containers may use whose tasks have come or gone since their launch was ordered.
    updated: Mutex<BTreeMap<ContainerId, ContainerResources>>,
    /// Held while a group is made or limited, so that the newest limits are the last ones.
    changing: Mutex<()>,
}

/// A group that is to be made.
#[derive(Debug, Clone)]
pub struct Wanted {
    pub container: ContainerId,
    pub record: GroupRecord,
    /// None: what those above it may use.
    pub resources: Option<ContainerResources>,
}

/// Whether agents of this machine could hold containers to limits, if they ran as this process
/// does.
pub fn can_limit_containers() -> bool {
    let root = crate::AgentConfig::default().containers.cgroups_root;
    let prepared = Hierarchies::detect().and_then(|hierarchies| hierarchies.prepare(root));
    prepared.is_ok()
}

impl Groups {
    /// Fails where this process cannot make groups.
    pub fn open(root: PathBuf, policy: Policy) -> io::Result<Self> {
        let hierarchies = Hierarchies::detect()?;
        hierarchies.prepare(&root)?;
        Ok(Self {
            hierarchies,
            root,
            policy,
            updated: Mutex::default(),
            changing: Mutex::default(),
        })
    }

    /// Path of the launchers' group, below the root of each hierarchy.
    pub fn launchers(&self) -> PathBuf {
        self.root.join(LAUNCHERS)
    }

    /// Path of a container's group.
    pub fn path_of(&self, container: &ContainerId) -> PathBuf {
        self.root.join(container.as_str())
    }

    /// The group at a path.
    pub fn group(&self, path: &Path) -> Cgroup {
        self.hierarchies.group(path)
    }

    /// Whether a container can begin in its group, which is faster than to have a runtime move it
    /// there. With a quota the runtime would be held to that, too.
    pub fn can_begin_in_group(&self, resources: &ContainerResources) -> bool {
        let quota = self.policy.limits(resources, true).cpu_quota;
        self.hierarchies.are_quick() && !quota.is_some_and(f64::is_finite)
    }

    /// Makes a group, and notes it where a later agent finds it.
    pub fn create(&self, wanted: &Wanted, run: &RunDir) -> io::Result<()> {
        let _alone = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        run.record_group(&wanted.record)?;
        self.hierarchies.group(&wanted.record.path).create()?;
        let newer = self.updated().get(&wanted.container).cloned();
        match newer.as_ref().or(wanted.resources.as_ref()) {
            Some(resources) => self.limit(&wanted.record, resources),
            None => Ok(()),
        }
    }

    /// What a container may use from now on, as soon as [`Self::apply`] is called.
    pub fn note(&self, container: &ContainerId, resources: ContainerResources) {
        self.updated().insert(container.clone(), resources);
    }

    /// Holds a container to what was noted last. Without a group it will be when that is made.
    pub fn apply(&self, container: &ContainerId, run: &RunDir) -> io::Result<()> {
        let _alone = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let resources = self.updated().get(container).cloned();
        match (run.group(), resources) {
            (Some(record), Some(resources)) => self.limit(&record, &resources),
            _ => Ok(()),
        }
    }

    /// Changes the hard limit of memory alone.
    pub fn limit_memory(&self, record: &GroupRecord, megabytes: f64) -> io::Result<()> {
        let _alone = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let limit = Some(limits::bytes(megabytes));
        self.hierarchies.group(&record.path).set(&Limits {
            memory_bytes: limit,
            memory_and_swap_bytes: limit.filter(|_| self.policy.limit_swap),
            ..Limits::default()
        })
    }

    /// Removes groups that are left of work dirs that were deleted. Another agent of this machine
    /// may have made one that has no process yet, so they have to be old.
    pub fn remove_forgotten(&self, containers_dir: &Path) -> io::Result<usize> {
        let is_known = |name: &str| containers_dir.join(name).exists();
        let all = self.hierarchies.group(&self.root);
        all.remove_forgotten(FORGOTTEN_AFTER, is_known)
    }

    /// A container is over.
    pub fn forget(&self, container: &ContainerId) {
        self.updated().remove(container);
    }

    fn limit(&self, record: &GroupRecord, resources: &ContainerResources) -> io::Result<()> {
        let limits = self.policy.limits(resources, record.is_always_limited);
        self.hierarchies.group(&record.path).set(&limits)
    }

    fn updated(&self) -> MutexGuard<'_, BTreeMap<ContainerId, ContainerResources>> {
        // A panic elsewhere leaves the map whole: every change of it is one call.
        self.updated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
