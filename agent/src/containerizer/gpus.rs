//! Assigns GPUs exclusively to the containers that have a `gpus` resource, and meters their use.
//! Both are stored in the run directories, so that they survive a restart of the agent.

pub mod nodes;
pub mod policy;
mod survey;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_agent_core::ContainerResources;
use caprock_agent_core::gpus::{Device, Meter, Policy, Sample, Usage, VISIBLE_DEVICES};
use caprock_model::{Confinement, ContainerId, Protection};
use caprock_runtime::cdi::{Spec, SpecError};
use caprock_runtime::{Container, Runtime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::container::run_dir::{GPU_USE, GPUS, RunDir};
pub use caprock_agent_core::gpus::Grant;
use nodes::{can_be_blocked, is_uvm_needed, missing_index};
pub use survey::{Report, Survey};

const NVIDIA_HOOK: &str = "nvidia-container-runtime-hook";
/// A measurement counts for the time since the previous one, unless that is longer than this.
const GAP_MAX: Duration = Duration::from_secs(10);
/// An agent that is killed loses the measurements of at most this time.
const STORE_INTERVAL: Duration = Duration::from_secs(10);

/// The GPUs of this agent.
#[derive(Debug)]
pub struct Gpus {
    pub policy: Policy,
    pub spec_dirs: Vec<PathBuf>,
    /// Notified when a container gets devices.
    pub in_demand: Notify,
    survey: Mutex<Arc<Survey>>,
    /// The latest measurements, by UUID.
    samples: Mutex<BTreeMap<String, Sample>>,
    containers_dir: PathBuf,
    assigned: Mutex<BTreeMap<ContainerId, Holder>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Assignment {
    devices: Vec<String>,
    /// How many of the devices are reserved. The others belonged to finished tasks of an executor.
    reserved: usize,
}

/// A container that has devices.
#[derive(Debug)]
struct Holder {
    assignment: Assignment,
    meter: Meter,
    measured_at: Instant,
    stored_at: Instant,
}

impl Holder {
    fn new(assignment: Assignment, meter: Meter) -> Self {
        Self {
            assignment,
            meter,
            measured_at: Instant::now(),
            stored_at: Instant::now(),
        }
    }

    fn reserved(&self) -> &[String] {
        let Assignment { devices, reserved } = &self.assignment;
        &devices[..devices.len().min(*reserved)]
    }
}

/// Why a container cannot have its GPUs.
#[derive(Debug, thiserror::Error)]
pub enum GpuError {
    #[error("the task needs {needed} GPUs, but only {free} of this agent's {total} are free")]
    Exhausted {
        needed: usize,
        free: usize,
        total: usize,
    },
    #[error("the CDI spec no longer has the GPU '{0}'; start the task again")]
    Removed(String),
    #[error("the CDI spec for GPUs is missing or invalid; see the agent's log, and regenerate it")]
    SpecGone,
    #[error(
        "this agent has no CDI spec for its GPUs; create one with `nvidia-ctk cdi generate \
         --output=/etc/cdi/nvidia.yaml`"
    )]
    NoSpec,
    #[error(
        "this agent offers GPU {0}, but has no device node for it; run `nvidia-smi` there as root, \
         or correct its --resources"
    )]
    NoNode(usize),
    #[error(
        "this agent's machine lacks /dev/nvidia-uvm, which CUDA needs and a confined task cannot \
         create; install nvidia-modprobe there"
    )]
    NoUvm,
    #[error("cannot store the GPU assignment: {0}")]
    Store(#[from] io::Error),
    #[error(transparent)]
    Spec(#[from] SpecError),
}

fn count_of(resources: &ContainerResources) -> usize {
    resources
        .requests
        .get("gpus")
        .map_or(0, |gpus| gpus.ceil() as usize)
}

impl Gpus {
    /// Finds the devices without asking the driver, and loads the assignments.
    pub fn open(
        policy: Policy,
        spec_dirs: Vec<PathBuf>,
        containers_dir: PathBuf,
    ) -> Result<Self, GpuError> {
        let survey = Survey::take(policy, Spec::find_gpus(&spec_dirs)?, &Report::default());
        let containers = match RunDir::list(&containers_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            other => other?,
        };
        let assigned = containers.into_iter().filter_map(|container| {
            let run = RunDir::new(&containers_dir, &container);
            let assignment = run.read_record(GPUS)?;
            let meter = run.read_record(GPU_USE).unwrap_or_default();
            Some((container, Holder::new(assignment, meter)))
        });
        Ok(Self {
            assigned: Mutex::new(assigned.collect()),
            policy,
            spec_dirs,
            in_demand: Notify::new(),
            survey: Mutex::new(Arc::new(survey)),
            samples: Mutex::default(),
            containers_dir,
        })
    }

    /// Returns the devices that the machine has now.
    pub fn survey(&self) -> Arc<Survey> {
        Arc::clone(&self.survey.lock())
    }

    /// Finds the devices again. A CDI spec that has vanished is kept, because it is probably being
    /// written again, and the names of the devices should not change meanwhile.
    pub fn update(&self, report: &Report, reads_spec: bool) {
        let read = reads_spec.then(|| Spec::find_gpus(&self.spec_dirs));
        let read = read.transpose().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot look for GPUs in CDI specs");
            None
        });
        let spec = read.flatten().or_else(|| self.survey().spec.clone());
        let survey = Arc::new(Survey::take(self.policy, spec, report));
        *self.survey.lock() = survey;
    }

    /// Returns whether the agent keeps confined tasks from the devices of others.
    pub fn are_guarded(&self) -> bool {
        self.survey().inventory.is_guarded
    }

    /// Returns whether any container has devices.
    pub fn are_in_use(&self) -> bool {
        !self.assigned.lock().is_empty()
    }

    /// Reserves the devices of a container that is being launched.
    pub fn assign(
        &self,
        container: &ContainerId,
        resources: &ContainerResources,
    ) -> Result<Vec<String>, GpuError> {
        let needed = count_of(resources);
        if needed == 0 {
            return Ok(Vec::new());
        }
        let survey = self.survey();
        let all = &survey.inventory.devices;
        let mut assigned = self.assigned.lock();
        let is_among =
            |device: &Device, names: &[String]| names.iter().any(|it| device.is_named(it));
        let is_reserved =
            |device: &Device| assigned.values().any(|it| is_among(device, it.reserved()));
        let mut free: Vec<&Device> = all.iter().filter(|it| !is_reserved(it)).collect();
        if free.len() < needed {
            let (free, total) = (free.len(), all.len());
            return Err(GpuError::Exhausted {
                needed,
                free,
                total,
            });
        }
        // Devices that an idle executor can still access are assigned last.
        free.sort_by_key(|device| {
            let mut holders = assigned.values();
            holders.any(|it| is_among(device, &it.assignment.devices))
        });
        let devices: Vec<String> = free.iter().take(needed).map(|it| it.name.clone()).collect();
        let assignment = Assignment {
            devices: devices.clone(),
            reserved: needed,
        };
        self.run_dir(container).write_record(GPUS, &assignment)?;
        assigned.insert(container.clone(), Holder::new(assignment, Meter::default()));
        self.in_demand.notify_one();
        Ok(devices)
    }

    /// Returns the devices of a running container.
    pub fn assigned_to(&self, container: &ContainerId) -> Vec<String> {
        let assigned = self.assigned.lock();
        let devices = assigned
            .get(container)
            .map(|it| it.assignment.devices.clone());
        devices.unwrap_or_default()
    }

    /// Returns the kind of the CDI spec, such as `nvidia.com/gpu`, if there is one.
    pub fn cdi_kind(&self) -> Option<String> {
        self.survey().spec.as_ref()?.kind().map(str::to_owned)
    }

    /// Fails if a container that has the machine's `/dev` would not find its devices there.
    pub fn check_nodes(&self, devices: &[String], may_become_root: bool) -> Result<(), GpuError> {
        let (survey, root) = (self.survey(), Path::new("/"));
        if devices.is_empty() || survey.spec.as_ref().is_some_and(|it| !it.is_nvidia()) {
            return Ok(());
        }
        if !may_become_root && is_uvm_needed(root) {
            return Err(GpuError::NoUvm);
        }
        if survey.spec.is_some() {
            return Ok(());
        }
        let missing = missing_index(root, devices, may_become_root);
        missing.map_or(Ok(()), |index| Err(GpuError::NoNode(index)))
    }

    /// Gives devices to a container that has the machine's `/dev`. A confined one cannot open the
    /// other GPUs that the agent offers.
    pub fn on_machine(&self, devices: Vec<String>, provided: Confinement) -> Grant {
        let is_confined = provided.has(Protection::Files);
        self.survey()
            .inventory
            .grant(devices, is_confined, can_be_blocked)
    }

    /// Adjusts the reservation when an executor's tasks change. A running container cannot get
    /// additional devices.
    pub fn resize(&self, container: &ContainerId, resources: &ContainerResources) {
        let needed = count_of(resources);
        let mut assigned = self.assigned.lock();
        let known = assigned.get_mut(container).map(|it| &mut it.assignment);
        let Some(known) = known.filter(|it| it.reserved != needed) else {
            return;
        };
        if needed > known.devices.len() {
            tracing::warn!(%container, needed, "cannot add GPUs to a running executor");
        }
        known.reserved = needed;
        if let Err(error) = self.run_dir(container).write_record(GPUS, known) {
            tracing::warn!(%container, %error, "cannot store the GPU assignment");
        }
    }

    /// Frees the devices of a container that has exited or failed to start.
    pub fn release(&self, container: &ContainerId) {
        let Some(holder) = self.assigned.lock().remove(container) else {
            return;
        };
        self.store_meter(container, &holder.meter);
        if let Err(error) = self.run_dir(container).remove_record(GPUS) {
            tracing::warn!(%container, %error, "cannot remove the GPU assignment");
        }
    }

    /// Replaces the measurements, and charges them to the containers. This does blocking I/O.
    pub fn measured(&self, samples: BTreeMap<String, Sample>) {
        let (survey, now) = (self.survey(), Instant::now());
        for (container, holder) in self.assigned.lock().iter_mut() {
            let passed = now.duration_since(std::mem::replace(&mut holder.measured_at, now));
            if passed <= GAP_MAX {
                let usage = survey.inventory.usage(holder.reserved(), &samples);
                holder.meter.add(usage, passed.as_millis() as u64);
            }
            if now.duration_since(holder.stored_at) >= STORE_INTERVAL {
                holder.stored_at = now;
                self.store_meter(container, &holder.meter);
            }
        }
        *self.samples.lock() = samples;
    }

    /// Returns what these containers use at present, unless they have no devices.
    pub fn usage_of(&self, containers: &[ContainerId]) -> Option<Usage> {
        let mut names: Vec<String> = {
            let assigned = self.assigned.lock();
            let holders = containers.iter().filter_map(|it| assigned.get(it));
            holders.flat_map(Holder::reserved).cloned().collect()
        };
        names.sort();
        names.dedup();
        let survey = self.survey();
        (!names.is_empty()).then(|| survey.inventory.usage(&names, &self.samples.lock()))
    }

    fn store_meter(&self, container: &ContainerId, meter: &Meter) {
        let run = self.run_dir(container);
        if *meter != Meter::default()
            && run.path().exists()
            && let Err(error) = run.write_record(GPU_USE, meter)
        {
            tracing::warn!(%container, %error, "cannot store the use of GPUs");
        }
    }

    /// Adds the devices and the driver to a container: through CDI, or else NVIDIA's hook. The
    /// spec is read again, because a driver upgrade changes it.
    pub fn inject(
        &self,
        devices: &[String],
        has_image: bool,
        container: &mut Container,
    ) -> Result<(), GpuError> {
        if devices.is_empty() {
            return Ok(());
        }
        container
            .environment
            .retain(|(name, _)| name != VISIBLE_DEVICES);
        container
            .environment
            .push((VISIBLE_DEVICES.into(), devices.join(",")));
        if let Some(spec) = Spec::find_gpus(&self.spec_dirs)? {
            if let Some(removed) = devices.iter().find(|device| !spec.has(device)) {
                return Err(GpuError::Removed(removed.clone()));
            }
            container.gpus = false;
            spec.inject(devices, has_image, container);
        } else if self.survey().spec.is_some() {
            return Err(GpuError::SpecGone);
        } else if has_image && Runtime::find(Some(Path::new(NVIDIA_HOOK)), PathBuf::new()).is_ok() {
            container.gpus = true;
        } else {
            return Err(GpuError::NoSpec);
        }
        Ok(())
    }

    fn run_dir(&self, container: &ContainerId) -> RunDir {
        RunDir::new(&self.containers_dir, container)
    }
}

#[cfg(test)]
mod tests {
    use caprock_agent_core::gpus::Origin;
    use caprock_proto::MesosMessage;
    use caprock_proto::mesos::v1::CommandInfo;
    use caprock_runtime::{Defaults, Request, Resolved, describe};

    use super::*;

    #[test]
    fn container_that_would_get_no_device_is_refused() {
        let policy = Policy::new(Some(1), false, Origin::New);
        let gpus = Gpus::open(policy, Vec::new(), "/no/such/directory".into()).unwrap();
        let request = Request {
            info: &crate::containerizer::supported::plain(),
            command: &CommandInfo::from_json(br#"{"value":"ls"}"#).unwrap(),
            image: None,
        };
        let mut container = describe(request, Resolved::default(), &Defaults::default()).unwrap();
        gpus.inject(&[], false, &mut container).unwrap();
        let refused = gpus.inject(&["0".into()], false, &mut container);
        assert!(matches!(refused, Err(GpuError::NoSpec)), "{refused:?}");
    }
}
