//! The control group of a container, as its launcher uses it.

use std::io;
use std::path::Path;

use caprock_cgroups::{Cgroup, Hierarchies};
use caprock_runtime::Bundle;

use crate::containerizer::run_dir::{GroupPaths, LimitExceeded};

/// The groups that a launcher works with.
#[derive(Debug)]
pub(super) struct Group {
    container: Cgroup,
    launchers: Cgroup,
}

impl Group {
    pub fn open(paths: &GroupPaths) -> Result<Self, String> {
        Self::open_at(&paths.container, paths)
    }

    /// The group that a command needs to be in which is to run in the container of another one.
    /// None if the runtime puts it there.
    pub fn of_inside(bundle: &Bundle, paths: Option<&GroupPaths>) -> Result<Option<Self>, String> {
        let path = bundle.container.cgroup.as_deref();
        let path = path.filter(|_| bundle.is_in_group).zip(paths);
        path.map(|(path, paths)| Self::open_at(path, paths))
            .transpose()
    }

    fn open_at(container: &Path, paths: &GroupPaths) -> Result<Self, String> {
        let hierarchies = Hierarchies::detect().map_err(failed)?;
        Ok(Self {
            container: hierarchies.group(container),
            launchers: hierarchies.group(&paths.launchers),
        })
    }

    /// Starts a process in the container's group. It begins where its parent is, so this one goes
    /// there, and leaves again: that is faster than a stage between.
    pub fn start<T>(&self, start: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        self.container.enter().map_err(failed)?;
        let started = start();
        self.leave_agent()?;
        started
    }

    /// Leaves the agent's group, and with it the fate of its service.
    pub fn leave_agent(&self) -> Result<(), String> {
        self.launchers.enter().map_err(failed)
    }

    /// What the container may do with devices, if its runtime leaves groups alone.
    pub fn set_devices(&self, rules: &[(bool, String)]) -> Result<(), String> {
        self.container.set_devices(rules).map_err(failed)
    }

    /// For processes that a runtime puts into the group; those that begin there have it.
    pub fn oom_score(&self) -> Result<Option<i32>, String> {
        let score = self.container.oom_score().map_err(failed)?;
        Ok((score > 0).then_some(score))
    }

    /// From now on one process that is killed for lack of memory takes the whole container along,
    /// as in Mesos.
    pub fn end_when_out_of_memory(&self) -> io::Result<()> {
        let group = self.container.clone();
        let watch = move || {
            let ended = match group.wait_for_oom() {
                Ok(true) => group.kill(),
                Ok(false) => Ok(()),
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                eprintln!("caprock launch: cannot end a container that is out of memory: {error}");
            }
        };
        std::thread::Builder::new()
            .name("out-of-memory".into())
            .spawn(watch)
            .map(drop)
    }

    /// Whether the system has killed for lack of memory, and what was used.
    pub fn exceeded(&self) -> io::Result<Option<LimitExceeded>> {
        if self.container.oom_kills()? == 0 {
            return Ok(None);
        }
        Ok(Some(LimitExceeded {
            message: self.container.oom_message()?,
            used_bytes: self
                .container
                .usage()?
                .memory_peak_bytes
                .unwrap_or_default(),
            is_disk: false,
        }))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "as map_err hands it over")]
fn failed(error: io::Error) -> String {
    format!("Failed to use the control group: {error}")
}
