//! Selects the GPUs of a task that has the machine's `/dev`.
//!
//! CUDA skips the devices that it may not open, and numbers the others from 0. Slurm's guide to
//! generic resources describes this, and also that the driver orders GPUs by their PCI address,
//! which need not be the order of their device nodes.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

pub(super) const VISIBLE_DEVICES: &str = "NVIDIA_VISIBLE_DEVICES";
const CUDA_DEVICES: &str = "CUDA_VISIBLE_DEVICES";
/// The driver lists its GPUs here, by PCI address.
const DRIVER_DIR: &str = "proc/driver/nvidia/gpus";
/// The major number of `/dev/null` and its relatives, which every task needs.
const MEMORY_DEVICES: u32 = 1;

/// The GPUs of one container.
#[derive(Debug, Clone, Default)]
pub struct Grant {
    /// CDI names, or indexes if there is no CDI spec.
    pub devices: Vec<String>,
    /// The nodes in the machine's `/dev` that the container must not open.
    pub blocked: Vec<PathBuf>,
    /// The variables that select the devices among the remaining ones.
    pub environment: Vec<(String, String)>,
}

impl Grant {
    /// `guarded` has the name and the nodes of each GPU that only its own task may open.
    pub(super) fn among(devices: Vec<String>, guarded: &[(String, Vec<PathBuf>)]) -> Self {
        let (own, others): (Vec<_>, Vec<_>) =
            guarded.iter().partition(|it| devices.contains(&it.0));
        // The partitions of a GPU share one of their nodes.
        let is_foreign = |node: &&PathBuf| own.iter().all(|it| !it.1.contains(node));
        let blocked = others.iter().flat_map(|it| &it.1).filter(is_foreign);
        let blocked: BTreeSet<&PathBuf> = blocked.collect();
        let hidden = others.iter();
        let hidden = hidden.filter(|it| it.1.iter().any(|node| blocked.contains(node)));
        let hidden: Vec<usize> = hidden.filter_map(|it| it.0.parse().ok()).collect();
        let renumbered = |name: &String| match name.parse::<usize>() {
            Ok(index) => (index - hidden.iter().filter(|it| **it < index).count()).to_string(),
            Err(_) => name.clone(),
        };
        let for_cuda: Vec<String> = devices.iter().map(renumbered).collect();
        let variables = if !devices.is_empty() {
            vec![
                (VISIBLE_DEVICES, devices.join(",")),
                (CUDA_DEVICES, for_cuda.join(",")),
                // By default CUDA numbers the fastest GPU first, unlike the driver and CDI specs.
                ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".to_owned()),
            ]
        } else if others.iter().any(|it| it.1.is_empty()) {
            // The driver may create the nodes only when a GPU is first used.
            vec![(CUDA_DEVICES, String::new())]
        } else {
            Vec::new()
        };
        let variables = variables.into_iter();
        Self {
            blocked: blocked.into_iter().cloned().collect(),
            environment: variables.map(|(name, it)| (name.into(), it)).collect(),
            devices,
        }
    }
}

pub(super) fn can_be_blocked(node: &Path) -> bool {
    fs::metadata(node).is_ok_and(|it| {
        it.file_type().is_char_device() && rustix::fs::major(it.rdev()) != MEMORY_DEVICES
    })
}

/// Returns an index among `devices` for which the machine at `root` has no NVIDIA GPU. A machine
/// without any may have those of another vendor. With `may_create_nodes`, CUDA adds missing nodes
/// through the set-user-ID program `nvidia-modprobe`.
pub(super) fn missing_index(
    root: &Path,
    devices: &[String],
    may_create_nodes: bool,
) -> Option<usize> {
    let last: usize = devices.iter().filter_map(|it| it.parse().ok()).max()?;
    let nodes = nvidia_nodes(root).len();
    let known = fs::read_dir(root.join(DRIVER_DIR)).map_or(0, Iterator::count);
    let known = known.max(nodes);
    let usable = if may_create_nodes { known } else { nodes };
    (known > 0 && last >= usable).then_some(last)
}

/// Returns the `/dev/nvidiaN` nodes of the machine at `root`, in the order of their indexes.
pub(super) fn nvidia_nodes(root: &Path) -> Vec<PathBuf> {
    let entries = |dir| fs::read_dir(root.join(dir)).into_iter().flatten().flatten();
    let names = entries("dev").filter_map(|entry| entry.file_name().into_string().ok());
    let minors = names.filter_map(|name| name.strip_prefix("nvidia")?.parse().ok());
    let mut minors: Vec<u32> = minors.collect();
    let by_address = entries(DRIVER_DIR).map(|it| it.path().join("information"));
    let minor_in = |file: PathBuf| {
        let text = fs::read_to_string(file).ok()?;
        let minor = text.lines().find_map(|it| it.strip_prefix("Device Minor:"));
        minor?.trim().parse::<u32>().ok()
    };
    let order = BTreeSet::from_iter(by_address).into_iter();
    let order: Vec<u32> = order.filter_map(minor_in).collect();
    let position = |minor: &u32| order.iter().position(|it| it == minor);
    minors.sort_by_key(|minor| (position(minor).unwrap_or(usize::MAX), *minor));
    let node = |minor| root.join(format!("dev/nvidia{minor}"));
    minors.into_iter().map(node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the blocked nodes and the variable for CUDA.
    fn grant(own: &str, guarded: &[(&str, &str)]) -> (String, Option<String>) {
        let nodes = |all: &str| all.split_whitespace().map(PathBuf::from).collect();
        let guarded = Vec::from_iter(guarded.iter().map(|it| (it.0.into(), nodes(it.1))));
        let grant = Grant::among(own.split_whitespace().map(Into::into).collect(), &guarded);
        let blocked = grant.blocked.iter().map(|it| it.to_str().unwrap());
        let variable = grant.environment.iter().find(|it| it.0 == CUDA_DEVICES);
        (blocked.collect(), variable.map(|it| it.1.clone()))
    }

    #[test]
    fn indexes_count_only_the_devices_that_can_be_opened() {
        let four = [("0", "a"), ("1", "b"), ("2", "c"), ("3", "d")];
        let partitions = [("MIG-x", "a x"), ("MIG-y", "a y")];
        let without_nodes = [("0", ""), ("1", "")];
        for (own, guarded, blocked, variable) in [
            ("3 1", &four[..], "ac", Some("1,0")),
            ("", &four, "abcd", None),
            ("3 1", &[], "", Some("3,1")),
            ("", &[], "", None),
            ("MIG-y", &partitions, "x", Some("MIG-y")),
            ("1", &without_nodes, "", Some("1")),
            ("", &without_nodes, "", Some("")),
        ] {
            let expected = (blocked.into(), variable.map(Into::into));
            assert_eq!(grant(own, guarded), expected, "{own} of {guarded:?}");
        }
    }

    #[test]
    fn gpu_is_missing_if_the_task_can_neither_open_nor_create_its_node() {
        for (nodes, of_driver, may_create_nodes, missing) in [
            (2, 2, false, None),
            (1, 1, true, Some(1)),
            (1, 0, true, Some(1)),
            (0, 2, true, None),
            (0, 2, false, Some(1)),
            (0, 0, false, None),
        ] {
            let root = tempfile::tempdir().unwrap();
            let paths = (0..nodes).map(|it| format!("dev/nvidia{it}"));
            for path in paths.chain((0..of_driver).map(|it| format!("{DRIVER_DIR}/{it}"))) {
                fs::create_dir_all(root.path().join(path)).unwrap();
            }
            let found = missing_index(root.path(), &["1".into(), "0".into()], may_create_nodes);
            assert_eq!(found, missing, "{nodes} nodes of {of_driver} GPUs");
        }
    }

    #[test]
    fn indexes_follow_the_pci_addresses() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            path
        };
        let [low, high, _] = ["2", "10", "ctl"].map(|it| write(&format!("dev/nvidia{it}"), ""));
        assert_eq!(nvidia_nodes(root.path()), [low.clone(), high.clone()]);
        for (bus, minor) in [("1a", 10), ("88", 2)] {
            let file = format!("proc/driver/nvidia/gpus/0000:{bus}:00.0/information");
            write(
                &file,
                &format!("Model: \t A100\nDevice Minor: \t {minor}\n"),
            );
        }
        assert_eq!(nvidia_nodes(root.path()), [high, low]);
    }
}
