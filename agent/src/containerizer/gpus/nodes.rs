//! The device nodes of NVIDIA's GPUs. The driver orders GPUs by their PCI address, which need not
//! be the order of their nodes.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

/// The driver lists its GPUs here, by PCI address.
const DRIVER_DIR: &str = "proc/driver/nvidia/gpus";
const UVM: &str = "dev/nvidia-uvm";
/// The major number of `/dev/null` and its relatives, which every task needs.
const MEMORY_DEVICES: u32 = 1;

/// Returns whether the machine at `root` has loaded the driver's kernel module.
pub fn has_module(root: &Path) -> bool {
    root.join(DRIVER_DIR).exists()
}

/// Returns whether it has the node through which programs reach the driver.
pub fn has_control(root: &Path) -> bool {
    root.join("dev/nvidiactl").exists()
}

/// Returns whether it has the node for unified memory, without which CUDA does not start.
pub fn has_uvm(root: &Path) -> bool {
    root.join(UVM).exists()
}

/// Creates that node, if its kernel module is loaded. Every user may open it, as NVIDIA intends.
pub fn make_uvm(root: &Path) -> io::Result<()> {
    let devices = fs::read_to_string(root.join("proc/devices"))?;
    let major = uvm_major(&devices).ok_or(io::ErrorKind::NotFound)?;
    let (node, number) = (root.join(UVM), makedev(major, 0));
    mknodat(CWD, &node, FileType::CharacterDevice, Mode::empty(), number)?;
    fs::set_permissions(&node, fs::Permissions::from_mode(0o666))
}

fn uvm_major(devices: &str) -> Option<u32> {
    let mut lines = devices.lines();
    let number = lines.find_map(|it| it.strip_suffix(" nvidia-uvm"))?;
    number.trim().parse().ok()
}

/// Returns whether a container that cannot create nodes would find the driver, but not that node.
pub(super) fn is_uvm_needed(root: &Path) -> bool {
    has_module(root) && !has_uvm(root)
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
pub fn nvidia_nodes(root: &Path) -> Vec<PathBuf> {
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

    #[test]
    fn loaded_driver_needs_the_node_for_unified_memory() {
        let root = tempfile::tempdir().unwrap();
        assert!(!is_uvm_needed(root.path()));
        fs::create_dir_all(root.path().join(DRIVER_DIR)).unwrap();
        assert!(is_uvm_needed(root.path()));
        fs::create_dir_all(root.path().join("dev/nvidia-uvm")).unwrap();
        assert!(!is_uvm_needed(root.path()));
    }

    #[test]
    fn number_of_that_node_comes_from_the_kernel() {
        let devices = "Character devices:\n195 nvidia\n 99 nvidia-uvm\n242 nvidia-caps\n";
        assert_eq!(uvm_major(devices), Some(99));
        assert_eq!(uvm_major("195 nvidia\n"), None);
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
