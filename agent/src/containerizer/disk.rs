//! Measures the disk usage of containers and enforces their `disk` resource, like the `disk/du`
//! isolator of Mesos. The tasks of a pod are measured and limited together.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use caprock_agent_core::collection::Space;
use caprock_agent_core::{ContainerResources, VolumeMount};
use caprock_model::ContainerId;
use caprock_process::tree::{Incomplete, Usage};
use caprock_proto::mesos::v1::ResourceStatistics;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::error::Error;
use super::limits;
use super::state::{Containerizer, DiskUsage, Live};
use crate::container::run_dir::{DISK, LimitExceeded, RunDir};
use crate::volumes;

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// The disk limit, or 0 if the container has no `disk` resource.
    limit_bytes: u64,
    /// Persistent volumes are part of the `disk` resource, so they count against it.
    volumes: Vec<PathBuf>,
}

fn limit_of(resources: &ContainerResources) -> u64 {
    resources
        .requests
        .get("disk")
        .copied()
        .map_or(0, limits::bytes)
}

impl Containerizer {
    /// Stores the limit of a container with its own sandbox, so that it survives a restart.
    pub(super) fn record_disk_limit(
        &self,
        run: &RunDir,
        resources: &ContainerResources,
        mounts: &[VolumeMount],
    ) -> Result<(), Error> {
        let settings = self.settings();
        let limit_bytes = limit_of(resources);
        if limit_bytes == 0 && !settings.tools.disk.measures_all {
            return Ok(());
        }
        let exclusive = mounts.iter().filter(|mount| !mount.shared);
        let paths = exclusive.map(|mount| volumes::path_of(&settings.work_dir, &mount.volume));
        paths
            .collect::<Result<_, _>>()
            .and_then(|volumes| {
                run.write_record(
                    DISK,
                    &Record {
                        limit_bytes,
                        volumes,
                    },
                )
            })
            .map_err(|error| Error::io("record the disk limit", error))
    }

    /// Changes the limit after the tasks of an executor have changed.
    pub(super) fn update_disk_limit(&self, container: &ContainerId, new: &ContainerResources) {
        let (run, limit_bytes) = (self.run_dir(container), limit_of(new));
        let known: Option<Record> = run.read_record(DISK);
        let previous = known.as_ref().map_or(0, |known| known.limit_bytes);
        if previous == limit_bytes || run.sandbox().is_none() {
            return;
        }
        let volumes = known.map(|known| known.volumes).unwrap_or_default();
        if let Err(error) = run.write_record(
            DISK,
            &Record {
                limit_bytes,
                volumes,
            },
        ) {
            tracing::warn!(%container, %error, "cannot update the disk limit");
        }
    }

    pub(super) fn add_disk_usage(&self, container: &ContainerId, to: &mut ResourceStatistics) {
        if let Some(usage) = self.shared.disk_usage.lock().get(container) {
            to.disk_used_bytes = Some(usage.used_bytes);
            to.disk_limit_bytes = Some(usage.limit_bytes).filter(|limit| *limit > 0);
        }
    }

    /// Measures periodically. Never returns.
    pub(super) async fn watch_disks(self) {
        loop {
            tokio::time::sleep(self.settings().tools.disk.interval).await;
            let this = self.clone();
            if let Err(error) = tokio::task::spawn_blocking(move || this.check_disks()).await {
                tracing::warn!(%error, "cannot measure the disk usage of containers");
            }
        }
    }

    fn check_disks(&self) {
        let policy = self.settings().tools.disk;
        let mut measured = BTreeMap::new();
        for (owner, members) in self.by_sandbox(|it| it.processes.is_some()) {
            let run = self.run_dir(&owner);
            let (Some(record), Some(sandbox)) = (run.read_record::<Record>(DISK), run.sandbox())
            else {
                continue;
            };
            let runs = members.iter().map(|one| self.run_dir(one));
            let roots = runs.flat_map(|it| [it.temporary_dirs(), vec![it.bundle_dir()]].concat());
            let volumes = record.volumes.into_iter().filter(|_| policy.measures_all);
            let (used, unread) = measure(roots.chain(volumes).chain([sandbox]));
            let used_bytes = used.bytes;
            let is_known = self
                .shared
                .disk_usage
                .lock()
                .get(&owner)
                .is_some_and(|it| !it.is_complete);
            if let Some(error) = unread.as_ref().filter(|_| !is_known) {
                tracing::warn!(container = %owner, %error, "cannot measure all files");
            }
            // Measuring can take long, and tasks may have been added meanwhile.
            let current = run.read_record::<Record>(DISK);
            let limit_bytes = current.map_or(0, |record| record.limit_bytes);
            if policy.enforces && limit_bytes > 0 && used_bytes > limit_bytes {
                for container in &members {
                    self.kill_for_disk(container, used_bytes, limit_bytes);
                }
            }
            measured.insert(
                owner,
                DiskUsage {
                    used_bytes,
                    limit_bytes,
                    is_complete: unread.is_none(),
                },
            );
        }
        *self.shared.disk_usage.lock() = measured;
    }

    /// Returns the live containers that pass a filter, grouped by the owner of their sandbox.
    pub(super) fn by_sandbox(
        &self,
        filter: fn(&Live) -> bool,
    ) -> BTreeMap<ContainerId, Vec<ContainerId>> {
        let running: Vec<ContainerId> = {
            let live = self.live();
            let started = live.iter().filter(|(_, live)| filter(live));
            started.map(|(container, _)| container.clone()).collect()
        };
        let mut groups: BTreeMap<ContainerId, Vec<ContainerId>> = BTreeMap::new();
        for container in running {
            let run = self.run_dir(&container);
            let owner = match run.sandbox() {
                Some(_) => Some(container.clone()),
                None => run.directory().as_deref().and_then(pod_of),
            };
            if let Some(owner) = owner {
                groups.entry(owner).or_default().push(container);
            }
        }
        groups
    }

    fn kill_for_disk(&self, container: &ContainerId, used_bytes: u64, limit_bytes: u64) {
        let run = self.run_dir(container);
        if run.status().is_some() || !self.live().contains_key(container) {
            return;
        }
        tracing::warn!(%container, used_bytes, limit_bytes, "disk limit exceeded; killing");
        let (used, limit) = (used_bytes.div_ceil(1 << 20), limit_bytes >> 20);
        let exceeded = LimitExceeded {
            message: format!("Disk usage ({used}MB) exceeds quota ({limit}MB)"),
            used_bytes,
            is_disk: true,
            is_processes: false,
        };
        if let Err(error) = run.record_limitation(&exceeded) {
            tracing::warn!(%container, %error, "cannot record why the container is killed");
        }
        self.signal(container, Signal::KILL);
    }
}

/// Returns the pod that owns a task's sandbox, whose path is `POD/containers/TASK`.
fn pod_of(sandbox: &Path) -> Option<ContainerId> {
    let name = sandbox.ancestors().nth(2)?.file_name()?;
    name.to_str().map(ContainerId::from)
}

/// Returns the directories of the volumes that count against a container's `disk`.
pub(super) fn volumes_of(run: &RunDir) -> Vec<PathBuf> {
    let record = run.read_record::<Record>(DISK);
    record.map(|it| it.volumes).unwrap_or_default()
}

/// Returns the allocated space, and the first part that could not be read.
pub(super) fn measure(roots: impl Iterator<Item = PathBuf>) -> (Space, Option<Incomplete>) {
    let mut usage = Usage::default();
    let mut unread = None;
    for root in roots {
        unread = unread.or(usage.add(&root).err());
    }
    let (bytes, inodes) = (usage.bytes, usage.inodes);
    (Space { bytes, inodes }, unread)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn links_and_holes_use_no_additional_space() {
        let (root, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let path = |name: &str| root.path().join(name);
        fs::create_dir(path("inner")).unwrap();
        fs::write(path("inner/file"), vec![1; 1 << 20]).unwrap();
        fs::write(other.path().join("file"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(path("inner/file"), path("link")).unwrap();
        std::os::unix::fs::symlink(other.path(), path("outside")).unwrap();
        fs::File::create(path("sparse"))
            .unwrap()
            .set_len(1 << 30)
            .unwrap();
        let (used, unread) = measure([path(""), path("missing")].into_iter());
        assert!(unread.is_none());
        assert!((1 << 20..3 << 19).contains(&used.bytes), "{used:?}");
    }
}
