//! Runs `DOCKER` containers in a Docker engine (`--docker-socket`). The Docker client is the
//! container's command, so output, signals and the exit status pass through it, as in Mesos
//! (src/docker/executor.cpp).

pub(super) mod arguments;
mod options;
pub(super) mod removal;
mod variables;

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use caprock_model::Protection;
use caprock_process::source;
use caprock_proto::mesos::v1::container_info::{DockerInfo, docker_info};
use caprock_proto::mesos::v1::volume::Mode;
use caprock_proto::mesos::v1::volume::source::{DockerVolume, Type as SourceType};
use caprock_proto::mesos::v1::{CommandInfo, NetworkInfo, Volume};
use caprock_runtime::docker;

use super::container_config::ContainerConfig;
use super::description::Description;
use super::error::Error;
use super::launchers::Launcher;
use super::state::Containerizer;
use super::supported::plain;
use super::templates::{Location, Templates};
use crate::container::engine::{Engine, EngineContainer};
use crate::container::run_dir::RunDir;
use crate::volumes::files::Files;
use crate::volumes::mounted::{self, Place};
use arguments::Described;
use variables::Variables;

/// The interval at which the engine is asked whether a container has started.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The file to which the client writes the ID of the container that it has created.
const ID_FILE: &str = "engine-id";

impl Containerizer {
    /// Rewrites a `DOCKER` container as a plain command that runs it in the engine. Also returns
    /// the files for its sandbox.
    pub(super) fn delegate_to_engine(
        &self,
        engine: &Engine,
        mut config: ContainerConfig,
        description: &Description,
    ) -> Result<(ContainerConfig, Files), Error> {
        self.fill_engine_templates(&mut config)?;
        let (marks, account) = (&config.templates.marks, config.account.as_ref());
        let (sandbox, pod) = (&config.sandbox.path, config.parent_sandbox.as_deref());
        let files = Files::of(&config.info, marks, sandbox, pod, account).into_copies();
        let run = config.run.clone();
        let delegated = self.describe_to(engine, config, description);
        if delegated.is_err()
            && let Err(error) = run.forget_engine()
        {
            tracing::warn!(%error, "cannot remove the files of a container");
        }
        Ok((delegated?, files))
    }

    fn describe_to(
        &self,
        engine: &Engine,
        mut config: ContainerConfig,
        description: &Description,
    ) -> Result<ContainerConfig, Error> {
        let awaits_gpus = self.add_engine_options(engine, &mut config, description)?;
        let docker = config.info.docker.as_ref();
        let docker = docker.ok_or(caprock_runtime::DescribeError::MissingDockerInfo)?;
        if config.pod.is_some() || config.parent_sandbox.is_some() {
            return Err(Error::EngineNested);
        }
        if docker.privileged() && !self.settings().tools.allowed.defaults.may_be_privileged {
            return Err(Error::PrivilegedForbidden);
        }
        let failed = |error| Error::io("prepare the container", error);
        config
            .sandbox
            .create(config.account.as_ref())
            .map_err(Error::Sandbox)?;
        let private = config.run.make_bundle_dir().map_err(failed)?;
        let delegated = EngineContainer {
            engine: engine.clone(),
            name: format!("caprock-{}", config.id),
            seen: None,
            awaits_gpus,
        };
        config.run.record_engine(&delegated).map_err(failed)?;

        let (volumes, files) = volumes(&config, docker)?;
        let mounts = self.engine_mounts(&config, description, &files, &private)?;
        let sandbox = &self.settings().tools.allowed.defaults.sandbox_directory;
        let environment = private.join("environment");
        let variables = variables_of(&config, sandbox)?;
        write(&environment, &variables.file).map_err(failed)?;
        let own = self.client_environment(&private).map_err(failed)?;
        let run = arguments::run(&Described {
            name: &delegated.name,
            info: &config.info,
            docker,
            command: &config.command,
            resources: &config.resources,
            mounts: &mounts,
            volumes: &volumes,
            environment: &environment,
            inherited: &variables.inherited,
            sandbox,
        })?;
        let client = engine.client().to_string_lossy().into_owned();
        Ok(ContainerConfig {
            needs_root: None,
            info: plain(),
            // The engine enforces the container's limits, and the Docker client needs no limits.
            group: None,
            command: CommandInfo {
                value: Some(client.clone()),
                shell: Some(false),
                arguments: [vec![client], engine.global_arguments(), run].concat(),
                uris: config.command.uris,
                ..CommandInfo::default()
            },
            environment: [variables.inherited, own].concat(),
            templates: Templates::default(),
            account: None,
            persistent_volumes: Vec::new(),
            read_only: Vec::new(),
            ..config
        })
    }

    /// Puts the options for the description before those of the task. Returns whether one of them
    /// is `--gpus`.
    fn add_engine_options(
        &self,
        engine: &Engine,
        config: &mut ContainerConfig,
        description: &Description,
    ) -> Result<bool, Error> {
        let Some(docker) = &mut config.info.docker else {
            return Ok(false);
        };
        if description.no_new_privileges && docker.privileged() {
            let protection = Protection::Privileges.name();
            return Err(Error::Confined("privileged containers", protection));
        }
        let mut added = options::of(description);
        let id_file = config.run.bundle_dir().join(ID_FILE);
        added.push(options::option("cidfile", id_file.display().to_string()));
        if !options::selects_gpus(&docker.parameters) {
            let (devices, gpus) = (&description.gpus.devices, &self.settings().tools.gpus);
            added.extend(options::gpus(
                devices,
                gpus.cdi_kind().as_deref(),
                engine.is_podman(),
            ));
            // CUDA images ask for all GPUs, and get them if NVIDIA's runtime is the default one.
            if devices.is_empty() && gpus.are_guarded() && config.confinement.has(Protection::Files)
            {
                added.push(options::option("env", "NVIDIA_VISIBLE_DEVICES=void".into()));
            }
        }
        let has_gpus = added.iter().any(|it| it.key == "gpus");
        docker.parameters.splice(..0, added);
        Ok(has_gpus)
    }

    fn fill_engine_templates(&self, config: &mut ContainerConfig) -> Result<(), Error> {
        let host_address = self.settings().environment.address();
        let network = config.info.docker.as_ref().map(DockerInfo::network);
        let location = Location {
            // The engine assigns any other address when it starts the container.
            address: (network == Some(docker_info::Network::Host)).then_some(host_address),
            host_address,
            sandbox: &self.settings().tools.allowed.defaults.sandbox_directory,
        };
        let (templates, command) = (&config.templates, &mut config.command);
        Ok(templates.fill(location, &mut config.environment, command, &mut config.info)?)
    }

    /// Returns the bind mounts of the container's volumes, its sandbox and its identity.
    fn engine_mounts(
        &self,
        config: &ContainerConfig,
        description: &Description,
        files: &[Volume],
        private: &Path,
    ) -> Result<Vec<caprock_runtime::Mount>, Error> {
        let place = Place {
            work_dir: &self.settings().work_dir,
            sandbox: &config.sandbox.path,
            parent: None,
            private,
            account: config.account.as_ref(),
            host_paths: &self.settings().tools.allowed.host_paths,
            is_docker: true,
            modes: &config.templates.marks.modes,
            images: &BTreeMap::new(),
        };
        let sandbox = &self.settings().tools.allowed.defaults.sandbox_directory;
        let mut mounts = place.mounts(files, &config.persistent_volumes)?;
        for mount in mounts.iter_mut().filter(|_| description.follows_mounts) {
            // A mount that arrives later would be writable.
            let may_follow = !mount.read_only && !mount.source.starts_with(place.work_dir);
            if may_follow && options::propagates(&mount.source) {
                mount.options.push("rslave".to_owned());
            }
        }
        mounts.push(caprock_runtime::Mount {
            source: config.sandbox.path.clone(),
            target: sandbox.clone(),
            ..caprock_runtime::Mount::default()
        });
        mounts.extend(super::identity::mount(&config.run));
        Ok(mounts)
    }

    /// Writes the registry logins for the Docker client, and returns the client's environment. The
    /// client must not be affected by the task's environment.
    fn client_environment(&self, private: &Path) -> io::Result<Vec<(String, String)>> {
        let mut own = vec![("HOME".to_owned(), private.to_string_lossy().into_owned())];
        if let Some(logins) = &self.settings().tools.allowed.docker_config {
            let logins = source::read(logins)?;
            write(&private.join("config.json"), &logins)?;
            own.push((
                "DOCKER_CONFIG".into(),
                private.to_string_lossy().into_owned(),
            ));
        }
        Ok(own)
    }

    /// Waits until the engine has started a container, which may include a pull, and returns its
    /// networks.
    pub(super) async fn wait_for_engine(
        &self,
        run: &RunDir,
        client: &Launcher,
    ) -> Result<Vec<NetworkInfo>, Error> {
        let Some(mut delegated) = run.engine() else {
            return Ok(Vec::new());
        };
        loop {
            let failed = |error| Error::io("wait for the Docker engine", error);
            let has_ended = client.has_exited().map_err(failed)?;
            if let Some(seen) = delegated.inspect().await {
                let lacks_gpus = delegated.awaits_gpus && seen.lacks_devices;
                delegated.seen = Some(seen);
                run.record_engine(&delegated).map_err(failed)?;
                if lacks_gpus {
                    return Err(Error::EngineWithoutGpus);
                }
                return Ok(delegated.networks());
            }
            if has_ended {
                return Err(Error::EngineDidNotStart);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

type Kept = (DockerVolume, String, bool);

/// Splits the volumes into the engine's named volumes and host paths.
fn volumes(
    config: &ContainerConfig,
    docker: &DockerInfo,
) -> Result<(Vec<Kept>, Vec<Volume>), Error> {
    let named = DockerInfo {
        parameters: docker
            .parameters
            .iter()
            .filter(|one| arguments::is_volume(one))
            .cloned()
            .collect(),
        ..docker.clone()
    };
    let driver = docker.volume_driver.as_deref();
    let described = config.info.volumes.iter().cloned();
    let described = described.map(|volume| mounted::with_driver(volume, driver));
    let mut kept = Vec::new();
    let mut files = Vec::new();
    for volume in described.chain(docker::volumes(&named)?) {
        let source = volume.source.as_ref();
        let source = source.filter(|source| source.r#type() == SourceType::DockerVolume);
        match source.and_then(|source| source.docker_volume.clone()) {
            Some(found) => kept.push((
                found,
                volume.container_path.clone(),
                volume.mode() == Mode::Ro,
            )),
            None => files.push(volume),
        }
    }
    Ok((kept, files))
}

fn variables_of(config: &ContainerConfig, sandbox: &Path) -> Result<Variables, Error> {
    let name = super::environment::container_name(&config.id);
    let sandbox = ("MESOS_SANDBOX".into(), sandbox.display().to_string());
    Variables::of(
        [name]
            .into_iter()
            .chain(config.environment.clone())
            .chain([sandbox]),
    )
}

/// Writes a file that only its owner can read.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(text.as_bytes())?;
    fs::File::sync_data(&file)
}
