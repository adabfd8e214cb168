//! A Docker engine in the place of the agent's own runtime, for containers of the type DOCKER
//! (`--docker-socket`). Docker's client is the command of such a container: its output, its signals
//! and its exit status go through it, as in Mesos (src/docker/executor.cpp). The agent asks the
//! engine for the rest.

mod arguments;

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use caprock_agent_core::ContainerResources;
use caprock_process::source;
use caprock_proto::mesos::v1::container_info::DockerInfo;
use caprock_proto::mesos::v1::network_info::IpAddress;
use caprock_proto::mesos::v1::volume::Mode;
use caprock_proto::mesos::v1::volume::source::{DockerVolume, Type as SourceType};
use caprock_proto::mesos::v1::{CommandInfo, NetworkInfo, Volume};
use caprock_runtime::{Runtime, docker};
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};

use super::Containerizer;
use super::container_config::{ContainerConfig, no_sandbox, plain};
use super::run_dir::{LimitExceeded, RunDir};
use crate::volumes::mounted::{self, Place};
use arguments::Described;

/// How long an engine may take to answer. Some never do.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Between two looks whether a container runs.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// An engine, and the program that talks to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Engine {
    client: PathBuf,
    socket: PathBuf,
}

/// A container that an engine runs, for any later agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handed {
    pub engine: Engine,
    /// Under which the engine knows it.
    pub name: String,
    /// Since it runs.
    pub seen: Option<Seen>,
}

/// What the engine tells of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// Of its first process.
    pid: u32,
    /// By the names of its networks; none if it has the host's.
    addresses: BTreeMap<String, String>,
    /// Why it was ended, if it was.
    out_of_memory: bool,
}

impl Engine {
    /// The engine at a socket. Its client is Docker's, or podman.
    pub fn at(socket: &Path) -> Result<Self, String> {
        let found = ["docker", "podman"].iter().find_map(|name| {
            let found = Runtime::find(Some(Path::new(name)), PathBuf::new());
            found.ok().map(|found| found.program)
        });
        let client =
            found.ok_or("the program 'docker' is not installed: 'apt install docker.io'")?;
        Ok(Self {
            client,
            socket: socket.to_path_buf(),
        })
    }

    /// What the client is called with, whatever it is to do.
    fn begin(&self) -> Vec<String> {
        let is_podman = self.client.ends_with("podman");
        let flag = if is_podman { "--url" } else { "--host" };
        vec![format!("{flag}=unix://{}", self.socket.display())]
    }

    async fn ask(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(&self.client);
        command
            .args(self.begin())
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, command.output()).await;
        let answer = answer.map_err(|_| "the Docker engine does not answer".to_string())?;
        let answer = answer.map_err(|error| error.to_string())?;
        match answer.status.success() {
            true => Ok(String::from_utf8_lossy(&answer.stdout).into_owned()),
            false => Err(String::from_utf8_lossy(&answer.stderr).trim().to_owned()),
        }
    }
}

impl Handed {
    /// None until it has begun to run.
    async fn look(&self) -> Option<Seen> {
        let described = self
            .engine
            .ask(&["inspect", "--type=container", &self.name])
            .await;
        let described: serde_json::Value = serde_json::from_str(&described.ok()?).ok()?;
        let found = described.get(0)?;
        let state = &found["State"];
        if matches!(
            state["Status"].as_str()?,
            "created" | "configured" | "initialized"
        ) {
            return None;
        }
        let networks = found["NetworkSettings"]["Networks"].as_object();
        let addresses = networks
            .into_iter()
            .flatten()
            .filter_map(|(name, network)| {
                let address = network["IPAddress"]
                    .as_str()
                    .filter(|address| !address.is_empty())?;
                Some((name.clone(), address.to_owned()))
            });
        Some(Seen {
            pid: state["Pid"]
                .as_u64()
                .and_then(|pid| u32::try_from(pid).ok())
                .unwrap_or_default(),
            addresses: addresses.collect(),
            out_of_memory: state["OOMKilled"].as_bool().unwrap_or_default(),
        })
    }

    /// For the statuses of its task.
    pub fn networks(&self) -> Vec<NetworkInfo> {
        let addresses = self.seen.iter().flat_map(|seen| &seen.addresses);
        let networks = addresses.map(|(name, address)| NetworkInfo {
            name: Some(name.clone()),
            ip_addresses: vec![IpAddress {
                ip_address: Some(address.clone()),
                protocol: Some(1),
            }],
            ..NetworkInfo::default()
        });
        networks.collect()
    }

    /// The network namespace that it has for itself.
    pub fn network_namespace(&self) -> Option<PathBuf> {
        let seen = self
            .seen
            .as_ref()
            .filter(|seen| !seen.addresses.is_empty())?;
        Some(format!("/proc/{}/ns/net", seen.pid).into())
    }

    /// Another program in it.
    pub fn exec(&self, program: &str, arguments: &[String]) -> std::process::Command {
        let mut command = std::process::Command::new(&self.engine.client);
        command
            .args(self.engine.begin())
            .args(["exec", &self.name, program])
            .args(arguments);
        command
    }

    /// What it may use from now on.
    pub async fn update(&self, resources: &ContainerResources) -> Result<(), String> {
        self.set(&arguments::resources(resources)).await
    }

    /// Changes the limit of its memory alone.
    pub async fn limit_memory(&self, megabytes: f64) -> Result<(), String> {
        self.set(&arguments::memory(megabytes)).await
    }

    async fn set(&self, limits: &[String]) -> Result<(), String> {
        let limits = limits.iter().map(String::as_str);
        let all: Vec<&str> = ["update"]
            .into_iter()
            .chain(limits)
            .chain([&*self.name])
            .collect();
        self.engine.ask(&all).await.map(drop)
    }

    /// Ends it, if it has not ended, and has the engine forget it.
    async fn remove(&self) -> Result<(), String> {
        let removed = self
            .engine
            .ask(&["rm", "--force", "--volumes", &self.name])
            .await;
        match removed {
            // Its image may never have come.
            Err(error) if error.to_lowercase().contains("no such container") => Ok(()),
            other => other.map(drop),
        }
    }
}

impl Containerizer {
    /// Describes a container of the type DOCKER as a command that has the engine run it.
    pub(super) fn hand_over(
        &self,
        engine: &Engine,
        config: ContainerConfig,
    ) -> Result<ContainerConfig, String> {
        let run = config.run.clone();
        let handed = self.describe_to(engine, config);
        if handed.is_err()
            && let Err(error) = run.forget_engine()
        {
            tracing::warn!("cannot remove the files of a container: {error}");
        }
        handed
    }

    fn describe_to(
        &self,
        engine: &Engine,
        config: ContainerConfig,
    ) -> Result<ContainerConfig, String> {
        let docker = config.info.docker.as_ref();
        let docker = docker.ok_or("'ContainerInfo.docker' is missing")?;
        if config.pod.is_some() || config.parent_sandbox.is_some() {
            return Err("a Docker engine runs no tasks of pods, and no nested containers".into());
        }
        if docker.privileged() && !self.settings().tools.allowed.defaults.may_be_privileged {
            return Err("'DockerInfo.privileged': --allow-privileged=false forbids it".into());
        }
        let failed = |error: io::Error| format!("Failed to prepare the container: {error}");
        config
            .sandbox
            .create(config.account.as_ref())
            .map_err(no_sandbox)?;
        let private = config.run.make_bundle_dir().map_err(failed)?;
        let handed = Handed {
            engine: engine.clone(),
            name: format!("caprock-{}", config.id),
            seen: None,
        };
        config.run.record_engine(&handed).map_err(failed)?;

        let (volumes, files) = volumes(&config, docker)?;
        let place = Place {
            work_dir: &self.settings().work_dir,
            sandbox: &config.sandbox.path,
            parent: None,
            private: &private,
            account: config.account.as_ref(),
            host_paths: &self.settings().tools.allowed.host_paths,
            makes_host_folders: true,
            images: &BTreeMap::new(),
        };
        let sandbox = &self.settings().tools.allowed.defaults.sandbox_directory;
        let mut mounts = place.mounts(&files, &config.persistent_volumes)?;
        mounts.push(caprock_runtime::Mount {
            source: config.sandbox.path.clone(),
            target: sandbox.clone(),
            ..caprock_runtime::Mount::default()
        });
        let environment = private.join("environment");
        let mut variables = config.environment.clone();
        variables.retain(|(name, _)| name != "MESOS_SANDBOX");
        variables.push((
            "MESOS_SANDBOX".into(),
            sandbox.to_string_lossy().into_owned(),
        ));
        let (long, short): (Vec<_>, Vec<_>) = variables
            .into_iter()
            .partition(|(_, value)| value.contains('\n'));
        let lines = short
            .iter()
            .map(|(name, value)| format!("{name}={value}\n"));
        write(&environment, &lines.collect::<String>()).map_err(failed)?;
        // The client has an environment of its own: that of the task says nothing to it.
        let mut own = vec![("HOME".to_owned(), private.to_string_lossy().into_owned())];
        if let Some(logins) = &self.settings().tools.allowed.docker_config {
            let logins = source::read(logins).map_err(failed)?;
            write(&private.join("config.json"), &logins).map_err(failed)?;
            own.push((
                "DOCKER_CONFIG".into(),
                private.to_string_lossy().into_owned(),
            ));
        }
        let run = arguments::run(&Described {
            name: &handed.name,
            info: &config.info,
            docker,
            command: &config.command,
            resources: &config.resources,
            mounts: &mounts,
            volumes: &volumes,
            environment: &environment,
            long_variables: &long,
            sandbox,
        })?;
        let client = engine.client.to_string_lossy().into_owned();
        Ok(ContainerConfig {
            needs_root: None,
            info: plain(),
            // Of its client alone: the engine holds the container to its limits.
            group: None,
            command: CommandInfo {
                value: Some(client.clone()),
                shell: Some(false),
                arguments: [vec![client], engine.begin(), run].concat(),
                uris: config.command.uris,
                ..CommandInfo::default()
            },
            environment: own,
            account: None,
            persistent_volumes: Vec::new(),
            read_only: Vec::new(),
            ..config
        })
    }

    /// Returns when the engine runs a container, with its networks: its image may have to be
    /// pulled.
    pub(super) async fn wait_for_engine(
        &self,
        run: &RunDir,
        client: &mut Child,
    ) -> Result<Vec<NetworkInfo>, String> {
        let Some(mut handed) = run.engine() else {
            return Ok(Vec::new());
        };
        loop {
            let has_ended = client
                .try_wait()
                .map_err(|error| error.to_string())?
                .is_some();
            if let Some(seen) = handed.look().await {
                handed.seen = Some(seen);
                run.record_engine(&handed)
                    .map_err(|error| error.to_string())?;
                return Ok(handed.networks());
            }
            if has_ended {
                return Err("the Docker engine did not start it: its 'stderr' says why".into());
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }

    /// Has the engine forget a container that is over, and notes whether it was short of memory.
    pub(super) async fn leave_engine(&self, run: &RunDir) {
        let Some(handed) = run.engine() else {
            return;
        };
        let failed = |error: &dyn std::fmt::Display| {
            tracing::warn!("{} stays in the Docker engine: {error}", handed.name);
        };
        if handed.look().await.is_some_and(|seen| seen.out_of_memory) {
            let exceeded = LimitExceeded {
                message: "Memory limit exceeded: the Docker engine has ended the container".into(),
                used_bytes: 0,
                is_disk: false,
            };
            if let Err(error) = run.record_limitation(&exceeded) {
                failed(&error);
            }
        }
        if let Err(error) = handed.remove().await {
            return failed(&error);
        }
        if let Err(error) = run.forget_engine() {
            failed(&error);
        }
    }
}

type Kept = (DockerVolume, String, bool);

/// The volumes that the engine keeps under a name, and those that are files of the host.
fn volumes(
    config: &ContainerConfig,
    docker: &DockerInfo,
) -> Result<(Vec<Kept>, Vec<Volume>), String> {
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

/// Nobody else can read it.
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
