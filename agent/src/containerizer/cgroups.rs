//! The cgroups of containers, at `<root>/<container>` in each hierarchy that they use. Like those
//! of the launchers, they are outside the agent's cgroup, so that stopping the agent's service
//! kills no container.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use caprock_agent_core::ContainerResources;
use caprock_agent_core::shortage::Supply;
use caprock_cgroups::{Cgroup, Controller, Hierarchies, LAUNCHERS, Limits, Orphans};
use caprock_model::ContainerId;
use parking_lot::Mutex;

use super::limits::{self, Policy};
use super::memory_low::Protector;
use super::resizes::{Due, Resizes};
use crate::config::{AgentConfig, Containers, Launcher};
use crate::container::run_dir::{GroupRecord, RunDir};

/// A cgroup that stays empty for this long cannot belong to a container that is still launching.
const ORPHANED_AFTER: Duration = Duration::from_secs(60 * 60);

/// The cgroups of this agent's containers.
#[derive(Debug)]
pub struct Groups {
    hierarchies: Hierarchies,
    /// The parent cgroup of all containers (`--cgroups_root`).
    root: PathBuf,
    policy: Policy,
    /// The process IDs of all containers together, unless the host cannot limit them.
    process_ids: Option<Supply>,
    resizes: Mutex<Resizes>,
    /// Held while a cgroup is created or limited, so that the newest limits are applied last.
    changing: Mutex<()>,
    orphans: Mutex<Orphans>,
    protector: Protector,
}

/// A cgroup to create.
#[derive(Debug, Clone)]
pub struct Request {
    pub container: ContainerId,
    pub record: GroupRecord,
    /// If `None`, only the parent's limits apply.
    pub resources: Option<ContainerResources>,
}

/// Returns whether an agent with this process's privileges could enforce limits on this host.
pub fn can_limit_containers() -> bool {
    can_limit(&AgentConfig::default().containers)
}

/// Returns whether an agent with these settings can enforce limits on this host.
pub(crate) fn can_limit(settings: &Containers) -> bool {
    let prepare = |hierarchies: Hierarchies| hierarchies.prepare(&settings.cgroups_root);
    settings.launcher != Some(Launcher::Posix) && Hierarchies::detect().and_then(prepare).is_ok()
}

impl Groups {
    /// Fails if this process cannot create cgroups.
    pub fn open(root: PathBuf, policy: Policy) -> io::Result<Self> {
        let hierarchies = Hierarchies::detect()?;
        let all = hierarchies.prepare(&root)?;
        let limits = all.allowances(Controller::Pids)?;
        let process_ids = limits.iter().map(|it| it.limit).min().map(|total| Supply {
            total,
            megabytes: caprock_cgroups::total_memory() >> 20,
        });
        let protector = Protector::start(all.clone())?;
        let orphans = Orphans::new(all, ORPHANED_AFTER);
        Ok(Self {
            hierarchies,
            root,
            policy,
            process_ids,
            resizes: Mutex::default(),
            changing: Mutex::default(),
            orphans: Mutex::new(orphans),
            protector,
        })
    }

    /// Fails if the host lacks a controller that the limits of a confined task need.
    pub fn require_controllers(&self) -> io::Result<()> {
        let mut needed = [Controller::Cpu, Controller::Memory, Controller::Pids].into_iter();
        needed.try_for_each(|it| self.hierarchies.require(it))
    }

    /// Returns the process IDs that all containers share.
    pub fn process_ids(&self) -> Option<Supply> {
        self.process_ids
    }

    /// Returns how many processes and threads a confined container may have.
    pub fn process_limit(&self, resources: &ContainerResources) -> Option<u64> {
        let memory = resources.requests.get("mem").copied().unwrap_or_default();
        self.process_ids.map(|it| it.process_limit(memory))
    }

    /// Returns the path of the launchers' cgroup, relative to the root of each hierarchy.
    pub fn launchers(&self) -> PathBuf {
        self.root.join(LAUNCHERS)
    }

    /// Returns the cgroup that holds all containers.
    pub fn root(&self) -> Cgroup {
        self.group(&self.root)
    }

    /// Returns the path of a container's cgroup.
    pub fn path_of(&self, container: &ContainerId) -> PathBuf {
        self.root.join(container.as_str())
    }

    /// Returns the cgroup at a path.
    pub fn group(&self, path: &Path) -> Cgroup {
        self.hierarchies.group(path)
    }

    /// Returns whether a container can start in its cgroup, which is faster than having the runtime
    /// move it there. A CPU quota rules this out, because it would throttle the runtime too.
    pub fn can_begin_in_group(&self, resources: &ContainerResources) -> bool {
        let quota = self.policy.limits(resources, true).cpu_quota;
        self.hierarchies.allow_direct_entry() && !quota.is_some_and(f64::is_finite)
    }

    /// Creates a cgroup, and records it so that a restarted agent can find it. `is_plain` selects
    /// the layout of [`Cgroup::plain`].
    pub fn create(&self, request: &Request, is_plain: bool, run: &RunDir) -> io::Result<()> {
        let _alone = self.changing.lock();
        run.record_group(&request.record)?;
        let group = self.group(&request.record.path);
        match is_plain {
            true => group.plain().create()?,
            false => group.create()?,
        }
        let newer = self.resizes.lock().latest(&request.container);
        match newer.as_ref().or(request.resources.as_ref()) {
            Some(resources) => self.limit(&request.record, resources),
            None => Ok(()),
        }
    }

    /// Stores a container's new resources for [`Self::apply`], and returns when to call it.
    pub(super) fn note(&self, container: &ContainerId, resources: ContainerResources) -> Due {
        self.resizes.lock().note(container, resources)
    }

    /// Applies the latest resources. If the cgroup does not exist yet, [`Self::create`] does it.
    pub fn apply(&self, container: &ContainerId, run: &RunDir) -> io::Result<()> {
        let _alone = self.changing.lock();
        let Some(resources) = self.resizes.lock().take(container) else {
            return Ok(());
        };
        let limited = run.group().map(|record| self.limit(&record, &resources));
        if !matches!(limited, Some(Ok(()))) {
            self.resizes.lock().note_failure(container);
        }
        limited.unwrap_or(Ok(()))
    }

    /// Changes only the hard memory limit, until the container's resources change.
    pub fn limit_memory(
        &self,
        container: &ContainerId,
        record: &GroupRecord,
        megabytes: f64,
    ) -> io::Result<()> {
        let _alone = self.changing.lock();
        // A delayed change would otherwise overwrite this one.
        let pending = self.resizes.lock().remove(container);
        if let Some(resources) = pending {
            self.limit(record, &resources)?;
        }
        let limit = Some(limits::bytes(megabytes));
        self.hierarchies.group(&record.path).set(&Limits {
            memory_bytes: limit,
            memory_and_swap_bytes: limit.filter(|_| self.policy.limit_swap),
            ..Limits::default()
        })
    }

    /// Removes the cgroups of deleted work directories, and returns their number.
    pub fn remove_orphans(&self, containers_dir: &Path) -> io::Result<usize> {
        let mut orphans = self.orphans.lock();
        orphans.sweep(Instant::now(), |name| containers_dir.join(name).exists())
    }

    /// Drops the stored resources of a terminated container.
    pub fn forget(&self, container: &ContainerId) {
        self.resizes.lock().remove(container);
    }

    /// Returns the limits of a container with these resources: see [`GroupRecord`].
    pub fn limits_of(
        &self,
        resources: &ContainerResources,
        is_always_limited: bool,
        is_confined: bool,
    ) -> Limits {
        let needed = [Controller::Cpu, Controller::Memory];
        let is_limited = is_confined && needed.iter().all(|it| self.hierarchies.controls(*it));
        let mut limits = self
            .policy
            .limits(resources, is_always_limited || is_limited);
        limits.pids = self.process_limit(resources).filter(|_| is_confined);
        limits
    }

    /// Returns whether a cgroup shows the CPU time and the memory that a command has left in it.
    pub fn can_measure(&self) -> bool {
        let needed = [Controller::CpuAccounting, Controller::Memory];
        needed.iter().all(|it| self.hierarchies.controls(*it))
    }

    fn limit(&self, record: &GroupRecord, resources: &ContainerResources) -> io::Result<()> {
        let limits = self.limits_of(resources, record.is_always_limited, record.is_confined);
        self.hierarchies.group(&record.path).set(&limits)?;
        self.protector.notify();
        Ok(())
    }
}
