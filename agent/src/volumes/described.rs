//! The volumes of a plain container's `ContainerInfo`: host directories, and directories that a
//! pod's tasks share. They appear as links in the sandbox (Mesos:
//! src/slave/containerizer/mesos/isolators/volume/{host_path,sandbox_path}.cpp). Secrets are
//! [`super::files`].

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use caprock_proto::mesos::v1::mount_propagation::Mode as Propagation;
use caprock_proto::mesos::v1::volume::Mode;
use caprock_proto::mesos::v1::volume::source::{Type, sandbox_path};
use caprock_proto::mesos::v1::{ContainerInfo, Volume, secret};

use super::{MountError, link_one};
use crate::container::account::Account;
use crate::container::sandbox::make_owned;

/// Links the volumes into a sandbox, and returns the directories that must be read-only. `parent`
/// is the sandbox of the parent container.
pub fn attach(
    info: &ContainerInfo,
    sandbox: &Path,
    parent: Option<&Path>,
    account: Option<&Account>,
) -> Result<Vec<PathBuf>, MountError> {
    let place = Place {
        sandbox,
        parent,
        account,
    };
    let mut dirs = BTreeMap::new();
    for volume in &info.volumes {
        let dir = place.attach(volume).map_err(|source| MountError::Volume {
            target: volume.container_path.clone(),
            source,
        })?;
        if let Some(dir) = dir {
            // If a volume is writable at one mount path, it is writable at all of them.
            *dirs.entry(dir).or_insert(true) &= volume.mode() == Mode::Ro;
        }
    }
    dirs.retain(|_, is_read_only| *is_read_only);
    Ok(dirs.into_keys().collect())
}

/// The sandbox that receives the volumes, and their owner.
#[derive(Debug, Clone, Copy)]
struct Place<'a> {
    sandbox: &'a Path,
    parent: Option<&'a Path>,
    account: Option<&'a Account>,
}

impl Place<'_> {
    /// Attaches a volume and returns its source, unless only this container can reach it.
    fn attach(self, volume: &Volume) -> io::Result<Option<PathBuf>> {
        let path = &volume.container_path;
        if let Some(host_path) = &volume.host_path {
            return self.host(host_path, path);
        }
        let source = volume.source.as_ref();
        let source = source.ok_or_else(|| unsupported("images are not supported"))?;
        match source.r#type() {
            Type::HostPath => {
                let found = source.host_path.clone().unwrap_or_default();
                let propagation = found.mount_propagation.unwrap_or_default();
                if propagation.mode() == Propagation::Bidirectional {
                    return Err(unsupported("BIDIRECTIONAL mounts are not supported"));
                }
                self.host(&found.path, path)
            }
            Type::SandboxPath => {
                let found = source.sandbox_path.clone().unwrap_or_default();
                self.shared(found.r#type(), &found.path, path)
            }
            Type::Secret => match &source.secret {
                Some(it) if it.r#type() == secret::Type::Value && it.value.is_some() => Ok(None),
                _ => Err(unsupported("only secrets by value are supported")),
            },
            Type::DockerVolume | Type::CsiVolume | Type::Unknown => {
                let kind = source.r#type().as_str_name();
                Err(unsupported(&format!("{kind} volumes are not supported")))
            }
        }
    }

    /// Links a host path into the sandbox. An absolute path is on the host, and a relative one is
    /// in the sandbox.
    fn host(self, host_path: &str, container_path: &str) -> io::Result<Option<PathBuf>> {
        let target = Path::new(host_path);
        if !target.is_absolute() {
            return self.shared(sandbox_path::Type::Self_, host_path, container_path);
        }
        if !target.exists() {
            return Err(unsupported(&format!(
                "'{host_path}' does not exist on this host"
            )));
        }
        self.link(container_path, target)?;
        target.canonicalize().map(Some)
    }

    /// Returns a directory in the container's or its parent's sandbox, which is created if needed.
    fn shared(
        self,
        kind: sandbox_path::Type,
        inner: &str,
        container_path: &str,
    ) -> io::Result<Option<PathBuf>> {
        let root = match kind {
            sandbox_path::Type::Parent => self
                .parent
                .ok_or_else(|| unsupported("only nested containers have a parent sandbox"))?,
            sandbox_path::Type::Self_ | sandbox_path::Type::Unknown => self.sandbox,
        };
        let target = inside(root, inner)?;
        if !target.exists() {
            make_owned(&target, self.account)?;
        }
        self.link(container_path, &target)?;
        target.canonicalize().map(Some)
    }

    fn link(self, container_path: &str, target: &Path) -> io::Result<()> {
        // No link is needed if the target is the source itself.
        if Path::new(container_path) == target {
            return Ok(());
        }
        let inner: PathBuf = match Path::new(container_path).strip_prefix(self.sandbox) {
            Ok(inner) => inner.to_path_buf(),
            Err(_) => PathBuf::from(container_path),
        };
        let inner = inner.to_string_lossy();
        link_one(self.sandbox, &inner, target, self.account)
    }
}

/// Resolves a path in a sandbox. Links are rejected, because tasks can create them.
pub(super) fn inside(sandbox: &Path, inner: &str) -> io::Result<PathBuf> {
    let mut path = sandbox.to_path_buf();
    for part in Path::new(inner).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::CurDir => continue,
            _ => return Err(unsupported("the path of the volume leaves the sandbox")),
        }
        if fs::symlink_metadata(&path).is_ok_and(|found| found.is_symlink()) {
            return Err(unsupported("the path of the volume is a link"));
        }
    }
    Ok(path)
}

fn unsupported(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text.to_owned())
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn attach_json(
        json: &str,
        sandbox: &Path,
        parent: Option<&Path>,
    ) -> Result<Vec<PathBuf>, MountError> {
        let info = format!(r#"{{"type":"MESOS","volumes":[{json}]}}"#);
        let info = ContainerInfo::from_json(info.as_bytes()).unwrap();
        attach(&info, sandbox, parent, None)
    }

    #[test]
    fn tasks_of_a_pod_share_a_directory() {
        let pod = tempfile::tempdir().unwrap();
        let json = r#"{"mode":"RW","container_path":"data/shared","source":{"type":"SANDBOX_PATH",
            "sandbox_path":{"type":"PARENT","path":"common"}}}"#;
        for task in ["a", "b"] {
            let sandbox = pod.path().join(task);
            fs::create_dir(&sandbox).unwrap();
            attach_json(json, &sandbox, Some(pod.path())).unwrap();
        }
        fs::write(pod.path().join("a/data/shared/x"), "hello").unwrap();
        let seen = fs::read_to_string(pod.path().join("b/data/shared/x")).unwrap();
        assert_eq!(seen, "hello");
        assert!(attach_json(json, &pod.path().join("a"), None).is_err());
    }

    #[test]
    fn host_paths_are_linked() {
        let (host, sandbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let volume = |mode: &str, container_path: &str| {
            let host = host.path().display();
            format!(
                r#"{{"mode":"{mode}","container_path":"{container_path}","host_path":"{host}"}}"#
            )
        };
        let read_only = |json: &str| attach_json(json, sandbox.path(), None).unwrap();
        let once = volume("RO", "etc");
        assert_eq!(read_only(&once), [host.path().canonicalize().unwrap()]);
        let also_written = format!("{once},{}", volume("RW", "out"));
        assert!(read_only(&also_written).is_empty());
        let linked = fs::read_link(sandbox.path().join("etc")).unwrap();
        assert_eq!(linked, host.path());
    }

    #[test]
    fn unsupported_volumes_are_rejected() {
        let sandbox = tempfile::tempdir().unwrap();
        for json in [
            r#"{"mode":"RW","container_path":"x","host_path":"/no/such/path"}"#,
            r#"{"mode":"RW","container_path":"/absolute","host_path":"/tmp"}"#,
            r#"{"mode":"RW","container_path":"x","source":{"type":"HOST_PATH","host_path":
                {"path":"/tmp","mount_propagation":{"mode":"BIDIRECTIONAL"}}}}"#,
            r#"{"mode":"RW","container_path":"x","image":{"type":"DOCKER","docker":{"name":"a"}}}"#,
            r#"{"mode":"RW","container_path":"x","source":{"type":"SANDBOX_PATH",
                "sandbox_path":{"type":"SELF","path":"../up"}}}"#,
        ] {
            assert!(attach_json(json, sandbox.path(), None).is_err(), "{json}");
        }
    }
}
