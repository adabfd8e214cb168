//! A client for a Docker engine, which runs the `docker` or `podman` command.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use caprock_proto::mesos::v1::NetworkInfo;
use caprock_proto::mesos::v1::network_info::IpAddress;
use caprock_runtime::Runtime;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::run_dir::Processes;
use super::signal;
use crate::processes::{self, Identity};

/// Timeout for a request, because an engine can hang.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A request to the engine failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error("the docker client is not installed: run 'apt install docker.io'")]
    NoClient,
    #[error("cannot run the docker client: {0}")]
    Client(#[from] io::Error),
    #[error("the Docker engine does not respond")]
    Timeout,
    #[error("{stderr}")]
    Failed { stderr: String },
}

/// An engine's socket and the client binary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Engine {
    client: PathBuf,
    socket: PathBuf,
}

/// A container in an engine. It is stored so that a restarted agent can find it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineContainer {
    pub engine: Engine,
    /// The container's name in the engine.
    pub name: String,
    /// The engine's state of the container, once it has started.
    pub seen: Option<EngineState>,
    /// Whether the option `--gpus` was added for it, which some engines ignore.
    #[serde(default)]
    pub awaits_gpus: bool,
}

/// The result of `docker inspect`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EngineState {
    /// The PID of the main process.
    pid: u32,
    /// Addresses by network name; empty in the host network.
    addresses: BTreeMap<String, String>,
    /// Whether the container was OOM-killed.
    pub out_of_memory: bool,
    /// The main process, if the agent can see it. It does not depend on the engine's daemon.
    #[serde(default)]
    pub main: Option<Identity>,
    /// The stop signal of the task or of its image.
    #[serde(default)]
    stop_signal: Option<i32>,
    /// Whether the engine reports neither devices nor requests for them.
    #[serde(default)]
    pub lacks_devices: bool,
}

impl Engine {
    /// Finds the client for the engine at a socket: `docker`, or else `podman`.
    pub fn at(socket: &Path) -> Result<Self, EngineError> {
        let found = ["docker", "podman"].iter().find_map(|name| {
            let found = Runtime::find(Some(Path::new(name)), PathBuf::new());
            found.ok().map(|found| found.program)
        });
        let client = found.ok_or(EngineError::NoClient)?;
        Ok(Self {
            client,
            socket: socket.to_path_buf(),
        })
    }

    /// Returns the client binary.
    pub fn client(&self) -> &Path {
        &self.client
    }

    /// Returns whether the client is podman's.
    pub fn is_podman(&self) -> bool {
        self.client.ends_with("podman")
    }

    /// Returns the arguments that precede every command.
    pub fn global_arguments(&self) -> Vec<String> {
        let flag = if self.is_podman() { "--url" } else { "--host" };
        vec![format!("{flag}=unix://{}", self.socket.display())]
    }

    /// Checks that the engine answers.
    pub async fn ping(&self) -> Result<(), EngineError> {
        self.request(&["version"]).await.map(drop)
    }

    async fn request(&self, arguments: &[&str]) -> Result<String, EngineError> {
        let mut command = Command::new(&self.client);
        command
            .args(self.global_arguments())
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let answer = caprock_process::pauses::timeout(REQUEST_TIMEOUT, command.output()).await;
        let answer = answer.map_err(|_| EngineError::Timeout)??;
        match answer.status.success() {
            true => Ok(String::from_utf8_lossy(&answer.stdout).into_owned()),
            false => Err(EngineError::Failed {
                stderr: String::from_utf8_lossy(&answer.stderr).trim().to_owned(),
            }),
        }
    }
}

impl EngineContainer {
    /// Returns `None` until the container has started.
    pub async fn inspect(&self) -> Option<EngineState> {
        let described = self
            .engine
            .request(&["inspect", "--type=container", &self.name])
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
        let pid = state["Pid"]
            .as_u64()
            .and_then(|pid| u32::try_from(pid).ok());
        let pid = pid.unwrap_or_default();
        // Docker reports a name, and podman a number.
        let stop_signal = found["Config"]["StopSignal"].to_string();
        let lists = ["Devices", "DeviceRequests"];
        Some(EngineState {
            pid,
            main: found["Id"].as_str().and_then(|id| process_in(id, pid)),
            stop_signal: caprock_runtime::docker::signal(stop_signal.trim_matches('"')).ok(),
            lacks_devices: (found.get("HostConfig"))
                .is_some_and(|it| lists.iter().all(|list| it[list][0].is_null())),
            addresses: addresses.collect(),
            out_of_memory: state["OOMKilled"].as_bool().unwrap_or_default(),
        })
    }

    /// Returns the main process while it runs, with its parent in the place of a launcher.
    pub fn processes(&self) -> Option<Processes> {
        let main = self.seen.as_ref()?.main.as_ref()?;
        let found = processes::find(main.pid).filter(|it| main.is(it) && !it.has_exited())?;
        Some(Processes {
            launcher: found.parent,
            command: found.pid,
        })
    }

    /// Sends the stop signal without the engine's help. Returns false if that is not possible.
    pub fn ask_to_stop(&self) -> bool {
        let chosen = self.seen.as_ref().and_then(|seen| seen.stop_signal);
        let chosen = chosen.map_or(Some(Signal::TERM), Signal::from_named_raw);
        let Some((processes, chosen)) = self.processes().zip(chosen) else {
            return false;
        };
        let below = processes::descendants(&processes::all(), processes.launcher);
        signal::send_to_programs(&below, processes, chosen);
        true
    }

    /// Kills the main process without the engine's help, which ends the container.
    pub fn kill(&self) -> io::Result<()> {
        let pid = self
            .processes()
            .and_then(|it| Pid::from_raw(it.command.try_into().ok()?));
        Ok(pid.map_or(Ok(()), |pid| kill_process(pid, Signal::KILL))?)
    }

    /// Returns the networks and addresses for status updates.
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

    /// Returns the container's own network namespace, if it has one.
    pub fn network_namespace(&self) -> Option<PathBuf> {
        let seen = self
            .seen
            .as_ref()
            .filter(|seen| !seen.addresses.is_empty())?;
        Some(format!("/proc/{}/ns/net", seen.pid).into())
    }

    /// Builds a command that runs a program in the container.
    pub fn exec(&self, program: &str, arguments: &[String]) -> std::process::Command {
        let mut command = std::process::Command::new(&self.engine.client);
        command
            .args(self.engine.global_arguments())
            .args(["exec", &self.name, program])
            .args(arguments);
        command
    }

    /// Finds the process that has a PID inside the container.
    pub async fn process(&self, inner_pid: u32) -> Option<Identity> {
        let main = self.inspect().await?.pid;
        let found = tokio::task::spawn_blocking(move || processes::beside(main, inner_pid)).await;
        found.ok()?.as_ref().map(Identity::from)
    }

    /// Changes the container's limits, given as options of `docker update`.
    pub async fn update(&self, limits: &[String]) -> Result<(), EngineError> {
        let limits = limits.iter().map(String::as_str);
        let all: Vec<&str> = ["update"]
            .into_iter()
            .chain(limits)
            .chain([&*self.name])
            .collect();
        self.engine.request(&all).await.map(drop)
    }

    /// Kills and removes the container.
    pub async fn remove(&self) -> Result<(), EngineError> {
        let removed = self
            .engine
            .request(&["rm", "--force", "--volumes", &self.name])
            .await;
        match removed {
            // The container does not exist if its image could not be pulled.
            Err(EngineError::Failed { stderr })
                if stderr.to_lowercase().contains("no such container") =>
            {
                Ok(())
            }
            other => other.map(drop),
        }
    }
}

/// Identifies a process if its cgroup is that of the container with this ID. An engine in another
/// PID namespace reports numbers that belong to unrelated processes here.
fn process_in(id: &str, pid: u32) -> Option<Identity> {
    let identity = Identity::of(pid).ok()?;
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    (!id.is_empty() && cgroups.contains(id)).then_some(identity)
}
