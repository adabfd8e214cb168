//! Container networking: creates a network namespace for each container, and runs CNI plugins to
//! add interfaces, addresses and port mappings. This crate does not start containers.
//!
//! ```text
//!  ContainerInfo ─ request (with options, ports) ┐
//!  CNI config files ─── configuration ─┐         ▼
//!  BRIDGE ─ bridge ────────────────────┴─► attachment ─► plugin ─► result
//!                                                │ kept in record
//!  child process ─ namespace ◄───────────────────┘
//!                                          etc, names ─► /etc/hosts, /etc/resolv.conf
//! ```
//!
//! The namespace is set up before the container's first process starts, and removed after its last
//! one exits. Each step is recorded on disk first, so that [`Networks::collect`] can undo it with
//! the original configuration after a crash or a reboot.

mod attachment;
mod bridge;
mod configuration;
mod default_dns;
mod error;
mod etc;
mod firewall;
mod firewalld;
mod names;
pub mod namespace;
mod nftables;
mod optional;
mod options;
mod plugin;
mod ports;
mod record;
mod rehearsal;
mod released;
mod request;
mod result;
mod teams;
mod uplink;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_proto::mesos::v1::NetworkInfo;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use attachment::Attachment;
pub use bridge::Bridge;
use configuration::{Configuration, Found};
pub use default_dns::DefaultDns;
pub use error::{ConfigError, Error, PluginError, RequestError};
use etc::{Files, Host};
pub use ipnet::Ipv4Net;
use names::Names;
pub use nftables::{Blockage, LastTest};
pub use optional::Optional;
pub use options::{Dns, ExtraHost};
use plugin::Plugins;
pub use plugin::{PluginTracker, Tracking};
pub use ports::{PortMapping, Protocol};
use record::{Record, id_for_plugins};
use request::DEFAULT;
pub use request::{BRIDGE, Joined, Network, Request};
pub use teams::Peers;

/// Directories in which packages install CNI plugins.
pub const PLUGIN_DIRS: [&str; 3] = ["/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni"];

/// Maximum number of attempts to detach a container.
pub const REMOVALS_MAX: u32 = 3;
/// Number of containers that are detached concurrently after a reboot.
const CONCURRENT_REMOVALS: usize = 8;
/// The name of the file on which the namespace is mounted.
const NAMESPACE: &str = "ns";

/// Settings that apply to all containers.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The directories with CNI configurations (`--network-cni-config-dir`).
    pub config_dirs: Vec<PathBuf>,
    /// `--network-cni-plugins-dir`, or [`PLUGIN_DIRS`] by default.
    pub plugin_dirs: Vec<PathBuf>,
    /// Directory for each container's namespace and files. It must survive a reboot.
    pub state_dir: PathBuf,
    /// A command that calls [`namespace::make`] with the path that is appended to it.
    pub namespace_command: Vec<OsString>,
    pub bridge: Bridge,
    /// The fallback DNS settings (`--default-container-dns`).
    pub default_dns: DefaultDns,
    /// Learns of each plugin process before the plugin receives its configuration.
    pub plugin_tracker: Option<Arc<dyn PluginTracker>>,
    /// Timeout for one plugin call.
    pub plugin_timeout: Duration,
    /// Delay before a failed detach is retried.
    pub retry_delay: Duration,
}

impl Settings {
    /// Returns the default settings, with only the built-in bridge network.
    pub fn new(state_dir: PathBuf, namespace_command: Vec<OsString>) -> Self {
        Self {
            config_dirs: Vec::new(),
            plugin_dirs: PLUGIN_DIRS.map(PathBuf::from).to_vec(),
            state_dir,
            namespace_command,
            bridge: Bridge::default(),
            default_dns: DefaultDns::default(),
            plugin_tracker: None,
            plugin_timeout: Duration::from_secs(30),
            retry_delay: Duration::from_secs(20),
        }
    }
}

/// The network resources of an attached container.
#[derive(Debug, Clone, PartialEq)]
pub struct Attached {
    /// The network namespace file, or `None` in the host network.
    pub namespace: Option<PathBuf>,
    /// The networks and addresses for status updates. Empty in the host network.
    pub networks: Vec<NetworkInfo>,
    pub hostname: String,
    /// Host files and their paths in the container. They must be mounted, not copied, because they
    /// change while the container runs.
    pub files: [(PathBuf, &'static str); 3],
}

impl Attached {
    /// Returns whether the container has a network but no name server.
    pub fn lacks_name_server(&self) -> bool {
        let has_none = |text: String| {
            let mut lines = text.lines();
            !lines.any(|line| line.trim_start().starts_with("nameserver"))
        };
        !self.networks.is_empty() && fs::read_to_string(&self.files[1].0).is_ok_and(has_none)
    }

    fn of(dir: &Path, record: &Record) -> io::Result<Self> {
        let namespace = dir.join(NAMESPACE);
        let hostname = fs::read_to_string(dir.join(etc::HOSTNAME))?;
        Ok(Self {
            namespace: namespace::is_mounted(&namespace).then_some(namespace),
            networks: record.networks.iter().map(Attachment::status).collect(),
            hostname: hostname.trim_end().to_string(),
            files: [
                (dir.join(etc::HOSTS), "/etc/hosts"),
                (dir.join(etc::RESOLV_CONF), "/etc/resolv.conf"),
                (dir.join(etc::HOSTNAME), "/etc/hostname"),
            ],
        })
    }
}

/// A handle to the networks of all containers of an agent.
#[derive(Debug, Clone)]
pub struct Networks {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    settings: Settings,
    plugins: Plugins,
    /// One lock per container, which serializes changes to its networks.
    busy: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    names: Mutex<Names>,
    /// Whether rules that separate teams may exist. It is locked while they are changed.
    has_team_rules: tokio::sync::Mutex<bool>,
    /// Held while firewalld is changed.
    assigning_zone: tokio::sync::Mutex<()>,
}

impl Networks {
    /// Creates the state directory, accessible only to its owner, and loads its records.
    pub fn open(mut settings: Settings) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700);
        builder.create(&settings.state_dir)?;
        // The path must be absolute, because it is passed to plugins and runtimes.
        settings.state_dir = settings.state_dir.canonicalize()?;
        let (mut names, mut has_team_rules) = (Names::default(), false);
        for container in containers_in(&settings.state_dir)? {
            if let Ok(Some(record)) = Record::read(&settings.state_dir.join(&container)) {
                names.insert(&container, &record.networks);
                has_team_rules |= record.is_closed();
            }
        }
        let plugins = Plugins {
            dirs: settings.plugin_dirs.clone(),
            tracker: settings.plugin_tracker.clone(),
            timeout: settings.plugin_timeout,
        };
        Ok(Self {
            shared: Arc::new(Shared {
                settings,
                plugins,
                busy: Mutex::default(),
                names: Mutex::new(names),
                has_team_rules: has_team_rules.into(),
                assigning_zone: tokio::sync::Mutex::default(),
            }),
        })
    }

    /// Lists the configuration files that cannot be used, to log at startup.
    pub fn problems(&self) -> Vec<Error> {
        configuration::read(&self.shared.settings.config_dirs).problems
    }

    /// Returns the names of the networks that the operator has configured.
    pub fn configured(&self) -> Vec<String> {
        let found = configuration::read(&self.shared.settings.config_dirs);
        found.networks.into_iter().map(|one| one.name).collect()
    }

    /// Returns the names of the networks that a container can request now.
    pub fn available(&self) -> Vec<String> {
        let mut names = self.configured();
        names.extend([BRIDGE, DEFAULT].map(str::to_owned));
        names.sort();
        names.dedup();
        names
    }

    /// Attaches a container to its networks before it starts. The operation completes or rolls back
    /// even if the returned future is dropped.
    pub async fn attach(&self, container: &str, request: &Request) -> Result<Attached, Error> {
        let busy = self.lock_container(container).await;
        let (this, container, request) = (self.clone(), container.to_string(), request.clone());
        let attached = tokio::spawn(async move {
            let attached = this.attach_with_optional(&container, &request).await;
            this.unlock_container(&container, busy);
            attached
        });
        attached.await?
    }

    /// Looks up an earlier attachment, including one made before an agent restart.
    pub fn attached(&self, container: &str) -> Option<Attached> {
        let dir = self.dir(container).ok()?;
        let record = Record::read(&dir).ok()??;
        Attached::of(&dir, &record).ok()
    }

    /// Looks up the attachment with this [`Attached::namespace`], which containers may share.
    pub fn attached_at(&self, namespace: &Path) -> Option<Attached> {
        self.attached(namespace.parent()?.file_name()?.to_str()?)
    }

    /// Mounts the namespace of a running container again if its mount is gone. That happens when
    /// each start of the agent has a new mount namespace, as with `PrivateTmp=` in its unit.
    pub fn reopen(&self, container: &str, pid: u32) -> Result<(), Error> {
        let file = self.dir(container)?.join(NAMESPACE);
        // A container in the host network has no such file.
        if !file.exists() || namespace::is_mounted(&file) {
            return Ok(());
        }
        namespace::mount_from(pid, &file)
            .map_err(|error| Error::io(format!("mount on {}", file.display()), error))
    }

    /// Undoes [`Self::attach`] after the container's last process has exited. A failure is retried
    /// in the background.
    pub async fn detach(&self, container: &str) {
        let busy = self.lock_container(container).await;
        let (this, container) = (self.clone(), container.to_string());
        let detached = tokio::spawn(async move {
            let detached = this.detach_now(&container).await;
            this.unlock_container(&container, busy);
            if let Err(error) = detached {
                tracing::warn!(%container, %error, "cannot detach container; will retry");
                tokio::spawn(async move { this.detach_later(&container).await });
            }
        });
        // Awaiting the task fails only during shutdown.
        let _ = detached.await;
    }

    async fn detach_later(&self, container: &str) {
        loop {
            tokio::time::sleep(self.shared.settings.retry_delay).await;
            let busy = self.lock_container(container).await;
            let detached = match self.has_failed(container) {
                true => self.detach_now(container).await,
                false => Ok(()),
            };
            self.unlock_container(container, busy);
            match detached {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(%container, %error, "retry of a container's detach failed");
                }
            }
        }
    }

    /// Returns whether a failed detach is still pending.
    fn has_failed(&self, container: &str) -> bool {
        let dir = self.dir(container).ok();
        let record = dir.and_then(|dir| Record::read(&dir).ok()?);
        record.is_some_and(|record| record.failures > 0)
    }

    /// Detaches all containers except those in `alive`. Called when the agent starts.
    pub async fn collect(&self, alive: &BTreeSet<String>) {
        let found = match containers_in(&self.shared.settings.state_dir) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(%error, "cannot list leftover container networks");
                return;
            }
        };
        let dead: Vec<String> = found.difference(alive).cloned().collect();
        for some in dead.chunks(CONCURRENT_REMOVALS) {
            let mut removals = tokio::task::JoinSet::new();
            for container in some {
                let (this, container) = (self.clone(), container.clone());
                removals.spawn(async move { this.detach(&container).await });
            }
            removals.join_all().await;
        }
    }

    async fn attach_now(&self, container: &str, request: &Request) -> Result<Attached, Error> {
        if request.needs_namespace() && !rustix::process::geteuid().is_root() {
            return Err(Error::NotRoot);
        }
        let dir = self.dir(container)?;
        // Clean up after an interrupted attempt.
        self.detach_now(container).await?;
        let (this, mut request) = (self.clone(), request.clone());
        let plan = move || {
            let host = Host::read(!request.needs_namespace());
            let networks = this.plan(&mut request, &host)?;
            Ok::<_, Error>((request, host, networks))
        };
        let (request, host, mut networks) = blocking(plan).await??;
        self.fit_to_iptables(&mut networks).await?;
        let record = Record {
            id: id_for_plugins(container),
            networks,
            failures: 0,
        };
        let attached = self.join(container, &dir, record, &request, &host).await;
        if attached.is_err()
            && let Err(error) = self.detach_now(container).await
        {
            tracing::warn!(%container, %error, "cannot roll back a failed network attachment");
        }
        attached
    }

    /// Resolves each requested network to the input of its plugins.
    fn plan(&self, request: &mut Request, host: &Host) -> Result<Vec<Attachment>, Error> {
        let Network::Joined(all) = &mut request.network else {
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
            return Err(RequestError::NoFreePort(open.container_port).into());
        }
        let mut plans = Vec::new();
        for (index, joined) in all.iter().enumerate() {
            let failed = |error: Error| error.in_network(&joined.name);
            // The operator decides who reaches whom in a configured network.
            let peers = request.peers.clone().filter(|_| is_free(&joined.name));
            let configuration = self.configuration(joined, &found, host, peers.is_some());
            let configuration = configuration.map_err(failed)?;
            let plan = Attachment::plan(&configuration, joined, format!("eth{index}"), peers);
            plans.push(plan.map_err(|error| failed(error.into()))?);
        }
        Ok(plans)
    }

    fn configuration(
        &self,
        joined: &Joined,
        found: &Found,
        host: &Host,
        is_closed: bool,
    ) -> Result<Configuration, Error> {
        let settings = &self.shared.settings;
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
                require_iptables()?;
                let firewall = is_installed("firewall");
                let maps_ports = !joined.ports.is_empty();
                let servers = host.name_servers();
                settings
                    .bridge
                    .configuration(&servers, firewall, maps_ports, is_closed)?
            }
            None => return Err(unknown_network(&settings.config_dirs, found)),
        };
        let needed = configuration.programs();
        let needed: Vec<&str> = needed.iter().map(String::as_str).collect();
        self.missing(&needed)?;
        Ok(configuration)
    }

    /// Fails if a plugin is not installed.
    fn missing(&self, needed: &[&str]) -> Result<(), Error> {
        let plugins = &self.shared.plugins;
        let missing = needed.iter().filter(|name| plugins.find(name).is_none());
        let missing: Vec<&str> = missing.copied().collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Error::MissingPlugins {
            plugins: missing.into_iter().map(String::from).collect(),
            search_path: plugins.search_path(),
        })
    }

    async fn join(
        &self,
        container: &str,
        dir: &Path,
        mut record: Record,
        request: &Request,
        host: &Host,
    ) -> Result<Attached, Error> {
        let failed = |error: io::Error| Error::io(format!("write to {}", dir.display()), error);
        fs::create_dir_all(dir).map_err(failed)?;
        let written = {
            let (record, dir) = (record.clone(), dir.to_path_buf());
            // A container in the host network leaves nothing that survives a reboot.
            let is_synced = !record.networks.is_empty();
            blocking(move || record.write(&dir, is_synced))
        };
        if request.needs_namespace() {
            let file = dir.join(NAMESPACE);
            let command = &self.shared.settings.namespace_command;
            let (written, made) = tokio::join!(written, namespace::create_in_child(command, &file));
            written?.map_err(failed)?;
            made?;
            if let Network::Joined(all) = &request.network {
                for (attachment, joined) in record.networks.iter_mut().zip(all) {
                    let added = attachment.add(&self.shared.plugins, &record.id, &file, joined);
                    added.await.map_err(|error| Error::Join {
                        network: joined.name.clone(),
                        source: Box::new(error),
                    })?;
                }
            }
        } else {
            written.await?.map_err(failed)?;
        }
        if let Some(subnet) = self.built_in_subnet(&record) {
            self.pass_firewalld(subnet).await;
        }
        let outcomes = record.networks.iter().map(|attachment| {
            let mut outcome = attachment.outcome();
            let default = &self.shared.settings.default_dns;
            default.complete(&attachment.network, &mut outcome);
            outcome
        });
        let outcomes: Vec<_> = outcomes.collect();
        let files = Files::of(container, request, &outcomes, host);
        let (this, container) = (self.clone(), container.to_string());
        let (dir, is_closed) = (dir.to_path_buf(), record.is_closed());
        let finish = move || {
            record.write(&dir, false)?;
            files.write(&dir)?;
            let mut names = this.shared.names.lock();
            names.insert(&container, &record.networks);
            names.introduce(&container, &this.shared.settings.state_dir);
            Attached::of(&dir, &record)
        };
        let attached = blocking(finish).await?.map_err(failed)?;
        if is_closed {
            self.separate_teams().await?;
        }
        Ok(attached)
    }

    async fn detach_now(&self, container: &str) -> Result<(), Error> {
        let dir = self.dir(container)?;
        if !dir.exists() {
            return Ok(());
        }
        self.shared
            .names
            .lock()
            .remove(container, &self.shared.settings.state_dir);
        let record = Record::read(&dir).unwrap_or_else(|error| {
            // The record is written before any plugin runs, so there is nothing to undo.
            tracing::warn!(%container, %error, "cannot read a container's network record");
            None
        });
        let file = dir.join(NAMESPACE);
        let mut record = record.unwrap_or_default();
        let mut failures = Vec::new();
        for attachment in record.networks.iter().rev() {
            // The firewall may have been translated to `nft` since the container was attached.
            let mut attachment = attachment.clone();
            if let Err(error) = self.omit_unusable_firewall(&mut attachment).await {
                failures.push(error.in_network(&attachment.network));
            }
            // The namespace is released last, because plugins need it to remove all their rules.
            let namespace = namespace::is_mounted(&file).then_some(file.as_path());
            let deleted = attachment.delete(&self.shared.plugins, &record.id, namespace);
            if let Err(error) = deleted.await {
                failures.push(error.in_network(&attachment.network));
            }
        }
        let failed = |error: io::Error| Error::io(format!("clean up {}", dir.display()), error);
        if !failures.is_empty() {
            record.failures += 1;
            let failures = Error::Multiple(failures);
            if record.failures < REMOVALS_MAX {
                record.write(&dir, false).map_err(failed)?;
                return Err(failures);
            }
            tracing::error!(%container, attempts = REMOVALS_MAX, error = %failures,
                            "cannot detach container; an address or iptables rules may leak"
            );
        }
        namespace::release(&file).map_err(failed)?;
        fs::remove_dir_all(&dir).map_err(failed)
    }

    fn dir(&self, container: &str) -> Result<PathBuf, Error> {
        if container.is_empty() || container.starts_with('.') || container.contains(['/', '\0']) {
            return Err(Error::InvalidContainerId(container.into()));
        }
        Ok(self.shared.settings.state_dir.join(container))
    }

    /// Takes the container's lock.
    async fn lock_container(&self, container: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut busy = self.shared.busy.lock();
            Arc::clone(busy.entry(container.to_string()).or_default())
        };
        lock.lock_owned().await
    }

    fn unlock_container(&self, container: &str, guard: OwnedMutexGuard<()>) {
        let mut busy = self.shared.busy.lock();
        drop(guard);
        // Tasks that wait for the lock also hold a reference to it.
        if busy
            .get(container)
            .is_some_and(|lock| Arc::strong_count(lock) == 1)
        {
            busy.remove(container);
        }
    }
}

fn require_iptables() -> Result<(), Error> {
    let path = plugin::program_path();
    let mut dirs = path.split(':').map(Path::new);
    let is_installed = dirs.any(|dir| dir.join("iptables").is_file());
    is_installed.then_some(()).ok_or(Error::NoIptables)
}

fn unknown_network(dirs: &[PathBuf], found: &Found) -> Error {
    if dirs.is_empty() {
        return Error::NoConfigDir;
    }
    let searched: Vec<_> = dirs.iter().map(|path| path.to_string_lossy()).collect();
    Error::UnknownNetwork {
        searched: searched.join(", "),
        known: found.networks.iter().map(|one| one.name.clone()).collect(),
        problems: found.problems.iter().map(Error::to_string).collect(),
    }
}

fn containers_in(state_dir: &Path) -> io::Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(state_dir)? {
        found.extend(entry?.file_name().into_string());
    }
    Ok(found)
}

/// Runs file I/O on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    Ok(tokio::task::spawn_blocking(work).await?)
}
