//! GPUs described by the Container Device Interface (CDI): spec files that list the device nodes,
//! mounts, environment variables and hooks that each device needs in a container.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use oci_spec::runtime::Hooks;
use serde::{Deserialize, Serialize};

use crate::container::{Container, Device, Mount};

/// The GPUs of one vendor.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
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
    /// Finds the spec of the kind `VENDOR/gpu`. A later directory takes precedence. Files that
    /// cannot be parsed are logged and skipped, because they may describe other devices.
    pub fn find_gpus(directories: &[PathBuf]) -> Result<Option<Self>, SpecError> {
        let mut found = None;
        for directory in directories {
            let paths = spec_files(directory).map_err(|error| SpecError {
                path: directory.clone(),
                source: error.into(),
            })?;
            for path in paths {
                match Self::read(&path) {
                    Ok(spec) if spec.kind.ends_with("/gpu") => found = Some(spec),
                    Ok(_) => {}
                    Err(error) => tracing::warn!(%error, "ignoring a CDI spec"),
                }
            }
        }
        Ok(found)
    }

    fn read(path: &Path) -> Result<Self, SpecError> {
        fn parse(path: &Path) -> Result<Spec, Box<dyn std::error::Error + Send + Sync>> {
            // JSON is a subset of YAML.
            Ok(serde_saphyr::from_str(
                &caprock_process::source::read_file(path)?,
            )?)
        }
        parse(path).map_err(|source| SpecError {
            path: path.to_path_buf(),
            source,
        })
    }

    /// One name for each GPU. Vendors list a GPU by index, by UUID and as part of `all`.
    pub fn names(&self) -> Vec<String> {
        let names = self.devices.iter().map(|device| device.name.as_str());
        let names = names.filter(|name| *name != "all");
        let indexed: BTreeMap<u32, &str> = names
            .clone()
            .filter_map(|name| Some((name.parse().ok()?, name)))
            .collect();
        match indexed.is_empty() {
            true => names.map(str::to_string).collect(),
            false => indexed.into_values().map(str::to_string).collect(),
        }
    }

    /// Gives the named devices to a container. One without an image has the host's driver
    /// already, and hooks would modify the host's files, so it gets neither mounts nor hooks.
    pub fn inject(&self, names: &[String], has_image: bool, container: &mut Container) {
        let devices = self.devices.iter();
        let devices = devices.filter(|device| names.contains(&device.name));
        let devices = devices.map(|device| &device.container_edits);
        for edits in std::iter::once(&self.container_edits).chain(devices) {
            for (name, value) in edits.env.iter().filter_map(|pair| pair.split_once('=')) {
                container.environment.retain(|(known, _)| known != name);
                container.environment.push((name.into(), value.into()));
            }
            for node in &edits.device_nodes {
                container.devices.retain(|known| known.target != node.path);
                container.devices.push(Device {
                    source: node.host_path.as_ref().unwrap_or(&node.path).clone(),
                    target: node.path.clone(),
                    access: node.permissions.as_deref().unwrap_or("rwm").into(),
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
