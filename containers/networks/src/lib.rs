//! Networks of containers: a namespace for each, with interfaces, addresses and mapped ports that
//! the CNI plugins of the system make. It starts no container and knows no runtime.
//!
//! ```text
//!  ContainerInfo ─ request (with options, ports) ┐
//!  files of operators ─ configuration ─┐         ▼
//!  BRIDGE ─ bridge ────────────────────┴─► attachment ─► plugin ─► result
//!                                                │ kept in record
//!  child process ─ namespace ◄───────────────────┘
//!                                          etc, names ─► /etc/hosts, /etc/resolv.conf
//! ```
//!
//! The namespace and all that is in it are there before the container's first process, and go after
//! its last one. What was done is on disk before it is done: after a crash or a reboot
//! [`Networks::collect`] undoes it with the configuration of then.

mod attachment;
mod bridge;
mod configuration;
mod default_dns;
mod etc;
mod firewall;
mod names;
pub mod namespace;
mod options;
mod plugin;
mod ports;
mod record;
mod request;
mod result;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use caprock_proto::mesos::v1::NetworkInfo;
use tokio::sync::OwnedMutexGuard;

use attachment::Attachment;
pub use bridge::Bridge;
use configuration::{Configuration, Found};
pub use default_dns::DefaultDns;
use etc::{Files, Host};
pub use ipnet::Ipv4Net;
use names::Names;
pub use options::{Dns, ExtraHost};
use plugin::Plugins;
pub use ports::{PortMapping, Protocol};
use record::{Record, id_for_plugins};
use request::DEFAULT;
pub use request::{BRIDGE, Joined, Network, Wanted};

/// Folders in which packages install plugins.
pub const PLUGIN_DIRS: [&str; 3] = ["/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni"];

/// A container that plugins do not remove after so many attempts is given up.
const REMOVALS_MAX: u32 = 3;
/// Containers that are removed at the same time after a reboot.
const REMOVALS_AT_ONCE: usize = 8;
/// The file of the namespace.
const NAMESPACE: &str = "ns";

/// What is the same for all containers.
#[derive(Debug, Clone)]
pub struct Settings {
    /// `--network-cni-config-dir`
    pub config_dirs: Vec<PathBuf>,
    /// `--network-cni-plugins-dir`; else [`PLUGIN_DIRS`].
    pub plugin_dirs: Vec<PathBuf>,
    /// Where a container's namespace and its files are; has to outlive a reboot.
    pub state_dir: PathBuf,
    /// The program, with its first arguments, that calls [`namespace::make`] with its last one.
    pub namespace_command: Vec<OsString>,
    pub bridge: Bridge,
    /// `--default-container-dns`
    pub default_dns: DefaultDns,
    /// Longest time that a plugin may take.
    pub plugin_timeout: Duration,
    /// Until plugins that failed to remove a container are asked again.
    pub retry_delay: Duration,
}

impl Settings {
    /// Without networks of an operator.
    pub fn new(state_dir: PathBuf, namespace_command: Vec<OsString>) -> Self {
        Self {
            config_dirs: Vec::new(),
            plugin_dirs: PLUGIN_DIRS.map(PathBuf::from).to_vec(),
            state_dir,
            namespace_command,
            bridge: Bridge::default(),
            default_dns: DefaultDns::default(),
            plugin_timeout: Duration::from_secs(30),
            retry_delay: Duration::from_secs(20),
        }
    }
}

/// What a container has got.
#[derive(Debug, Clone, PartialEq)]
pub struct Attached {
    /// The file of its network namespace; none: it is in that of the host.
    pub namespace: Option<PathBuf>,
    /// With its addresses, for the status; empty in the network of the host.
    pub networks: Vec<NetworkInfo>,
    pub hostname: String,
    /// Files of the host, each with the place where the container is to see it. They change while
    /// it runs: mount them, do not copy them.
    pub files: [(PathBuf, &'static str); 3],
}

impl Attached {
    /// Whether the container has a network but no name server.
    pub fn lacks_name_server(&self) -> bool {
        let has_none = |text: String| {
            let mut lines = text.lines();
            !lines.any(|line| line.trim_start().starts_with("nameserver"))
        };
        !self.networks.is_empty() && fs::read_to_string(&self.files[1].0).is_ok_and(has_none)
    }

    fn of(folder: &Path, record: &Record) -> io::Result<Self> {
        let namespace = folder.join(NAMESPACE);
        let hostname = fs::read_to_string(folder.join(etc::HOSTNAME))?;
        Ok(Self {
            namespace: namespace::is_one(&namespace).then_some(namespace),
            networks: record.networks.iter().map(Attachment::status).collect(),
            hostname: hostname.trim_end().to_string(),
            files: [
                (folder.join(etc::HOSTS), "/etc/hosts"),
                (folder.join(etc::RESOLV_CONF), "/etc/resolv.conf"),
                (folder.join(etc::HOSTNAME), "/etc/hostname"),
            ],
        })
    }
}

/// The networks of all containers of an agent; a handle.
#[derive(Debug, Clone)]
pub struct Networks {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    settings: Settings,
    plugins: Plugins,
    /// Containers whose networks are about to change: one change at a time.
    busy: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    names: Mutex<Names>,
}

impl Networks {
    /// Makes the folder, which only root can enter, and reads what is in it.
    pub fn open(mut settings: Settings) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700);
        builder.create(&settings.state_dir)?;
        // Plugins and runtimes are told where it is.
        settings.state_dir = settings.state_dir.canonicalize()?;
        let mut names = Names::default();
        for container in containers_in(&settings.state_dir)? {
            if let Ok(Some(record)) = Record::read(&settings.state_dir.join(&container)) {
                names.insert(&container, &record.networks);
            }
        }
        let plugins = Plugins {
            folders: settings.plugin_dirs.clone(),
            timeout: settings.plugin_timeout,
        };
        Ok(Self {
            shared: Arc::new(Shared {
                settings,
                plugins,
                busy: Mutex::default(),
                names: Mutex::new(names),
            }),
        })
    }

    /// What keeps containers from getting networks, each with its cure: for the log, once.
    pub fn problems(&self) -> Vec<String> {
        if !rustix::process::geteuid().is_root() {
            return vec![NOT_ROOT.into()];
        }
        let mut problems = configuration::read(&self.shared.settings.config_dirs).problems;
        problems.extend(self.missing(&["bridge", "host-local", "portmap"]).err());
        problems.extend(no_iptables());
        problems
    }

    /// Puts a container into the networks that it wants, before it has a process. It ends only with
    /// its work done or undone, even if nobody waits for it any more.
    pub async fn attach(&self, container: &str, wanted: &Wanted) -> Result<Attached, String> {
        let busy = self.alone_with(container).await;
        let (this, container, wanted) = (self.clone(), container.to_string(), wanted.clone());
        let attached = tokio::spawn(async move {
            let attached = this.attach_now(&container, &wanted).await;
            this.done_with(&container, busy);
            attached
        });
        attached.await.map_err(|error| error.to_string())?
    }

    /// What a container has got before, perhaps from an agent that went down; a task of a pod has
    /// what the pod has.
    pub fn attached(&self, container: &str) -> Option<Attached> {
        let folder = self.folder(container).ok()?;
        let record = Record::read(&folder).ok()??;
        Attached::of(&folder, &record).ok()
    }

    /// Undoes [`Self::attach`] when the last process of the container has gone. What plugins fail
    /// to undo is tried again later.
    pub async fn detach(&self, container: &str) {
        let busy = self.alone_with(container).await;
        let (this, container) = (self.clone(), container.to_string());
        let detached = tokio::spawn(async move {
            let detached = this.detach_now(&container).await;
            this.done_with(&container, busy);
            if let Err(error) = detached {
                tracing::warn!(%container, "cannot remove it from its networks: {error}");
                tokio::spawn(async move { this.detach_later(&container).await });
            }
        });
        // Joining fails only if the runtime is going down.
        let _ = detached.await;
    }

    async fn detach_later(&self, container: &str) {
        loop {
            tokio::time::sleep(self.shared.settings.retry_delay).await;
            let busy = self.alone_with(container).await;
            let detached = match self.has_failed(container) {
                true => self.detach_now(container).await,
                false => Ok(()),
            };
            self.done_with(container, busy);
            match detached {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(%container, "still cannot remove it from its networks: {error}");
                }
            }
        }
    }

    /// Whether plugins failed to remove it, and nobody has done so since.
    fn has_failed(&self, container: &str) -> bool {
        let folder = self.folder(container).ok();
        let record = folder.and_then(|folder| Record::read(&folder).ok()?);
        record.is_some_and(|record| record.failures > 0)
    }

    /// Undoes what is left of all containers but those that are alive, when an agent starts.
    pub async fn collect(&self, alive: &BTreeSet<String>) {
        let found = match containers_in(&self.shared.settings.state_dir) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!("cannot look for networks of containers that are gone: {error}");
                return;
            }
        };
        let dead: Vec<String> = found.difference(alive).cloned().collect();
        for some in dead.chunks(REMOVALS_AT_ONCE) {
            let mut removals = tokio::task::JoinSet::new();
            for container in some {
                let (this, container) = (self.clone(), container.clone());
                removals.spawn(async move { this.detach(&container).await });
            }
            removals.join_all().await;
        }
    }

    async fn attach_now(&self, container: &str, wanted: &Wanted) -> Result<Attached, String> {
        if wanted.needs_namespace() && !rustix::process::geteuid().is_root() {
            return Err(NOT_ROOT.into());
        }
        let folder = self.folder(container)?;
        // Of an attempt that did not come to its end.
        self.detach_now(container).await?;
        let (this, mut wanted) = (self.clone(), wanted.clone());
        let plan = move || {
            let host = Host::read(!wanted.needs_namespace());
            let networks = this.plan(&mut wanted, &host)?;
            Ok::<_, String>((wanted, host, networks))
        };
        let (wanted, host, networks) = blocking(plan).await??;
        let record = Record {
            id: id_for_plugins(container),
            networks,
            failures: 0,
        };
        let attached = self.join(container, &folder, record, &wanted, &host).await;
        if attached.is_err()
            && let Err(error) = self.detach_now(container).await
        {
            tracing::warn!(%container, "cannot undo what was done of its networks: {error}");
        }
        attached
    }

    /// What is to be done for each network, or which one there is not.
    fn plan(&self, wanted: &mut Wanted, host: &Host) -> Result<Vec<Attachment>, String> {
        let Network::Joined(all) = &mut wanted.network else {
            return Ok(Vec::new());
        };
        let found = configuration::read(&self.shared.settings.config_dirs);
        let is_free = |name: &str| found.networks.iter().all(|one| one.name != name);
        for joined in &mut *all {
            if joined.name == DEFAULT && is_free(DEFAULT) {
                joined.name = BRIDGE.into();
            }
        }
        let mut ports = all.iter().flat_map(|joined| &joined.ports);
        if let Some(open) = ports.find(|mapping| mapping.host_port == 0) {
            return Err(format!(
                "no port of the host was chosen for port {} of the container",
                open.container_port
            ));
        }
        let mut plans = Vec::new();
        for (index, joined) in all.iter().enumerate() {
            let failed = |why: String| format!("the network '{}': {why}", joined.name);
            let configuration = self.configuration(joined, &found, host);
            let configuration = configuration.map_err(failed)?;
            let plan = Attachment::plan(&configuration, joined, format!("eth{index}"));
            plans.push(plan.map_err(failed)?);
        }
        Ok(plans)
    }

    fn configuration(
        &self,
        joined: &Joined,
        found: &Found,
        host: &Host,
    ) -> Result<Configuration, String> {
        let settings = &self.shared.settings;
        let known: Vec<&str> = found.networks.iter().map(|one| one.name.as_str()).collect();
        let is_installed = |name: &str| self.shared.plugins.find(name).is_some();
        let named = found.networks.iter().find(|one| one.name == joined.name);
        let configuration = match named {
            Some(configuration) => {
                let mut configuration = configuration.clone();
                configuration.unwrap_port_mapper(is_installed);
                if !joined.ports.is_empty() {
                    configuration.map_ports();
                }
                configuration
            }
            None if joined.name == BRIDGE => {
                if let Some(problem) = no_iptables() {
                    return Err(problem);
                }
                let firewall = is_installed("firewall");
                let maps_ports = !joined.ports.is_empty();
                let servers = host.name_servers();
                settings
                    .bridge
                    .configuration(&servers, firewall, maps_ports)?
            }
            None => return Err(unknown(&settings.config_dirs, &known, &found.problems)),
        };
        let needed = configuration.programs();
        let needed: Vec<&str> = needed.iter().map(String::as_str).collect();
        self.missing(&needed)?;
        Ok(configuration)
    }

    /// Fails if a plugin is not installed.
    fn missing(&self, needed: &[&str]) -> Result<(), String> {
        let plugins = &self.shared.plugins;
        let missing = needed.iter().filter(|name| plugins.find(name).is_none());
        let missing: Vec<&str> = missing.copied().collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the CNI plugins {} are not in {}: install the package containernetworking-plugins, or \
             name their folder with --network-cni-plugins-dir",
            missing.join(", "),
            plugins.search_path()
        ))
    }

    async fn join(
        &self,
        container: &str,
        folder: &Path,
        mut record: Record,
        wanted: &Wanted,
        host: &Host,
    ) -> Result<Attached, String> {
        let failed = |error: io::Error| format!("cannot write to {}: {error}", folder.display());
        fs::create_dir_all(folder).map_err(failed)?;
        let written = {
            let (record, folder) = (record.clone(), folder.to_path_buf());
            // Who shares the host's network leaves nothing behind that a reboot would not clear.
            let is_synced = !record.networks.is_empty();
            blocking(move || record.write(&folder, is_synced))
        };
        if wanted.needs_namespace() {
            let file = folder.join(NAMESPACE);
            let command = &self.shared.settings.namespace_command;
            let (written, made) = tokio::join!(written, namespace::ask_child(command, &file));
            written?.map_err(failed)?;
            made?;
            if let Network::Joined(all) = &wanted.network {
                for (attachment, joined) in record.networks.iter_mut().zip(all) {
                    let added = attachment.add(&self.shared.plugins, &record.id, &file, joined);
                    added.await.map_err(|why| {
                        format!("Failed to join the network '{}': {why}", joined.name)
                    })?;
                }
            }
        } else {
            written.await?.map_err(failed)?;
        }
        let outcomes = record.networks.iter().map(|attachment| {
            let mut outcome = attachment.outcome();
            let default = &self.shared.settings.default_dns;
            default.complete(&attachment.network, &mut outcome);
            outcome
        });
        let outcomes: Vec<_> = outcomes.collect();
        let files = Files::of(container, wanted, &outcomes, host);
        let (this, container) = (self.clone(), container.to_string());
        let folder = folder.to_path_buf();
        let finish = move || {
            record.write(&folder, false)?;
            files.write(&folder)?;
            let mut names = this.names();
            names.insert(&container, &record.networks);
            names.introduce(&container, &this.shared.settings.state_dir);
            Attached::of(&folder, &record)
        };
        blocking(finish).await?.map_err(failed)
    }

    async fn detach_now(&self, container: &str) -> Result<(), String> {
        let folder = self.folder(container)?;
        if !folder.exists() {
            return Ok(());
        }
        self.names()
            .remove(container, &self.shared.settings.state_dir);
        let record = Record::read(&folder).unwrap_or_else(|error| {
            // It is on disk before a plugin runs: there was none.
            tracing::warn!(%container, "cannot read which networks it had: {error}");
            None
        });
        let file = folder.join(NAMESPACE);
        let mut record = record.unwrap_or_default();
        let mut failures = Vec::new();
        for attachment in record.networks.iter().rev() {
            // The namespace goes last: with it plugins remove more than without.
            let namespace = namespace::is_one(&file).then_some(file.as_path());
            let deleted = attachment.delete(&self.shared.plugins, &record.id, namespace);
            if let Err(why) = deleted.await {
                failures.push(format!("the network '{}': {why}", attachment.network));
            }
        }
        let failed = |error: io::Error| format!("cannot clear {}: {error}", folder.display());
        if !failures.is_empty() {
            record.failures += 1;
            let failures = failures.join("; ");
            if record.failures < REMOVALS_MAX {
                record.write(&folder, false).map_err(failed)?;
                return Err(failures);
            }
            tracing::error!(
                %container,
                "given up after {REMOVALS_MAX} attempts; an address or rules of iptables may be \
                 left: {failures}"
            );
        }
        namespace::release(&file).map_err(failed)?;
        fs::remove_dir_all(&folder).map_err(failed)
    }

    fn folder(&self, container: &str) -> Result<PathBuf, String> {
        if container.is_empty() || container.starts_with('.') || container.contains(['/', '\0']) {
            return Err(format!("'{container}' is no name of a container"));
        }
        Ok(self.shared.settings.state_dir.join(container))
    }

    /// Waits until nobody else changes the networks of this container.
    async fn alone_with(&self, container: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut busy = self.busy();
            Arc::clone(busy.entry(container.to_string()).or_default())
        };
        lock.lock_owned().await
    }

    fn done_with(&self, container: &str, guard: OwnedMutexGuard<()>) {
        let mut busy = self.busy();
        drop(guard);
        // Those who wait for it have it, too.
        if busy
            .get(container)
            .is_some_and(|lock| Arc::strong_count(lock) == 1)
        {
            busy.remove(container);
        }
    }

    // A panic elsewhere leaves both maps whole: every change of them is one call.
    fn busy(&self) -> MutexGuard<'_, BTreeMap<String, Arc<tokio::sync::Mutex<()>>>> {
        let busy = self.shared.busy.lock();
        busy.unwrap_or_else(PoisonError::into_inner)
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        let names = self.shared.names.lock();
        names.unwrap_or_else(PoisonError::into_inner)
    }
}

const NOT_ROOT: &str = "containers have only the network of the host: others need an agent that \
                        runs as root";

fn no_iptables() -> Option<String> {
    let path = plugin::program_path();
    let mut folders = path.split(':').map(Path::new);
    let is_there = folders.any(|folder| folder.join("iptables").is_file());
    (!is_there).then(|| {
        "the network of Docker's BRIDGE needs the program iptables: install the package iptables"
            .into()
    })
}

fn unknown(folders: &[PathBuf], known: &[&str], problems: &[String]) -> String {
    if folders.is_empty() {
        return "this agent has no such network: --network-cni-config-dir names the folder of \
                their configurations"
            .into();
    }
    let folders: Vec<String> = folders
        .iter()
        .map(|folder| folder.display().to_string())
        .collect();
    let mut text = format!("there is no configuration for it in {}", folders.join(", "));
    if !known.is_empty() {
        text += &format!(", only for {}", known.join(", "));
    }
    if !problems.is_empty() {
        text += &format!(" (not readable: {})", problems.join("; "));
    }
    text
}

fn containers_in(state_dir: &Path) -> io::Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(state_dir)? {
        found.extend(entry?.file_name().into_string());
    }
    Ok(found)
}

/// Work on files, which may make a thread wait.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| error.to_string())
}
