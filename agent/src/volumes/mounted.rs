//! The volumes of an OCI container. Each is a mount, at any path (Mesos:
//! src/slave/containerizer/mesos/isolators/{filesystem/linux,volume,docker/volume}).

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use caprock_agent_core::VolumeMount;
use caprock_proto::mesos::v1::mount_propagation::Mode as Propagation;
use caprock_proto::mesos::v1::volume::source::{DockerVolume, Type, sandbox_path};
use caprock_proto::mesos::v1::volume::{Mode, Source};
use caprock_proto::mesos::v1::{Image, Secret, Volume, secret};
use caprock_runtime::{Mount, Ownership};

use super::host_paths::HostPaths;
use super::{MountError, component, path_of};
use crate::container::account::Account;
use crate::container::sandbox::{create_directories, make_owned, own};

/// The context in which a container's volumes are resolved.
#[derive(Debug, Clone, Copy)]
pub struct Place<'a> {
    pub work_dir: &'a Path,
    /// The sandbox's host path.
    pub sandbox: &'a Path,
    /// The sandbox of the parent container.
    pub parent: Option<&'a Path>,
    /// An absolute path that only root can enter, and that is deleted with the container.
    pub private: &'a Path,
    /// `None` means the agent's user, or the image's.
    pub account: Option<&'a Account>,
    pub host_paths: &'a HostPaths,
    /// Whether the container behaves as in Docker: missing host directories are created, and it
    /// runs as its image's user instead of `account`.
    pub is_docker: bool,
    pub modes: &'a super::FileModes,
    /// The layers of each image from [`images`], lowest first, by image name.
    pub images: &'a BTreeMap<String, Vec<PathBuf>>,
}

/// Returns the images of image volumes, which must be pulled first.
pub fn images(volumes: &[Volume]) -> impl Iterator<Item = &Image> {
    volumes.iter().filter_map(|volume| volume.image.as_ref())
}

/// Returns the name under which an image's layers are stored in [`Place::images`].
pub fn name_of(image: &Image) -> String {
    let docker = image.docker.as_ref();
    docker.map(|docker| docker.name.clone()).unwrap_or_default()
}

/// Converts a relative host path to a named volume if the container has a volume driver.
pub fn with_driver(mut volume: Volume, driver: Option<&str>) -> Volume {
    let name = volume.host_path.as_deref();
    if let (Some(driver), Some(name)) = (driver, name)
        && !name.starts_with('/')
    {
        let mut source = Source {
            docker_volume: Some(DockerVolume {
                driver: Some(driver.into()),
                name: name.into(),
                driver_options: None,
            }),
            ..Source::default()
        };
        source.set_type(Type::DockerVolume);
        volume.source = Some(source);
        volume.host_path = None;
    }
    volume
}

impl Place<'_> {
    /// Returns the mounts of all volumes, in their order.
    pub fn mounts(
        &self,
        volumes: &[Volume],
        persistent: &[VolumeMount],
    ) -> Result<Vec<Mount>, MountError> {
        let persistent = persistent.iter().map(|mount| {
            self.persistent(mount)
                .map_err(|error| MountError::persistent(mount, error))
        });
        let mut mounts: Vec<Mount> = persistent.collect::<Result<_, _>>()?;
        // Volumes from the sandbox come last, because their source may be another volume.
        let mut order: Vec<(usize, &Volume)> = volumes.iter().enumerate().collect();
        order.sort_by_key(|(_, volume)| path_in_sandbox(volume).is_some());
        let mut described = BTreeMap::new();
        for (index, volume) in order {
            let earlier = mounts.iter().chain(described.values());
            let mount = match self.through_mount(volume, earlier) {
                Ok(Some(mount)) => Ok(mount),
                Ok(None) => self.described(index, volume),
                Err(error) => Err(error),
            };
            let mount = mount.map_err(|source| MountError::Volume {
                target: volume.container_path.clone(),
                source,
            })?;
            described.insert(index, mount);
        }
        mounts.extend(described.into_values());
        Ok(mounts)
    }

    /// Resolves a volume whose source is at or below another volume in the sandbox. The other
    /// volume is mounted only inside the container, so on the host its mount point is an empty
    /// directory.
    fn through_mount<'m>(
        &self,
        volume: &Volume,
        mounts: impl Iterator<Item = &'m Mount>,
    ) -> io::Result<Option<Mount>> {
        let Some(path) = path_in_sandbox(volume).and_then(|path| target(path).ok()) else {
            return Ok(None);
        };
        let above =
            mounts.filter_map(|mount| Some((mount, path.strip_prefix(&mount.target).ok()?)));
        let Some((above, rest)) = above.max_by_key(|(mount, _)| mount.target.components().count())
        else {
            return Ok(None);
        };
        let mut mount = Mount {
            target: target(&volume.container_path)?,
            read_only: above.read_only || volume.mode() == Mode::Ro,
            ..above.clone()
        };
        if !rest.as_os_str().is_empty() {
            if above.file_system.is_some() || above.begins_as_image || !above.layers.is_empty() {
                return Err(invalid(
                    "its source is inside a named volume or an image volume",
                ));
            }
            mount.source = super::described::inside(&above.source, &rest.to_string_lossy())?;
            if !above.read_only && !mount.source.exists() {
                make_owned(&mount.source, self.account)?;
            }
        }
        Ok(Some(mount))
    }

    fn persistent(&self, request: &VolumeMount) -> io::Result<Mount> {
        let source = path_of(self.work_dir, &request.volume)?;
        if !source.is_dir() {
            return Err(io::Error::other("it does not exist on this agent"));
        }
        super::give_to_task(&source, request, self.account)?;
        Ok(Mount {
            source: source.canonicalize()?,
            target: target(&request.container_path)?,
            read_only: request.read_only,
            ownership: match request.shared {
                true => Ownership::Unchanged,
                false => Ownership::Directory,
            },
            ..Mount::default()
        })
    }

    fn described(&self, index: usize, volume: &Volume) -> io::Result<Mount> {
        let mount = Mount {
            target: target(&volume.container_path)?,
            read_only: volume.mode() == Mode::Ro,
            ..Mount::default()
        };
        let at = |source: PathBuf| Mount {
            source,
            ..mount.clone()
        };
        if let Some(path) = &volume.host_path {
            return self.host(path).map(at);
        }
        if let Some(image) = &volume.image {
            return self.image(image, mount);
        }
        let source = volume.source.as_ref();
        let source = source.ok_or_else(|| invalid("it has no source"))?;
        match source.r#type() {
            Type::HostPath => {
                let found = source.host_path.clone().unwrap_or_default();
                let propagation = found.mount_propagation.unwrap_or_default();
                let option = match propagation.mode() {
                    Propagation::Bidirectional => Some("rshared"),
                    Propagation::HostToContainer => Some("rslave"),
                    Propagation::Unknown => None,
                };
                Ok(Mount {
                    options: option.into_iter().map(str::to_string).collect(),
                    ..at(self.host(&found.path)?)
                })
            }
            Type::SandboxPath => {
                let found = source.sandbox_path.clone().unwrap_or_default();
                self.shared(found.r#type(), &found.path).map(at)
            }
            Type::Secret => {
                let mode = self.modes.get(&volume.container_path).copied();
                let file = self.secret(index, source.secret.as_ref(), mode)?;
                Ok(Mount {
                    read_only: true,
                    ..at(file)
                })
            }
            Type::DockerVolume => {
                let found = source.docker_volume.clone().unwrap_or_default();
                self.named(&found, mount)
            }
            Type::CsiVolume | Type::Unknown => {
                let kind = source.r#type().as_str_name();
                Err(invalid(&format!("{kind} volumes are not supported")))
            }
        }
    }

    /// Resolves a host path. An absolute path is on the host, and a relative one is in the sandbox.
    fn host(&self, path: &str) -> io::Result<PathBuf> {
        let source = Path::new(path);
        if !source.is_absolute() {
            return self.shared(sandbox_path::Type::Self_, path);
        }
        let source = followed(source)?;
        self.host_paths.check(&source)?;
        if !source.exists() {
            if !self.is_docker {
                return Err(invalid(&format!("'{path}' does not exist on this host")));
            }
            create_directories(&source)?;
        }
        Ok(source)
    }

    /// Returns a directory in the container's or its parent's sandbox, which is created if needed.
    fn shared(&self, kind: sandbox_path::Type, inner: &str) -> io::Result<PathBuf> {
        let root = match kind {
            sandbox_path::Type::Parent => self
                .parent
                .ok_or_else(|| invalid("only nested containers have a parent sandbox"))?,
            sandbox_path::Type::Self_ | sandbox_path::Type::Unknown => self.sandbox,
        };
        let source = super::described::inside(root, inner)?;
        if !source.exists() {
            make_owned(&source, self.account)?;
        }
        source.canonicalize()
    }

    /// Writes a secret to a file that only its container can see.
    fn secret(
        &self,
        index: usize,
        secret: Option<&Secret>,
        mode: Option<u32>,
    ) -> io::Result<PathBuf> {
        let value = secret.filter(|secret| secret.r#type() == secret::Type::Value);
        let value = value.and_then(|secret| secret.value.as_ref());
        let value = value.ok_or_else(|| invalid("only secrets by value are supported"))?;
        let file = self.private.join(format!("secret-{index}"));
        // The image's user is not known yet, so the file is world-readable. Its directory is
        // private.
        let is_owned = self.account.is_some() && !self.is_docker;
        let mode = mode.unwrap_or(if is_owned { 0o400 } else { 0o444 });
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(mode);
        options.open(&file)?.write_all(&value.data)?;
        fs::set_permissions(&file, fs::Permissions::from_mode(mode))?;
        own(&file, self.account)?;
        Ok(file)
    }

    /// Resolves a volume of Docker's `local` driver: a directory that outlives its containers, or a
    /// file system that the options describe.
    fn named(&self, volume: &DockerVolume, mount: Mount) -> io::Result<Mount> {
        match volume.driver() {
            "" | "local" => {}
            driver => {
                return Err(invalid(&format!(
                    "the volume driver '{driver}' is not supported, only 'local'"
                )));
            }
        }
        let options = volume.driver_options.clone().unwrap_or_default().parameter;
        let (mut kind, mut device, mut flags) = (String::new(), String::new(), String::new());
        let mut begins_empty = false;
        for option in options {
            match option.key.as_str() {
                "type" => kind = option.value,
                "device" => device = option.value,
                "o" => flags = option.value,
                "nocopy" => begins_empty = true,
                other => {
                    return Err(invalid(&format!(
                        "'{other}' is not an option of the driver 'local'"
                    )));
                }
            }
        }
        let flags: Vec<String> = flags
            .split(',')
            .filter(|flag| !flag.is_empty())
            .map(str::to_string)
            .collect();
        if flags.iter().any(|flag| flag == "bind" || flag == "rbind") {
            let source = self.host(&device)?;
            return Ok(Mount { source, ..mount });
        }
        if !kind.is_empty() && kind != "none" {
            if kind != "tmpfs" {
                self.host_paths.check(Path::new(&device))?;
            }
            return Ok(Mount {
                source: device.into(),
                options: flags,
                file_system: Some(kind),
                ..mount
            });
        }
        let directory = self.work_dir.join("volumes/docker");
        fs::create_dir_all(&directory)?;
        let source = directory.canonicalize()?.join(component(&volume.name)?);
        if begins_empty && !source.exists() {
            create_directories(&source)?;
            own(&source, self.account)?;
        }
        // The launcher creates a missing volume, because it has the image's files.
        Ok(Mount {
            source,
            begins_as_image: true,
            ..mount
        })
    }

    /// Resolves an image volume. Writes to it are discarded with the container.
    fn image(&self, image: &Image, mount: Mount) -> io::Result<Mount> {
        let name = name_of(image);
        let layers = self.images.get(&name).filter(|layers| !layers.is_empty());
        let layers = layers.ok_or_else(|| invalid(&format!("there is no image '{name}'")))?;
        let layers = layers.clone();
        Ok(Mount { layers, ..mount })
    }
}

/// Returns the source of a volume, if that is a path in the container's own sandbox.
fn path_in_sandbox(volume: &Volume) -> Option<&str> {
    let source = volume.source.as_ref();
    let host_path = source.and_then(|source| source.host_path.as_ref());
    let own = source.and_then(|source| source.sandbox_path.as_ref());
    let own = own.filter(|path| path.r#type() != sandbox_path::Type::Parent);
    let path = volume
        .host_path
        .as_ref()
        .or(host_path.map(|found| &found.path));
    let path = path.or(own.map(|found| &found.path))?;
    (!path.starts_with('/')).then_some(path.as_str())
}

/// Canonicalizes a path whose last components need not exist.
fn followed(path: &Path) -> io::Result<PathBuf> {
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(invalid("the path on the host has '..' in it"));
    }
    let existing = path.ancestors().find(|directory| directory.exists());
    let existing = existing.unwrap_or(Path::new("/"));
    let missing = path.strip_prefix(existing).unwrap_or(Path::new(""));
    let mut followed = existing.canonicalize()?;
    followed.extend(missing.components());
    Ok(followed)
}

/// Normalizes a target, which is absolute or relative to the sandbox.
fn target(path: &str) -> io::Result<PathBuf> {
    let mut target = PathBuf::new();
    for part in Path::new(path.trim()).components() {
        match part {
            Component::RootDir | Component::Normal(_) => target.push(part),
            Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => {
                return Err(invalid("the path in the container has '..' in it"));
            }
        }
    }
    if target.file_name().is_none() {
        return Err(invalid("the path in the container is empty"));
    }
    Ok(target)
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text.to_owned())
}

#[cfg(test)]
mod tests {
    use caprock_agent_core::VolumeDisk;
    use caprock_proto::MesosMessage;
    use caprock_proto::mesos::v1::ContainerInfo;
    use tempfile::TempDir;

    use super::*;

    struct Fixture {
        dir: TempDir,
        host_paths: HostPaths,
        images: BTreeMap<String, Vec<PathBuf>>,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            for directory in ["sandbox", "pod", "private", "host"] {
                fs::create_dir(dir.path().join(directory)).unwrap();
            }
            let images = BTreeMap::from([
                ("one".to_string(), vec!["/l/1".into()]),
                ("two".to_string(), vec!["/l/1".into(), "/l/2".into()]),
            ]);
            Self {
                dir,
                host_paths: HostPaths::Any,
                images,
            }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().canonicalize().unwrap().join(name)
        }

        /// Resolves volumes from their JSON without braces. `@HOST` stands for a host directory.
        fn mounts(&self, volumes: &[&str], is_docker: bool) -> Result<Vec<Mount>, MountError> {
            let volumes = format!("{{{}}}", volumes.join("},{"));
            let volumes = volumes.replace("@HOST", self.path("host").to_str().unwrap());
            let json = format!(r#"{{"type":"MESOS","volumes":[{volumes}]}}"#);
            let info = ContainerInfo::from_json(json.as_bytes()).unwrap();
            let (sandbox, pod) = (self.path("sandbox"), self.path("pod"));
            let place = Place {
                work_dir: &self.path("work"),
                sandbox: &sandbox,
                parent: Some(&pod),
                private: &self.path("private"),
                modes: &BTreeMap::new(),
                account: None,
                host_paths: &self.host_paths,
                is_docker,
                images: &self.images,
            };
            let driver = is_docker.then_some("local");
            let volumes = info.volumes.into_iter();
            let volumes: Vec<Volume> = volumes.map(|one| with_driver(one, driver)).collect();
            place.mounts(&volumes, &[])
        }
    }

    #[test]
    fn volumes_are_mounts_at_any_path() {
        let fixture = Fixture::new();
        let mounts = fixture
            .mounts(
                &[
                    r#""mode":"RO","container_path":"/etc/app","host_path":"@HOST""#,
                    r#""mode":"RW","container_path":"data","host_path":"inner""#,
                    r#""mode":"RW","container_path":"/shared","source":{"type":"SANDBOX_PATH",
                        "sandbox_path":{"type":"PARENT","path":"common"}}"#,
                    r#""mode":"RW","container_path":"/db","source":{"type":"DOCKER_VOLUME",
                        "docker_volume":{"name":"db","driver":"local"}}"#,
                    r#""mode":"RW","container_path":"/mnt","source":{"type":"HOST_PATH","host_path":
                        {"path":"@HOST","mount_propagation":{"mode":"BIDIRECTIONAL"}}}"#,
                ],
                false,
            )
            .unwrap();
        let found: Vec<(PathBuf, &str)> = mounts
            .iter()
            .map(|mount| (mount.source.clone(), mount.target.to_str().unwrap()))
            .collect();
        let expected = [
            (fixture.path("host"), "/etc/app"),
            (fixture.path("sandbox/inner"), "data"),
            (fixture.path("pod/common"), "/shared"),
            (fixture.path("work/volumes/docker/db"), "/db"),
            (fixture.path("host"), "/mnt"),
        ];
        assert_eq!(found, expected);
        let dirs = mounts.iter().filter(|mount| !mount.begins_as_image);
        assert!(dirs.clone().count() == 4 && dirs.clone().all(|one| one.source.is_dir()));
        assert!(mounts[0].read_only && !mounts[1].read_only);
        assert_eq!(mounts[4].options, ["rshared"]);
    }

    #[test]
    fn persistent_volumes_keep_their_directories() {
        let fixture = Fixture::new();
        let (work, sandbox) = (fixture.path("work"), fixture.path("sandbox"));
        let place = Place {
            work_dir: &work,
            sandbox: &sandbox,
            parent: None,
            private: &fixture.path("private"),
            modes: &BTreeMap::new(),
            account: None,
            host_paths: &HostPaths::None,
            is_docker: false,
            images: &BTreeMap::new(),
        };
        let mount = VolumeMount {
            volume: caprock_agent_core::Volume {
                role: "eng/web".into(),
                id: "v1".into(),
                disk: VolumeDisk::WorkDir,
            },
            container_path: "data".into(),
            read_only: true,
            shared: false,
        };
        let request = std::slice::from_ref(&mount);
        let absent = place.mounts(&[], request).unwrap_err().to_string();
        assert!(
            absent.contains("'v1'") && absent.contains("does not exist on this agent"),
            "{absent}"
        );
        super::super::make(&work, &mount.volume);
        let mounts = place.mounts(&[], request).unwrap();
        assert_eq!(mounts[0].source, work.join("volumes/roles/eng web/v1"));
        assert!(mounts[0].read_only && mounts[0].target == Path::new("data"));
    }

    #[test]
    fn secret_image_and_file_system_volumes_become_mounts() {
        let fixture = Fixture::new();
        let mounts = fixture
            .mounts(
                &[
                    r#""mode":"RW","container_path":"/run/key","source":{"type":"SECRET",
                        "secret":{"type":"VALUE","value":{"data":"c2VzYW1l"}}}"#,
                    r#""mode":"RO","container_path":"/one","image":{"type":"DOCKER",
                        "docker":{"name":"one"}}"#,
                    r#""mode":"RW","container_path":"/two","image":{"type":"DOCKER",
                        "docker":{"name":"two"}}"#,
                    r#""mode":"RW","container_path":"/nfs","source":{"type":"DOCKER_VOLUME",
                        "docker_volume":{"name":"n","driver_options":{"parameter":[
                        {"key":"type","value":"nfs"},{"key":"device","value":":/export"},
                        {"key":"o","value":"addr=10.0.0.9,rw"}]}}}"#,
                ],
                false,
            )
            .unwrap();
        assert_eq!(fs::read_to_string(&mounts[0].source).unwrap(), "sesame");
        assert!(mounts[0].source.starts_with(fixture.path("private")) && mounts[0].read_only);
        assert_eq!(mounts[1].layers, [Path::new("/l/1")]);
        assert_eq!(mounts[2].layers, ["/l/1", "/l/2"].map(Path::new));
        assert_eq!(mounts[3].file_system.as_deref(), Some("nfs"));
        assert_eq!(mounts[3].options, ["addr=10.0.0.9", "rw"]);
    }

    #[test]
    fn only_docker_containers_create_missing_host_directories() {
        let fixture = Fixture::new();
        let new = [r#""mode":"RW","container_path":"/a","host_path":"@HOST/new/one""#];
        assert!(
            fixture
                .mounts(&new, false)
                .unwrap_err()
                .to_string()
                .contains("does not exist")
        );
        assert!(!fixture.path("host/new").exists());
        let mounts = fixture.mounts(&new, true).unwrap();
        assert_eq!(mounts[0].source, fixture.path("host/new/one"));
        assert!(mounts[0].source.is_dir());
    }

    #[test]
    fn volume_driver_treats_relative_paths_as_volume_names() {
        let fixture = Fixture::new();
        let volume = [r#""mode":"RW","container_path":"/a","host_path":"db""#];
        let source = |has_driver| {
            let mounts = fixture.mounts(&volume, has_driver);
            mounts.unwrap()[0].source.clone()
        };
        assert_eq!(source(true), fixture.path("work/volumes/docker/db"));
        assert_eq!(source(false), fixture.path("sandbox/db"));
    }

    #[test]
    fn host_paths_can_be_forbidden() {
        let mut fixture = Fixture::new();
        let allowed = fixture.path("host/allowed");
        fs::create_dir(&allowed).unwrap();
        std::os::unix::fs::symlink("/etc", allowed.join("link")).unwrap();
        let volume =
            |path: &str| format!(r#""mode":"RW","container_path":"/a","host_path":"@HOST/{path}""#);
        let text = format!(" {}, /srv", allowed.display());
        fixture.host_paths = text.parse().unwrap();
        for (path, is_allowed) in [
            ("allowed", true),
            ("allowed/new", true),
            ("allowed/link/x", false),
            ("allowed/../secret", false),
            ("allowed2", false),
            ("", false),
        ] {
            let mounts = fixture.mounts(&[&volume(path)], true);
            assert_eq!(mounts.is_ok(), is_allowed, "{path}: {mounts:?}");
        }
        assert!(!fixture.path("host/allowed2").exists());
        fixture.host_paths = "none".parse().unwrap();
        let error = fixture
            .mounts(&[&volume("allowed")], true)
            .unwrap_err()
            .to_string();
        assert!(error.contains("--host-path-volumes=none"), "{error}");
        // The restriction applies only to host paths.
        let own = r#""mode":"RW","container_path":"/a","host_path":"inner""#;
        assert!(fixture.mounts(&[own], true).is_ok());
        assert!("srv".parse::<HostPaths>().is_err());
    }

    #[test]
    fn unmountable_volume_is_an_error() {
        let fixture = Fixture::new();
        for (volume, why) in [
            (
                r#""container_path":"/a","host_path":"../up""#,
                "leaves the sandbox",
            ),
            (r#""container_path":"/a/../b","host_path":"@HOST""#, "'..'"),
            (r#""container_path":"/","host_path":"@HOST""#, "empty"),
            (
                r#""container_path":"/a","image":{"type":"DOCKER","docker":{"name":"x"}}"#,
                "no image 'x'",
            ),
            (
                r#""container_path":"/a","source":{"type":"DOCKER_VOLUME",
                    "docker_volume":{"name":"x","driver":"rexray"}}"#,
                "'rexray'",
            ),
            (
                r#""container_path":"/a","source":{"type":"DOCKER_VOLUME",
                    "docker_volume":{"name":"../x"}}"#,
                "../x",
            ),
            (
                r#""container_path":"/a","source":{"type":"SECRET","secret":{"type":"REFERENCE",
                    "reference":{"name":"x"}}}"#,
                "by value",
            ),
        ] {
            let volume = format!(r#""mode":"RW",{volume}"#);
            let error = fixture.mounts(&[&volume], false).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn sandbox_paths_resolve_through_other_volumes() {
        let fixture = Fixture::new();
        let (work, sandbox) = (fixture.path("work"), fixture.path("sandbox"));
        let place = Place {
            work_dir: &work,
            sandbox: &sandbox,
            parent: None,
            private: &fixture.path("private"),
            modes: &BTreeMap::new(),
            account: None,
            host_paths: &HostPaths::Any,
            is_docker: true,
            images: &BTreeMap::new(),
        };
        let mut persistent = VolumeMount {
            volume: caprock_agent_core::Volume {
                role: "eng".into(),
                id: "v1".into(),
                disk: VolumeDisk::WorkDir,
            },
            container_path: "data".into(),
            read_only: false,
            shared: false,
        };
        crate::volumes::make(&work, &persistent.volume);
        let data = work.join("volumes/roles/eng/v1").canonicalize().unwrap();
        let host = work.canonicalize().unwrap().join("host");
        let json = serde_json::json!({"type": "MESOS", "volumes": [
            {"mode": "RW", "container_path": "/a", "host_path": "data"},
            {"mode": "RW", "container_path": "/b", "host_path": "./data/wal/"},
            {"mode": "RW", "container_path": "/c", "source": {"type": "SANDBOX_PATH",
                "sandbox_path": {"type": "SELF", "path": "data"}}},
            {"mode": "RW", "container_path": "/d", "host_path": "logs"},
            {"mode": "RW", "container_path": "logs", "host_path": host},
            {"mode": "RW", "container_path": "/e", "host_path": "database"},
        ]});
        let info = ContainerInfo::from_json(json.to_string().as_bytes()).unwrap();
        let mounts = place
            .mounts(&info.volumes, std::slice::from_ref(&persistent))
            .unwrap();
        let sources: Vec<&PathBuf> = mounts.iter().map(|mount| &mount.source).collect();
        let (wal, other) = (
            data.join("wal"),
            sandbox.canonicalize().unwrap().join("database"),
        );
        assert_eq!(sources, [&data, &data, &wal, &data, &host, &host, &other]);
        assert!(wal.is_dir());
        persistent.read_only = true;
        let mounts = place.mounts(&info.volumes, &[persistent]).unwrap();
        assert!(mounts[..4].iter().all(|mount| mount.read_only));
    }
}
