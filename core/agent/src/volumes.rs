//! Decides which persistent volumes must exist and which of them each container sees. The shell
//! decides where their directories are.
//!
//! Only CREATE makes a directory. A container starts when the shell has found the markers of its
//! volumes, and waits for as long as one is missing.

mod ledger;

use std::iter::zip;

use caprock_model::log_line::LogLine;
use caprock_model::{ContainerId, DurationMs, Resource};
use caprock_proto::caprock::checkpoint::{self, volume::State};
use caprock_proto::mesos::v1::offer::Operation;
use caprock_proto::mesos::v1::{self, resource::disk_info::source, volume};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::effect::{Effect, LaunchSpec};
use crate::input::TimerKey;

pub(crate) use ledger::Ledger;
pub use ledger::{Outcome, Step, Work};

/// The interval between attempts for a volume that is not usable.
const INTERVAL: DurationMs = DurationMs::from_secs(2);

/// A persistent volume on the agent's disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Volume {
    /// The role for which the volume is reserved. Volume IDs are unique within a role.
    pub role: String,
    pub id: String,
    pub disk: Disk,
}

/// The disk that holds a volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    /// The disk of the agent's work directory.
    WorkDir,
    /// A directory that several volumes share.
    Path(String),
    /// A whole file system.
    Mount(String),
}

/// A volume as a task or an executor sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeMount {
    pub volume: Volume,
    /// The mount path, relative to the sandbox.
    pub container_path: String,
    pub read_only: bool,
    pub shared: bool,
}

impl Volume {
    /// Returns whether two volumes have the same directory.
    fn has_place_of(&self, other: &Self) -> bool {
        self == other || matches!(self.disk, Disk::Mount(_)) && self.disk == other.disk
    }

    fn of(resource: &Resource) -> Option<Self> {
        let id = resource.persistence_id()?.to_owned();
        let source = resource.disk().and_then(|disk| disk.source.as_ref());
        let disk = match source.map(|source| (source.r#type(), source)) {
            Some((source::Type::Path, source)) => {
                let root = source.path.as_ref().and_then(|path| path.root.clone());
                root.map_or(Disk::WorkDir, Disk::Path)
            }
            Some((source::Type::Mount, source)) => {
                let root = source.mount.as_ref().and_then(|mount| mount.root.clone());
                Disk::Mount(root?)
            }
            Some(_) => return None,
            None => Disk::WorkDir,
        };
        Some(Self {
            role: resource.reservation_role()?.to_string(),
            id,
            disk,
        })
    }
}

/// Returns the volumes among the resources of a task or an executor.
pub(crate) fn mounts_of(resources: &[v1::Resource]) -> Vec<VolumeMount> {
    let mount = |proto: &v1::Resource| {
        let resource = Resource::from_proto(proto).ok()?;
        let used = resource.disk()?.volume.as_ref()?;
        Some(VolumeMount {
            volume: Volume::of(&resource)?,
            container_path: used.container_path.clone(),
            read_only: used.mode() == volume::Mode::Ro,
            shared: resource.is_shared(),
        })
    };
    resources.iter().filter_map(mount).collect()
}

/// Returns the volumes among resources.
fn volumes_of<'a>(resources: impl IntoIterator<Item = &'a v1::Resource>) -> Vec<Volume> {
    let with_disk = resources.into_iter().filter(|proto| proto.disk.is_some());
    let parsed = with_disk.filter_map(|proto| Resource::from_proto(proto).ok());
    parsed.filter_map(|it| Volume::of(&it)).collect()
}

fn created_by(info: &Operation) -> Vec<Volume> {
    volumes_of(info.create.iter().flat_map(|create| &create.volumes))
}

fn destroyed_by(info: &Operation) -> Vec<Volume> {
    volumes_of(info.destroy.iter().flat_map(|destroy| &destroy.volumes))
}

/// Returns the volumes that get another role or ID, each before and after.
fn renamed_by(info: &Operation) -> Vec<(Volume, Volume)> {
    let reserves = info.reserve.iter();
    let pairs = reserves.flat_map(|it| zip(volumes_of(&it.source), volumes_of(&it.resources)));
    pairs.filter(|(from, to)| from != to).collect()
}

fn used_by(spec: &LaunchSpec) -> impl Iterator<Item = &Volume> {
    let mounts = spec.volumes.iter().chain(&spec.pod_volumes);
    mounts.map(|mount| &mount.volume)
}

impl Agent {
    /// Starts the disk changes for an operation that was applied to the resources.
    pub(crate) fn follow_up(&mut self, info: &Operation) {
        let (created, destroyed) = (created_by(info), destroyed_by(info));
        let renamed = renamed_by(info);
        if created.is_empty() && destroyed.is_empty() && renamed.is_empty() {
            return;
        }
        // A repeated order may name a volume that has since been destroyed or created again.
        let kept = self.volumes();
        for (from, to) in renamed.iter().filter(|(from, _)| !kept.contains(from)) {
            self.ledger.rename(from, to);
        }
        for volume in destroyed.iter().filter(|volume| !kept.contains(volume)) {
            self.ledger.destroy(volume);
        }
        for volume in created.iter().filter(|volume| kept.contains(volume)) {
            self.ledger.add(self.ids.uuid_text(), volume, State::New);
        }
        self.store_ledger();
        self.claim_volumes(&created);
        self.tend_volumes();
    }

    /// Returns whether the shell has yet to attempt the disk changes of an operation.
    pub(crate) fn awaits_disk(&self, info: &Operation) -> bool {
        let mut volumes = created_by(info).into_iter().chain(destroyed_by(info));
        volumes.any(|volume| self.ledger.is_unattempted(&volume))
    }

    /// Restores the ledger after a restart. `record` is absent in a new work directory.
    pub(crate) fn restore_volumes(&mut self, record: Option<checkpoint::Converted>) {
        let kept = self.volumes();
        let is_new = record.is_none() && self.identity.registration_id.is_empty();
        let record = record.unwrap_or_default();
        self.ledger = Ledger::from_records(record.volumes, &kept);
        let before = self.ledger.to_records();
        let mut created = Vec::new();
        // An agent without a ledger repeated the unacknowledged operations at every start.
        let applied = self.operations.values().filter_map(|it| it.applied());
        for info in applied.filter(|_| !record.tracks_volumes) {
            created.extend(created_by(info));
            for volume in destroyed_by(info) {
                if !kept.iter().any(|it| it.has_place_of(&volume)) {
                    self.ledger
                        .add(self.ids.uuid_text(), &volume, State::Unmarked);
                    self.ledger.destroy(&volume);
                }
            }
        }
        for volume in &kept {
            let state = match is_new || created.contains(volume) {
                true => State::New,
                false => State::Unmarked,
            };
            self.ledger.add(self.ids.uuid_text(), volume, state);
        }
        if self.ledger.to_records() != before {
            self.store_ledger();
        }
        self.tend_volumes();
    }

    fn volumes(&self) -> Vec<Volume> {
        self.total.iter().filter_map(Volume::of).collect()
    }

    fn store_ledger(&mut self) {
        self.converted = true;
        self.mark(Key::Converted);
    }

    /// Asks the shell for the next step of every volume.
    pub(crate) fn tend_volumes(&mut self) {
        let work = self.ledger.start_all(self.now);
        self.order_volume_work(work);
    }

    fn order_volume_work(&mut self, work: Vec<Work>) {
        for work in work {
            self.emit(Effect::TendVolume(work));
        }
        if self.ledger.claim_timer() {
            self.wake(self.after(INTERVAL), TimerKey::Volumes);
        }
        for (message, problem) in self.ledger.take_news() {
            self.log(match problem {
                true => LogLine::warn("a persistent volume is unusable").detail(message),
                false => LogLine::info("a persistent volume has recovered").detail(message),
            });
        }
        self.review_health();
    }

    pub(crate) fn volume_tended(&mut self, work: &Work, outcome: Outcome) {
        let (is_changed, next) = self.ledger.finish(work, outcome, self.now);
        if is_changed {
            self.store_ledger();
        }
        self.order_volume_work(next);
        self.send_held_operations();
        let waiting = std::mem::take(&mut self.awaiting_volumes);
        for spec in waiting {
            if used_by(&spec).all(|volume| self.ledger.is_usable(volume)) {
                self.pull_ended(spec.container.clone());
                self.launch_when_free(spec);
            } else {
                self.awaiting_volumes.push(spec);
            }
        }
        let queued = self.running_executors();
        let queued = queued.filter(|it| it.is_custom() && !it.queue.is_empty());
        let queued = queued.map(|it| (it.framework_id.clone(), it.id.clone()));
        for (framework, executor) in queued.collect::<Vec<_>>() {
            self.deliver_queued(&framework, &executor);
        }
    }

    /// Has the shell check the volumes of a task again, because a disk can vanish at any time.
    pub(crate) fn recheck_volumes(&mut self, resources: &[v1::Resource]) {
        self.recheck(&volumes_of(resources));
    }

    fn recheck(&mut self, volumes: &[Volume]) {
        if !volumes.is_empty() {
            let work = self.ledger.recheck(volumes, self.now);
            self.order_volume_work(work);
        }
    }

    /// Returns whether the volumes among these resources can be used.
    pub(crate) fn has_volumes(&self, resources: &[v1::Resource]) -> bool {
        let volumes = volumes_of(resources);
        volumes.iter().all(|volume| self.ledger.is_usable(volume))
    }

    /// Passes a container on as soon as the shell has found its volumes.
    pub(crate) fn launch_container(&mut self, spec: LaunchSpec) {
        let volumes: Vec<Volume> = used_by(&spec).cloned().collect();
        self.recheck(&volumes);
        if volumes.iter().all(|volume| self.ledger.is_usable(volume)) {
            return self.launch_when_free(spec);
        }
        // Like a pull, the wait does not count towards the registration timeout.
        self.pull_began(&spec.container);
        self.awaiting_volumes.push(spec);
    }

    /// Drops the launch of a container. Returns false if the shell already has the container.
    pub(crate) fn cancel_launch(&mut self, container: &ContainerId) -> bool {
        let is_it = |spec: &LaunchSpec| spec.container == *container;
        if let Some(at) = self.awaiting_volumes.iter().position(is_it) {
            let spec = self.awaiting_volumes.remove(at);
            self.evictions.note_cancelled(spec.container);
        }
        self.evictions.cancel_launch(container)
    }
}
