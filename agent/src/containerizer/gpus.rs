//! Assigns GPUs exclusively to the containers that have a `gpus` resource. Assignments are stored
//! in the run directories, so that they survive a restart of the agent.

mod grant;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use caprock_agent_core::ContainerResources;
use caprock_model::{Confinement, ContainerId, Protection};
use caprock_runtime::cdi::{Spec, SpecError};
use caprock_runtime::{Container, Runtime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::container::run_dir::{GPUS, RunDir};
pub use grant::Grant;
use grant::{VISIBLE_DEVICES, can_be_blocked, missing_index, nvidia_nodes};

const NVIDIA_HOOK: &str = "nvidia-container-runtime-hook";

/// The GPUs of this agent.
#[derive(Debug)]
pub struct Gpus {
    spec_dirs: Vec<PathBuf>,
    /// CDI names, or indexes if there is no CDI spec.
    devices: Vec<String>,
    /// Whether the agent offers the devices. If not, no task is kept from them.
    are_offered: bool,
    /// The CDI spec in which the devices were found.
    spec: Option<Spec>,
    containers_dir: PathBuf,
    assigned: Mutex<BTreeMap<ContainerId, Assignment>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Assignment {
    devices: Vec<String>,
    /// How many of the devices are reserved. The others belonged to finished tasks of an executor.
    reserved: usize,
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
    #[error("the CDI spec no longer has the GPU '{0}'; restart the agent")]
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
    /// Discovers the devices and loads the assignments. Without a CDI spec or NVIDIA device nodes,
    /// the `configured` number of GPUs is assigned by index. `offers_all` applies if that is 0.
    pub fn open(
        spec_dirs: Vec<PathBuf>,
        configured: usize,
        offers_all: bool,
        containers_dir: PathBuf,
    ) -> Result<Self, GpuError> {
        let spec = Spec::find_gpus(&spec_dirs)?;
        let mut devices = match &spec {
            Some(spec) => spec.names(),
            None => {
                let found = nvidia_nodes(Path::new("/")).len();
                if found < configured {
                    tracing::warn!(configured, found, "cannot find all GPUs that are offered");
                }
                let count = found.max(configured);
                (0..count).map(|index| index.to_string()).collect()
            }
        };
        if devices.len() < configured {
            let found = devices.len();
            tracing::warn!(configured, found, "the agent offers more GPUs than it has");
        } else if configured > 0 {
            devices.truncate(configured);
        }
        let containers = match RunDir::list(&containers_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            other => other?,
        };
        let assigned = containers.into_iter().filter_map(|container| {
            let assignment = RunDir::new(&containers_dir, &container).read_record(GPUS)?;
            Some((container, assignment))
        });
        Ok(Self {
            assigned: Mutex::new(assigned.collect()),
            spec_dirs,
            devices,
            are_offered: offers_all || configured > 0,
            spec,
            containers_dir,
        })
    }

    /// Returns whether the agent offers any device.
    pub fn are_offered(&self) -> bool {
        self.are_offered && !self.devices.is_empty()
    }

    /// Returns the number of devices.
    pub fn count(&self) -> usize {
        self.devices.len()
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
        let mut assigned = self.assigned.lock();
        let is_reserved = |device: &&String| {
            let mut all = assigned.values();
            all.any(|one| one.devices.iter().take(one.reserved).any(|d| d == *device))
        };
        let free = self.devices.iter().filter(|device| !is_reserved(device));
        let mut devices: Vec<String> = free.cloned().collect();
        if devices.len() < needed {
            let (free, total) = (devices.len(), self.devices.len());
            return Err(GpuError::Exhausted {
                needed,
                free,
                total,
            });
        }
        // Devices that an idle executor can still access are assigned last.
        devices.sort_by_key(|device| assigned.values().any(|one| one.devices.contains(device)));
        devices.truncate(needed);
        let assignment = Assignment {
            devices: devices.clone(),
            reserved: needed,
        };
        self.run_dir(container).write_record(GPUS, &assignment)?;
        assigned.insert(container.clone(), assignment);
        Ok(devices)
    }

    /// Returns the devices of a running container.
    pub fn assigned_to(&self, container: &ContainerId) -> Vec<String> {
        let devices = self
            .assigned
            .lock()
            .get(container)
            .map(|it| it.devices.clone());
        devices.unwrap_or_default()
    }

    /// Returns the kind of the CDI spec, such as `nvidia.com/gpu`, if there is one.
    pub fn cdi_kind(&self) -> Option<&str> {
        self.spec.as_ref()?.kind()
    }

    /// Fails if a container that has the machine's `/dev` would not find its devices there.
    pub fn check_nodes(&self, devices: &[String], may_become_root: bool) -> Result<(), GpuError> {
        if self.spec.is_some() {
            return Ok(());
        }
        let missing = missing_index(Path::new("/"), devices, may_become_root);
        missing.map_or(Ok(()), |index| Err(GpuError::NoNode(index)))
    }

    /// Gives devices to a container that has the machine's `/dev`. A confined one cannot open the
    /// other GPUs that the agent offers.
    pub fn on_machine(&self, devices: Vec<String>, provided: Confinement) -> Grant {
        if !self.are_offered || !provided.has(Protection::Files) {
            return Grant::among(devices, &[]);
        }
        let mut by_index = nvidia_nodes(Path::new("/")).into_iter();
        let guarded = self.devices.iter().map(|name| {
            let mut nodes = match &self.spec {
                Some(spec) => spec.nodes_of(name),
                None => Vec::from_iter(by_index.next()),
            };
            nodes.retain(|node| can_be_blocked(node));
            (name.clone(), nodes)
        });
        Grant::among(devices, &Vec::from_iter(guarded))
    }

    /// Adjusts the reservation when an executor's tasks change. A running container cannot get
    /// additional devices.
    pub fn resize(&self, container: &ContainerId, resources: &ContainerResources) {
        let needed = count_of(resources);
        let mut assigned = self.assigned.lock();
        let Some(known) = assigned
            .get_mut(container)
            .filter(|one| one.reserved != needed)
        else {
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
        if self.assigned.lock().remove(container).is_some()
            && let Err(error) = self.run_dir(container).remove_record(GPUS)
        {
            tracing::warn!(%container, %error, "cannot remove the GPU assignment");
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
        } else if self.spec.is_some() {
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
    use caprock_proto::MesosMessage;
    use caprock_proto::mesos::v1::CommandInfo;
    use caprock_runtime::{Defaults, Request, Resolved, describe};

    use super::*;

    #[test]
    fn container_that_would_get_no_device_is_refused() {
        let gpus = Gpus::open(Vec::new(), 1, false, "/no/such/directory".into()).unwrap();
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
