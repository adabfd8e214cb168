//! Selects the GPUs of a task that has the machine's `/dev`.
//!
//! CUDA skips the devices that it may not open, and numbers the others from 0, as Slurm's guide to
//! generic resources describes. Its numbers for the cards beside a split one depend on the driver's
//! version, so machines with MIG use UUIDs. Elsewhere indexes stay, because some programs parse the
//! variable as numbers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::devices::{Device, Inventory, is_uuid};

/// The variable with which NVIDIA's container tools select devices.
pub const VISIBLE_DEVICES: &str = "NVIDIA_VISIBLE_DEVICES";
const CUDA_DEVICES: &str = "CUDA_VISIBLE_DEVICES";

/// The GPUs of one container.
#[derive(Debug, Clone, Default)]
pub struct Grant {
    /// The names under which the devices were assigned.
    pub devices: Vec<String>,
    /// The nodes in the machine's `/dev` that the container must not open.
    pub blocked: Vec<PathBuf>,
    /// The variables that select the devices among the remaining ones.
    pub environment: Vec<(String, String)>,
}

impl Inventory {
    /// Gives devices to a task. A confined one cannot open the other GPUs that the agent offers, as
    /// far as their nodes pass `can_be_blocked`.
    pub fn grant(
        &self,
        devices: Vec<String>,
        is_confined: bool,
        can_be_blocked: impl Fn(&Path) -> bool,
    ) -> Grant {
        let guarded = self
            .devices
            .iter()
            .filter(|_| is_confined && self.is_guarded);
        let (own, others): (Vec<&Device>, Vec<&Device>) =
            guarded.partition(|it| devices.iter().any(|name| it.is_named(name)));
        // The partitions of a GPU share one of their nodes.
        let is_foreign = |node: &&PathBuf| own.iter().all(|it| !it.nodes.contains(node));
        let blocked = others.iter().flat_map(|it| &it.nodes).filter(is_foreign);
        let blocked: BTreeSet<&PathBuf> = blocked.filter(|it| can_be_blocked(it)).collect();
        let is_blocked = |device: &Device| device.nodes.iter().any(|it| blocked.contains(it));
        let hidden = others
            .iter()
            .filter(|it| is_blocked(it))
            .filter_map(|it| it.card);
        let hidden = hidden.filter(|card| own.iter().all(|it| it.card != Some(*card)));
        let hidden: BTreeSet<u32> = hidden.collect();
        let variables = if !devices.is_empty() {
            let list = |hidden: &BTreeSet<u32>| {
                let names = devices.iter().map(|name| self.address(name, hidden));
                Vec::from_iter(names).join(",")
            };
            vec![
                (VISIBLE_DEVICES, list(&BTreeSet::new())),
                (CUDA_DEVICES, list(&hidden)),
                // By default CUDA numbers the fastest GPU first, unlike the driver and CDI specs.
                ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".to_owned()),
            ]
        } else if others.iter().any(|it| !is_blocked(it)) {
            // The driver may create the nodes only when a GPU is first used.
            vec![(CUDA_DEVICES, String::new())]
        } else {
            Vec::new()
        };
        let variables = variables.into_iter();
        Grant {
            blocked: blocked.into_iter().cloned().collect(),
            environment: variables.map(|(name, it)| (name.into(), it)).collect(),
            devices,
        }
    }

    /// Returns the UUID of a device, or its index among the cards that are not hidden.
    fn address(&self, name: &str, hidden: &BTreeSet<u32>) -> String {
        let Some(device) = self.device(name) else {
            return name.to_owned();
        };
        match (&device.uuid, device.card) {
            (Some(uuid), _) if self.needs_uuids || is_uuid(name) => uuid.clone(),
            (_, Some(card)) if !device.is_partition => {
                (card as usize - hidden.range(..card).count()).to_string()
            }
            _ => name.to_owned(),
        }
    }
}
