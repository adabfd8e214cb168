//! Combines what the driver, the CDI spec and `/dev` say into one list of devices.
//!
//! A device has several names, such as `1`, `gpu1` and `GPU-5d1c...`. Its main name is the one in
//! the CDI spec, or else its index, as in every release. An assignment that was stored under any
//! of its names reserves it, so neither an upgrade nor a late driver gives a GPU to two tasks.

use std::path::PathBuf;

use caprock_model::attribute;
use caprock_proto::mesos::v1::Attribute;
use serde::{Deserialize, Serialize};

use super::policy::{Origin, Policy, Source};

const MODEL: &str = "gpu_model";
const MEMORY: &str = "gpu_memory_mb";
const WITHHELD: &str = "it has GPUs, but its work directory is from before agents offered them by \
                        default: add gpu/nvidia to its --isolation (as in \
                        --isolation=auto,gpu/nvidia), and restart it";

/// A card or a MIG partition, as NVIDIA's driver reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unit {
    /// The index of a card on its machine, or of a partition on its card.
    pub index: u32,
    pub uuid: String,
    pub model: Option<String>,
    pub memory_bytes: Option<u64>,
}

/// One of the driver's cards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    pub whole: Unit,
    /// The N of `/dev/nvidiaN`.
    pub minor: Option<u32>,
    /// `None` unless MIG is enabled.
    pub partitions: Option<Vec<Unit>>,
}

/// A device of the CDI spec.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub aliases: Vec<String>,
    pub nodes: Vec<PathBuf>,
    /// Whether its nodes exist. A spec can outlive its devices.
    pub is_present: bool,
}

/// What is known about the GPUs of a machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// The cards that the driver has last reported.
    pub cards: Vec<Card>,
    /// Why the driver has reported none, if its library is installed.
    pub driver_problem: Option<String>,
    /// The devices of the CDI spec, if there is one.
    pub listed: Option<Vec<Listed>>,
    /// The nodes `/dev/nvidiaN`, in the order of their indexes.
    pub nodes: Vec<PathBuf>,
}

/// What one unit of the resource `gpus` stands for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Device {
    /// The name under which it is stored, and passed to container runtimes.
    pub name: String,
    /// Its other names, and those of the devices that overlap with it.
    pub(super) aliases: Vec<String>,
    /// The index of its card.
    pub(super) card: Option<u32>,
    pub(super) is_partition: bool,
    pub(super) uuid: Option<String>,
    /// What the driver knows about it.
    pub(super) unit: Option<Unit>,
    pub(super) nodes: Vec<PathBuf>,
}

impl Device {
    /// Returns whether a task that was assigned this name has the device, or a part of it.
    pub fn is_named(&self, name: &str) -> bool {
        let mut names = self.aliases.iter().chain([&self.name]);
        names.any(|known| without_type(known) == without_type(name))
    }

    fn with_index(index: u32, node: Option<PathBuf>) -> Self {
        Self {
            name: index.to_string(),
            card: Some(index),
            nodes: Vec::from_iter(node),
            ..Self::default()
        }
    }

    /// CUDA cannot use a split card as a whole. For its index it takes the first partition.
    fn of_card(card: &Card, node: Option<PathBuf>) -> Self {
        let partitions = card.partitions.as_deref().unwrap_or_default();
        let unit = partitions.first().unwrap_or(&card.whole);
        let parts = partitions.iter().flat_map(|it| names_of(card, it));
        Self {
            aliases: parts.chain([card.whole.uuid.clone()]).collect(),
            is_partition: card.partitions.is_some(),
            uuid: Some(unit.uuid.clone()),
            unit: Some(unit.clone()),
            ..Self::with_index(card.whole.index, node)
        }
    }

    fn of_partition(card: &Card, unit: &Unit, node: Option<PathBuf>) -> Self {
        let whole = [card.whole.index.to_string(), card.whole.uuid.clone()];
        Self {
            name: unit.uuid.clone(),
            aliases: [names_of(card, unit), whole].concat(),
            is_partition: true,
            uuid: Some(unit.uuid.clone()),
            unit: Some(unit.clone()),
            ..Self::with_index(card.whole.index, node)
        }
    }

    fn of_spec(listed: &Listed, cards: &[Card]) -> Self {
        let names = || listed.aliases.iter().chain([&listed.name]);
        let uuid = names().find(|it| is_uuid(it));
        let position = names().find_map(|it| position_in(it));
        // A spec that is out of date has the right UUIDs, but perhaps not the right indexes.
        let is_same = |unit: &Unit, at| uuid.map_or(position == Some(at), |it| *it == unit.uuid);
        let known = cards.iter().find_map(|card| {
            if is_same(&card.whole, (card.whole.index, None)) {
                return Some(Self::of_card(card, None));
            }
            let mut partitions = card.partitions.iter().flatten();
            let unit = partitions.find(|it| is_same(it, (card.whole.index, Some(it.index))))?;
            Some(Self::of_partition(card, unit, None))
        });
        let mut device = known.unwrap_or_else(|| Self {
            card: position.map(|(card, _)| card),
            is_partition: position.is_some_and(|(_, partition)| partition.is_some())
                || uuid.is_some_and(|it| it.starts_with("MIG-")),
            uuid: uuid.cloned(),
            ..Self::default()
        });
        let own = std::mem::replace(&mut device.name, listed.name.clone());
        device.aliases.extend(Some(own).filter(|it| !it.is_empty()));
        if let Some((card, _)) = position {
            // Assignments have the spec's indexes, and the driver's may be those of another device.
            device.aliases.retain(|it| is_uuid(it));
            device.aliases.push(card.to_string());
        }
        device.aliases.extend_from_slice(&listed.aliases);
        device.nodes.clone_from(&listed.nodes);
        device
    }

    /// Returns the model in a form that a constraint can name, such as `a100-sxm4-80gb`.
    fn model(&self) -> Option<String> {
        let name = self.unit.as_ref()?.model.as_ref()?.to_lowercase();
        let words = name.split(|c: char| !c.is_ascii_alphanumeric() && !".+".contains(c));
        let words: Vec<&str> = words.filter(|it| !["", "nvidia"].contains(it)).collect();
        (!words.is_empty()).then(|| words.join("-"))
    }

    fn attributes(&self) -> Vec<Attribute> {
        let bytes = self.unit.as_ref().and_then(|it| it.memory_bytes);
        let memory = bytes.and_then(|it| attribute::parse(&format!("{MEMORY}:{}", it >> 20)).ok());
        let model = self.model().map(|it| attribute::with_text(MODEL, &it));
        model
            .into_iter()
            .chain(memory.into_iter().flatten())
            .collect()
    }
}

fn names_of(card: &Card, partition: &Unit) -> [String; 2] {
    let position = format!("{}:{}", card.whole.index, partition.index);
    [position, partition.uuid.clone()]
}

pub(super) fn is_uuid(name: &str) -> bool {
    name.starts_with("GPU-") || name.starts_with("MIG-")
}

/// NVIDIA's specs may write `gpu1` for `1`, and `mig1:0` for `1:0`.
fn without_type(name: &str) -> &str {
    name.trim_start_matches("gpu").trim_start_matches("mig")
}

/// Returns the indexes of the card and of the partition that a name consists of.
fn position_in(name: &str) -> Option<(u32, Option<u32>)> {
    let name = without_type(name);
    match name.split_once(':') {
        Some((card, partition)) => Some((card.parse().ok()?, Some(partition.parse().ok()?))),
        None => Some((name.parse().ok()?, None)),
    }
}

/// The devices of an agent, and what it tells the masters about them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Inventory {
    /// The devices that can be assigned.
    pub devices: Vec<Device>,
    /// The number that the machine has, which may differ from the one in `--resources`.
    pub found: usize,
    /// The number that the agent offers.
    pub offered: usize,
    pub attributes: Vec<Attribute>,
    /// Why the agent offers none, with the remedy, if the machine seems to have some.
    pub obstacle: Option<String>,
    /// Whether confined tasks are kept from the devices that they were not assigned.
    pub is_guarded: bool,
    /// Whether CUDA's indexes may differ from the driver's.
    pub(super) needs_uuids: bool,
}

impl Inventory {
    pub fn new(policy: Policy, machine: &Machine) -> Self {
        let mut devices = devices_of(policy, machine);
        let found = devices.len();
        // The driver's list has a gap where a card has failed.
        let mut cards = (0..).zip(&machine.cards);
        let needs_uuids = devices.iter().any(|it| it.is_partition)
            || cards.any(|(at, it)| it.partitions.is_some() || it.whole.index != at);
        if let Source::Count(count @ 1..) = policy.source {
            devices.truncate(count);
            if machine.listed.is_none() {
                // The driver may be missing or late, or the GPUs may be those of another vendor.
                let next = devices.iter().filter_map(|it| it.card).max();
                let indexes = (next.map_or(0, |it| it + 1)..).take(count - devices.len());
                devices.extend(indexes.map(|index| Device::with_index(index, None)));
            }
        }
        let problem = machine.driver_problem.as_ref();
        let problem = problem.map(|it| format!("its NVIDIA driver does not work: {it}"));
        let (offered, obstacle) = match policy.source {
            Source::Count(count) => (count, None),
            Source::Withheld => (0, (found > 0).then(|| WITHHELD.to_owned())),
            Source::Isolator if found > 0 => (found, None),
            Source::Detected if problem.is_none() => (found, None),
            Source::Isolator | Source::Detected => (0, problem),
        };
        let mut attributes = Vec::new();
        if offered > 0 && policy.origin != Origin::Earlier {
            for attribute in devices.iter().flat_map(Device::attributes) {
                if !attributes.contains(&attribute) {
                    attributes.push(attribute);
                }
            }
        }
        if offered > 0 && policy.source == Source::Detected {
            attributes.push(attribute::of_detected_gpus());
        }
        Self {
            is_guarded: policy.offers() && !devices.is_empty(),
            devices,
            found,
            offered,
            attributes,
            obstacle,
            needs_uuids,
        }
    }

    /// Returns the device that was assigned under a name.
    pub(super) fn device(&self, name: &str) -> Option<&Device> {
        let exact = self.devices.iter().find(|it| it.name == name);
        exact.or_else(|| self.devices.iter().find(|it| it.is_named(name)))
    }
}

fn devices_of(policy: Policy, machine: &Machine) -> Vec<Device> {
    if let Some(listed) = &machine.listed {
        let listed = listed.iter();
        let listed = listed.filter(|it| it.is_present || policy.source != Source::Detected);
        return listed
            .map(|it| Device::of_spec(it, &machine.cards))
            .collect();
    }
    if machine.cards.is_empty() {
        let nodes = (0..).zip(&machine.nodes);
        return nodes
            .map(|(index, node)| Device::with_index(index, Some(node.clone())))
            .collect();
    }
    let mut devices = Vec::new();
    for card in &machine.cards {
        let node = card
            .minor
            .map(|minor| PathBuf::from(format!("/dev/nvidia{minor}")));
        let node = node.or_else(|| machine.nodes.get(card.whole.index as usize).cloned());
        match &card.partitions {
            // Without a spec, earlier releases counted cards, and their agents keep that number.
            Some(partitions) if policy.origin != Origin::Earlier => {
                let partitions = partitions.iter();
                devices.extend(partitions.map(|it| Device::of_partition(card, it, node.clone())));
            }
            _ => devices.push(Device::of_card(card, node)),
        }
    }
    devices
}
