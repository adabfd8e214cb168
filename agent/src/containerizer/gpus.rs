//! Assigns GPUs exclusively to the containers that have a `gpus` resource. Assignments are stored
//! in the run directories, so that they survive a restart of the agent.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use caprock_agent_core::ContainerResources;
use caprock_model::ContainerId;
use caprock_runtime::cdi::{Spec, SpecError};
use caprock_runtime::{Container, Runtime};
use serde::{Deserialize, Serialize};

use crate::container::run_dir::{GPUS, RunDir};

const NVIDIA_HOOK: &str = "nvidia-container-runtime-hook";
const VISIBLE_DEVICES: &str = "NVIDIA_VISIBLE_DEVICES";

/// The GPUs of this agent.
#[derive(Debug)]
pub struct Gpus {
    spec_dirs: Vec<PathBuf>,
    /// CDI names, or indexes if there is no CDI spec.
    devices: Vec<String>,
    /// Whether the devices were found in a CDI spec.
    has_spec: bool,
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
    /// the `configured` number of GPUs is assigned by index.
    pub fn open(
        spec_dirs: Vec<PathBuf>,
        configured: usize,
        containers_dir: PathBuf,
    ) -> Result<Self, GpuError> {
        let spec = Spec::find_gpus(&spec_dirs)?;
        let devices = match &spec {
            Some(spec) => spec.names(),
            None => {
                let count = nvidia_nodes().max(configured);
                (0..count).map(|index| index.to_string()).collect()
            }
        };
        if devices.len() < configured {
            let found = devices.len();
            tracing::warn!(configured, found, "the agent offers more GPUs than it has");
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
            has_spec: spec.is_some(),
            containers_dir,
        })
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
        let mut assigned = self.assigned();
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

    /// Adjusts the reservation when an executor's tasks change. A running container cannot get
    /// additional devices.
    pub fn resize(&self, container: &ContainerId, resources: &ContainerResources) {
        let needed = count_of(resources);
        let mut assigned = self.assigned();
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
        if self.assigned().remove(container).is_some()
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
        } else if self.has_spec {
            return Err(GpuError::SpecGone);
        } else if has_image && Runtime::find(Some(Path::new(NVIDIA_HOOK)), PathBuf::new()).is_ok() {
            container.gpus = true;
        } else {
            tracing::warn!("no CDI spec for GPUs; the container gets no GPU device nodes");
        }
        Ok(())
    }

    fn run_dir(&self, container: &ContainerId) -> RunDir {
        RunDir::new(&self.containers_dir, container)
    }

    fn assigned(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Assignment>> {
        self.assigned.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the variables that select devices for a plain command, which can see all of them.
pub(super) fn environment(devices: &[String]) -> impl Iterator<Item = (String, String)> {
    let variables = [
        (VISIBLE_DEVICES, devices.join(",")),
        ("CUDA_VISIBLE_DEVICES", devices.join(",")),
        // By default CUDA numbers the fastest GPU first, unlike the driver and CDI specs.
        ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".to_string()),
    ];
    let variables = variables.into_iter().filter(move |_| !devices.is_empty());
    variables.map(|(name, value)| (name.to_string(), value))
}

/// Returns the number of `/dev/nvidiaN` nodes.
fn nvidia_nodes() -> usize {
    let entries = std::fs::read_dir("/dev").into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let minors = names.filter_map(|name| name.strip_prefix("nvidia")?.parse::<u32>().ok());
    minors.count()
}
