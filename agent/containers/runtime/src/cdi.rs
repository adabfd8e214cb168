//! GPUs described by the Container Device Interface (CDI): spec files that list the device nodes,
//! mounts, environment variables and hooks that each device needs in a container.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Hooks, LinuxDeviceType};
use serde::{Deserialize, Serialize};

use crate::container::{Container, Device, Mount, NodeSettings};

const NVIDIA: &str = "nvidia.com/gpu";
/// The device that stands for all others.
const ALL: &str = "all";

/// The GPUs of one vendor, which may be described by several files.
#[derive(Debug, Clone)]
pub struct Spec {
    /// The files, in ascending order of precedence.
    files: Vec<SpecFile>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecFile {
    kind: String,
    devices: Vec<NamedDevice>,
    /// Applied once if the container gets any of the devices.
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct NamedDevice {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<Node>,
    mounts: Vec<SpecMount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    path: PathBuf,
    host_path: Option<PathBuf>,
    permissions: Option<String>,
    r#type: Option<String>,
    major: Option<i64>,
    minor: Option<i64>,
    file_mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecMount {
    host_path: PathBuf,
    container_path: PathBuf,
    r#type: Option<String>,
    #[serde(default)]
    options: Vec<String>,
}

/// A program that the OCI runtime runs at one stage of the container's life.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Hook {
    hook_name: Stage,
    path: PathBuf,
    args: Option<Vec<String>>,
    env: Option<Vec<String>>,
    timeout: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Stage {
    Prestart,
    CreateRuntime,
    CreateContainer,
    StartContainer,
    Poststart,
    Poststop,
}

/// A spec file or directory that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the CDI spec {}: {source}", path.display())]
pub struct SpecError {
    path: PathBuf,
    source: Box<dyn std::error::Error + Send + Sync>,
}

impl Spec {
    /// Finds the specs of the kind `VENDOR/gpu`. A later directory takes precedence. Files that
    /// cannot be parsed are logged and skipped, because they may describe other devices.
    pub fn find_gpus(directories: &[PathBuf]) -> Result<Option<Self>, SpecError> {
        let mut files = Vec::new();
        for directory in directories {
            let paths = spec_files(directory).map_err(|error| SpecError {
                path: directory.clone(),
                source: error.into(),
            })?;
            for path in paths {
                match SpecFile::read(&path) {
                    Ok(file) if file.has_gpus() => files.push(file),
                    Ok(_) => {}
                    Err(error) => tracing::warn!(%error, "ignoring a CDI spec"),
                }
            }
        }
        // A host with NVIDIA cards often has an integrated GPU of another vendor as well.
        let nvidia = files.iter().find(|file| file.kind == NVIDIA);
        let Some(kind) = nvidia.or(files.last()).map(|file| file.kind.clone()) else {
            return Ok(None);
        };
        files.retain(|file| file.kind == kind);
        Ok(Some(Self { files }))
    }

    /// Returns each device name, with the position of the file that defines it.
    fn devices(&self) -> BTreeMap<&str, (usize, &NamedDevice)> {
        let mut devices = BTreeMap::new();
        for (position, file) in self.files.iter().enumerate() {
            for device in file.devices.iter().filter(|device| device.name != ALL) {
                devices.insert(device.name.as_str(), (position, device));
            }
        }
        devices
    }

    /// Returns whether a device of this name exists.
    pub fn has(&self, name: &str) -> bool {
        self.devices().contains_key(name)
    }

    /// Returns the kind, such as `nvidia.com/gpu`.
    pub fn kind(&self) -> Option<&str> {
        Some(&self.files.first()?.kind)
    }

    /// Returns the host's nodes of one device, without those that all devices need.
    pub fn nodes_of(&self, name: &str) -> Vec<PathBuf> {
        let nodes = self.devices().get(name).map(|(_, device)| device.nodes());
        nodes.into_iter().flatten().map(|it| it.1.into()).collect()
    }

    /// Returns the other names of a device, which are those with the same device nodes.
    pub fn aliases_of(&self, name: &str) -> Vec<String> {
        let all = self.devices();
        let nodes = all.get(name).map(|(_, device)| device.nodes());
        let Some(nodes) = nodes.filter(|nodes| !nodes.is_empty()) else {
            return Vec::new();
        };
        let others = all.values().map(|(_, device)| device);
        let others = others.filter(|it| it.name != name && it.nodes() == nodes);
        others.map(|it| it.name.clone()).collect()
    }

    /// Returns whether the devices are NVIDIA's.
    pub fn is_nvidia(&self) -> bool {
        self.kind() == Some(NVIDIA)
    }

    /// Returns one name for each GPU or partition. Vendors list a GPU under several names, such as
    /// its index and its UUID, so names with the same device nodes are one GPU.
    pub fn names(&self) -> Vec<String> {
        let devices = self.devices().into_values();
        let mut devices: Vec<&NamedDevice> = devices.map(|(_, device)| device).collect();
        // CUDA understands indexes and UUIDs, but not names such as `gpu0` or `0:1`.
        devices.sort_by_key(|device| {
            let is_uuid = device.name.starts_with("GPU-") || device.name.starts_with("MIG-");
            (device.name.parse().unwrap_or(u32::MAX), !is_uuid)
        });
        let has_indexes = devices.first().is_some_and(|device| device.is_indexed());
        let mut seen = BTreeSet::new();
        devices.retain(|device| match device.nodes() {
            nodes if nodes.is_empty() => device.is_indexed() || !has_indexes,
            nodes => seen.insert(nodes),
        });
        // A GPU that is split into partitions (MIG) cannot be used as a whole.
        let all = self.devices();
        let is_split = |device: &NamedDevice| {
            let index = device.name.strip_prefix("gpu").unwrap_or(&device.name);
            let prefix = format!("{index}:");
            let mut names = all.keys();
            names.any(|name| name.trim_start_matches("mig").starts_with(&prefix))
        };
        let split = all.values().filter(|(_, device)| is_split(device));
        let split = split.map(|(_, device)| device.nodes());
        let split: BTreeSet<_> = split.filter(|nodes| !nodes.is_empty()).collect();
        devices.retain(|device| !split.contains(&device.nodes()));
        devices.iter().map(|device| device.name.clone()).collect()
    }

    /// Adds the named devices to a container. A container without an image gets neither mounts nor
    /// hooks, because it already has the host's driver, and hooks would modify the host's files.
    pub fn inject(&self, names: &[String], has_image: bool, container: &mut Container) {
        let known = self.devices();
        let devices = names.iter().filter_map(|name| known.get(name.as_str()));
        let files: BTreeSet<usize> = devices.clone().map(|(position, _)| *position).collect();
        let common = files.iter().map(|at| &self.files[*at].container_edits);
        let own = devices.map(|(_, device)| &device.container_edits);
        for edits in common.chain(own) {
            for (name, value) in edits.env.iter().filter_map(|pair| pair.split_once('=')) {
                container.environment.retain(|(known, _)| known != name);
                container.environment.push((name.into(), value.into()));
            }
            for node in &edits.device_nodes {
                container.devices.retain(|known| known.target != node.path);
                container.devices.push(Device {
                    source: node.source().into(),
                    target: node.path.clone(),
                    access: node.permissions.as_deref().unwrap_or("rwm").into(),
                    node: node.settings(),
                });
            }
            let groups = edits.additional_gids.iter().filter(|gid| **gid != 0);
            container.extra_groups.extend(groups.map(u32::to_string));
            if has_image {
                for mount in edits.mounts.iter().map(SpecMount::to_mount) {
                    container
                        .mounts
                        .retain(|known| known.target != mount.target);
                    container.mounts.push(mount);
                }
                container.hooks.extend(edits.hooks.iter().cloned());
            }
        }
        let mounts = &mut container.mounts;
        mounts.sort_by_key(|mount| mount.target.components().count());
    }
}

impl SpecFile {
    fn read(path: &Path) -> Result<Self, SpecError> {
        fn parse(path: &Path) -> Result<SpecFile, Box<dyn std::error::Error + Send + Sync>> {
            let text = caprock_process::source::read_file(path)?;
            // YAML rejects some JSON, such as files that are indented with tabs.
            match serde_json::from_str(&text) {
                Ok(file) => Ok(file),
                Err(_) => Ok(serde_saphyr::from_str(&text)?),
            }
        }
        parse(path).map_err(|source| SpecError {
            path: path.to_path_buf(),
            source,
        })
    }

    /// Returns whether the file describes GPUs. NVIDIA's management spec has the kind of a GPU, but
    /// no device other than `all`.
    fn has_gpus(&self) -> bool {
        self.kind.ends_with("/gpu") && self.devices.iter().any(|device| device.name != ALL)
    }
}

impl NamedDevice {
    fn is_indexed(&self) -> bool {
        self.name.parse::<u32>().is_ok()
    }

    /// Returns the paths of the device's device nodes, in the container and on the host.
    fn nodes(&self) -> BTreeSet<(&Path, &Path)> {
        let nodes = self.container_edits.device_nodes.iter();
        nodes.map(|node| (&*node.path, node.source())).collect()
    }
}

impl Node {
    fn settings(&self) -> NodeSettings {
        // Tools write 0 for an unknown major number, and omit a minor number of 0.
        let major = self.major.filter(|major| *major != 0);
        NodeSettings {
            r#type: match self.r#type.as_deref() {
                Some("b") => Some(LinuxDeviceType::B),
                Some("c" | "u") => Some(LinuxDeviceType::C),
                _ => None,
            },
            major,
            minor: major.map(|_| self.minor.unwrap_or_default()),
            file_mode: self.file_mode,
            uid: self.uid,
            gid: self.gid,
        }
    }

    fn source(&self) -> &Path {
        self.host_path.as_ref().unwrap_or(&self.path)
    }
}

fn spec_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|end| end == "json" || end == "yaml")
        {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

impl SpecMount {
    fn to_mount(&self) -> Mount {
        let is_implied =
            |option: &&String| ["ro", "rw", "bind", "rbind"].contains(&option.as_str());
        let options = self.options.iter().filter(|option| !is_implied(option));
        let file_system = self.r#type.clone();
        Mount {
            source: self.host_path.clone(),
            target: self.container_path.clone(),
            read_only: self.options.iter().any(|option| option == "ro"),
            options: options.cloned().collect(),
            file_system: file_system.filter(|kind| !["", "bind", "none"].contains(&kind.as_str())),
            ..Mount::default()
        }
    }
}

impl Hook {
    pub(crate) fn add_to(&self, hooks: &mut Hooks) {
        let mut hook = oci_spec::runtime::Hook::default();
        hook.set_path(self.path.clone())
            .set_args(self.args.clone())
            .set_env(self.env.clone())
            .set_timeout(self.timeout);
        let stage = match self.hook_name {
            // The OCI specification replaces `prestart` with `createRuntime`.
            Stage::Prestart | Stage::CreateRuntime => hooks.create_runtime_mut(),
            Stage::CreateContainer => hooks.create_container_mut(),
            Stage::StartContainer => hooks.start_container_mut(),
            Stage::Poststart => hooks.poststart_mut(),
            Stage::Poststop => hooks.poststop_mut(),
        };
        stage.get_or_insert_default().push(hook);
    }
}

#[cfg(test)]
mod tests;
