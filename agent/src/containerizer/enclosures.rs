//! The cgroups of checks and sessions. Each is below the cgroup with its container's processes, so
//! it has that container's limits and is removed with it. An empty one is used again, because
//! creating a cgroup for every check is slow, and would lose its count of OOM kills.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caprock_cgroups::LEAF;
use caprock_runtime::Runtime;
use parking_lot::Mutex;

use crate::container::hierarchies;
use crate::container::run_dir::LaunchInfo;

type Taken = Arc<Mutex<BTreeSet<PathBuf>>>;

/// The enclosures of all containers.
#[derive(Debug, Default)]
pub(super) struct Enclosures {
    taken: Taken,
    /// Whether each runtime can start a command in an enclosure.
    runtimes: Mutex<BTreeMap<PathBuf, bool>>,
}

/// A cgroup that no other command gets until this is dropped.
#[derive(Debug)]
pub struct Enclosure {
    pub path: PathBuf,
    taken: Taken,
}

impl Drop for Enclosure {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.remove(&self.path);
    }
}

impl Enclosures {
    /// Makes a command run in an enclosure, if its container has a cgroup. This blocks.
    pub fn enclose(&self, command: &mut LaunchInfo) -> io::Result<Option<Enclosure>> {
        let Some(paths) = &mut command.group else {
            return Ok(None);
        };
        let mut container = paths.container.clone();
        if let Some(inside) = &mut command.inside {
            let Some(processes) = inside.bundle.container.cgroup.clone() else {
                return Ok(None);
            };
            if !inside.bundle.is_in_group {
                if !self.is_supported_by(&inside.bundle.runtime)? {
                    return Ok(None);
                }
                let enclosure = self.take(&processes, &processes)?;
                let name = enclosure.path.file_name().unwrap_or_default();
                inside.request.cgroup = Some(name.to_string_lossy().into_owned());
                return Ok(Some(enclosure));
            }
            container = processes;
        }
        let enclosure = self.take(&container, &container.join(LEAF))?;
        paths.enclosure = Some(enclosure.path.clone());
        Ok(Some(enclosure))
    }

    /// Takes the first child of `parent` that is free and has no daemon of an earlier command.
    fn take(&self, within: &Path, parent: &Path) -> io::Result<Enclosure> {
        let hierarchies = hierarchies()?;
        let mut number = 0;
        loop {
            let path = parent.join(format!("exec-{number}"));
            number += 1;
            let mut all = self.taken.lock();
            if !all.insert(path.clone()) {
                continue;
            }
            drop(all);
            let (group, taken) = (hierarchies.group(&path), Arc::clone(&self.taken));
            let enclosure = Enclosure { path, taken };
            if group.processes()?.is_empty() {
                group.create_enclosure(&hierarchies.group(within))?;
                return Ok(enclosure);
            }
        }
    }

    fn is_supported_by(&self, runtime: &Runtime) -> io::Result<bool> {
        let known = || self.runtimes.lock();
        if let Some(is_supported) = known().get(&runtime.program) {
            return Ok(*is_supported);
        }
        let is_supported = runtime.can_exec_in_child_cgroup()?;
        known().insert(runtime.program.clone(), is_supported);
        Ok(is_supported)
    }
}
