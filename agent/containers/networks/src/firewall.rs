//! The iptables rules that CNI plugins do not maintain: forwarding to mapped ports when the
//! FORWARD policy is DROP, and restoring rules after a firewall reload has flushed them. The
//! kernel's switch for forwarding is restored with them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use ipnet::IpNet;
use serde_json::{Map, Value};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::attachment::{Attachment, with_result};
use crate::error::Error;
use crate::plugin::{Call, Plugins, program_path};
use crate::record::Record;
use crate::{NAMESPACE, Networks, containers_in, namespace};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The chain of the `firewall` plugin. Its first rule jumps to the operator's `CNI-ADMIN`.
const FORWARD: &str = "CNI-FORWARD";
/// The exit status of `iptables` for a table with rules that only `nft` can express. A held lock,
/// a missing permission and a missing table have others.
const UNREADABLE: i32 = 1;

type Plugin = Map<String, Value>;

/// IPv4 and IPv6 have separate rule sets and tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Family {
    V4,
    V6,
}

impl Family {
    fn of(address: IpAddr) -> Self {
        if address.is_ipv4() {
            Self::V4
        } else {
            Self::V6
        }
    }

    fn program(self) -> &'static str {
        match self {
            Self::V4 => "iptables",
            Self::V6 => "ip6tables",
        }
    }

    /// Turns forwarding on again, as after `sysctl --system` has applied a hardening guide.
    fn restore_forwarding(self) -> io::Result<()> {
        let switch = match self {
            Self::V4 => "/proc/sys/net/ipv4/ip_forward",
            Self::V6 => "/proc/sys/net/ipv6/conf/all/forwarding",
        };
        if fs::read_to_string(switch)?.trim() == "0" {
            tracing::warn!(switch, "forwarding is off; turning it on for containers");
            fs::write(switch, "1")?;
        }
        Ok(())
    }
}

/// The restorable rules of one attachment in one address family.
struct Expected<'a> {
    address: IpNet,
    is_masqueraded: bool,
    portmap: Option<&'a Plugin>,
    firewall: Option<&'a Plugin>,
}

impl<'a> Expected<'a> {
    /// Returns one entry for each address family in which the attachment has iptables rules.
    fn all(attachment: &'a Attachment) -> impl Iterator<Item = Self> {
        [Family::V4, Family::V6]
            .into_iter()
            .filter_map(move |family| Self::of(attachment, family))
    }

    fn of(attachment: &'a Attachment, family: Family) -> Option<Self> {
        let address = addresses(attachment).find(|it| Family::of(it.addr()) == family)?;
        let is_masqueraded = ["bridge", "ptp"].into_iter().any(|kind| {
            let plugin = plugin(attachment, kind);
            plugin.is_some_and(|plugin| plugin.get("ipMasq") == Some(&Value::Bool(true)))
        });
        let portmap = plugin(attachment, "portmap");
        let portmap = portmap.filter(|plugin| maps_ports(plugin, family));
        let firewall = plugin(attachment, "firewall");
        (is_masqueraded || portmap.is_some() || firewall.is_some()).then_some(Self {
            address,
            is_masqueraded,
            portmap,
            firewall,
        })
    }

    fn family(&self) -> Family {
        Family::of(self.address.addr())
    }

    /// Builds one masquerading rule for the subnet. It replaces the rules of the `bridge` plugin,
    /// which cannot be run again.
    fn masquerade_rule(&self) -> String {
        let subnet = self.address.trunc();
        format!("POSTROUTING -s {subnet} ! -d {subnet} -j MASQUERADE")
    }

    fn missing(&self, rules: &Rules) -> Missing {
        let (host, destination) = match self.address.addr() {
            IpAddr::V4(ip) => (format!("{ip}/32"), ip.to_string()),
            IpAddr::V6(ip) => (format!("{ip}/128"), format!("[{ip}]")),
        };
        let has_masquerade = rules.nat.contains(&format!("-A POSTROUTING -s {host} "))
            || rules.nat.contains(&self.masquerade_rule());
        let has_ports = rules
            .nat
            .contains(&format!("--to-destination {destination}:"))
            && rules.nat.contains("-j CNI-HOSTPORT-DNAT");
        let has_forwarding = rules.filter.as_ref().is_none_or(|filter| {
            filter.contains(&format!("-s {host} -j ACCEPT"))
                && filter.contains(&format!("-j {FORWARD}"))
        });
        Missing {
            masquerade: self.is_masqueraded && !has_masquerade,
            ports: self.portmap.is_some() && !has_ports,
            forwarding: self.firewall.is_some() && !has_forwarding,
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Missing {
    masquerade: bool,
    ports: bool,
    forwarding: bool,
}

/// The output of `iptables -S` for two tables.
#[derive(Debug)]
struct Rules {
    nat: String,
    /// `None` if it was written with `nft`, so that nothing can be restored in it.
    filter: Option<String>,
}

impl Rules {
    async fn read(plugins: &Plugins, family: Family) -> Result<Self, Error> {
        Ok(Self {
            nat: iptables(plugins, family, "-t nat -S").await?,
            filter: list(plugins, family, "filter").await?,
        })
    }
}

/// Returns the rules of a table, unless `iptables` cannot read them.
async fn list(plugins: &Plugins, family: Family, table: &str) -> Result<Option<String>, Error> {
    let output = run(plugins, family.program(), &format!("-t {table} -S"), "").await?;
    if output.status.code() == Some(UNREADABLE) {
        return Ok(None);
    }
    require_success(family.program(), &output).map(Some)
}

/// Returns whether `iptables` can read an IPv4 table. The plugins list a table before each change.
pub(crate) async fn is_readable(plugins: &Plugins, table: &str) -> Result<bool, Error> {
    Ok(list(plugins, Family::V4, table).await?.is_some())
}

fn addresses(attachment: &Attachment) -> impl Iterator<Item = IpNet> {
    let ips = attachment
        .result
        .iter()
        .filter_map(|it| it["ips"].as_array());
    ips.flatten()
        .filter_map(|ip| ip["address"].as_str()?.parse().ok())
}

/// Returns whether the host is the container's gateway, for which its plugin turns forwarding on.
fn is_routed(attachment: &Attachment) -> bool {
    attachment.plugins.iter().any(|plugin| {
        let is_set = |key: &str| plugin.get(key) == Some(&Value::Bool(true));
        match plugin.get("type").and_then(Value::as_str) {
            Some("bridge") => is_set("isGateway") || is_set("isDefaultGateway"),
            Some("ptp") => true,
            _ => false,
        }
    })
}

/// Returns whether the plugin maps ports in an address family. A mapping that is bound to a host
/// address has rules only in the family of that address.
fn maps_ports(portmap: &Plugin, family: Family) -> bool {
    let config = portmap.get("runtimeConfig");
    let mappings = config.and_then(|config| config["portMappings"].as_array());
    mappings.into_iter().flatten().any(|mapping| {
        let address = mapping["hostIP"].as_str().and_then(|ip| ip.parse().ok());
        address.is_none_or(|address| Family::of(address) == family)
    })
}

/// Returns the plugin of a type, unless it is configured for another backend than iptables.
fn plugin<'a>(attachment: &'a Attachment, kind: &str) -> Option<&'a Plugin> {
    attachment.plugins.iter().find(|plugin| {
        let text = |key: &str| plugin.get(key).and_then(Value::as_str);
        let backend = text("backend").or(text("ipMasqBackend"));
        text("type") == Some(kind) && backend.is_none_or(|backend| backend == "iptables")
    })
}

/// Adds one rule for the subnet, which accepts connections that a port mapping has redirected to
/// it. The `firewall` plugin only lets replies into a container.
pub(crate) async fn allow_mapped_ports(
    attachment: &Attachment,
    plugins: &Plugins,
) -> Result<(), Error> {
    for expected in Expected::all(attachment) {
        if expected.portmap.and(expected.firewall).is_none() {
            continue;
        }
        // Without an explicit backend, the plugin uses firewalld if it runs, and creates no chain.
        let listed = run(
            plugins,
            expected.family().program(),
            &format!("-S {FORWARD}"),
            "",
        )
        .await?;
        let subnet = expected.address.trunc();
        let rule = format!("{FORWARD} -d {subnet} -m conntrack --ctstate DNAT -j ACCEPT");
        if listed.status.success() && !String::from_utf8_lossy(&listed.stdout).contains(&rule) {
            iptables(plugins, expected.family(), &format!("-A {rule}")).await?;
        }
    }
    Ok(())
}

pub(crate) async fn read_mangle_table(plugins: &Plugins) -> Result<String, Error> {
    iptables(plugins, Family::V4, "-t mangle -S").await
}

/// Applies the commands atomically, and keeps the other rules of the table.
pub(crate) async fn write_mangle_table(
    plugins: &Plugins,
    commands: &[String],
) -> Result<(), Error> {
    let program = "iptables-restore";
    let input = format!("*mangle\n{}\nCOMMIT\n", commands.join("\n"));
    let output = run(plugins, program, "--noflush", &input).await?;
    require_success(program, &output).map(drop)
}

async fn run(
    plugins: &Plugins,
    program: &str,
    arguments: &str,
    input: &str,
) -> Result<Output, Error> {
    let mut command = Command::new(program);
    command
        .env("PATH", program_path())
        .arg("--wait")
        .args(arguments.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let finish = async {
        let mut child = command.spawn()?;
        let written = match child.stdin.take() {
            Some(mut stdin) => stdin.write_all(input.as_bytes()).await,
            None => Ok(()),
        };
        let output = child.wait_with_output().await?;
        // A program that fails stops reading, and its own message says why.
        match output.status.success() {
            true => written.map(|()| output),
            false => Ok(output),
        }
    };
    let output = tokio::time::timeout(plugins.timeout, finish).await;
    let output = output.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    output.map_err(|error| Error::io(format!("run '{program} {arguments}'"), error))
}

/// Runs a command that must succeed, and returns its output.
async fn iptables(plugins: &Plugins, family: Family, arguments: &str) -> Result<String, Error> {
    let program = family.program();
    require_success(program, &run(plugins, program, arguments, "").await?)
}

pub(crate) fn require_success(program: &'static str, output: &Output) -> Result<String, Error> {
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().into();
        return Err(Error::Iptables { program, stderr });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl Networks {
    /// Adapts the plans for the built-in network to tables that were written with `nft`. The
    /// operator opens such a filter table, whereas the other tables are indispensable.
    pub(crate) async fn fit_to_iptables(&self, plans: &mut [Attachment]) -> Result<(), Error> {
        let plugins = &self.shared.plugins;
        for plan in plans.iter_mut().filter(|it| self.is_built_in(it)) {
            let for_teams = plan.peers.as_ref().map(|_| "mangle");
            for table in std::iter::once("nat").chain(for_teams) {
                if !is_readable(plugins, table).await? {
                    return Err(Error::UnreadableTable(table));
                }
            }
            self.omit_unusable_firewall(plan).await?;
        }
        Ok(())
    }

    /// Removes the plugin `firewall` from the built-in network if it cannot read its table. It
    /// then has no rules there, and would fail both to attach and to detach.
    pub(crate) async fn omit_unusable_firewall(&self, plan: &mut Attachment) -> Result<(), Error> {
        if self.is_built_in(plan) && !is_readable(&self.shared.plugins, "filter").await? {
            let is_firewall = |it: &Plugin| it.get("type").is_some_and(|it| it == "firewall");
            plan.plugins.retain(|it| !is_firewall(it));
        }
        Ok(())
    }

    /// Restores missing rules now and then periodically. Never returns.
    pub async fn maintain_firewall(self) {
        let mut foreign = BTreeSet::new();
        loop {
            if let Err(error) = self.restore_firewall(&mut foreign).await {
                tracing::warn!(%error, "cannot check the firewall rules of containers");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Restores the missing rules of all containers. `foreign` collects the containers whose
    /// plugins succeed without writing iptables rules, which are skipped from then on.
    pub async fn restore_firewall(&self, foreign: &mut BTreeSet<String>) -> Result<(), Error> {
        match self.separate_teams().await {
            Ok(false) => {}
            Ok(true) => tracing::warn!("restored the firewall rules that separate teams"),
            Err(error) => tracing::warn!(%error, "cannot check the rules that separate teams"),
        }
        let containers = containers_in(&self.shared.settings.state_dir);
        let containers =
            containers.map_err(|error| Error::io("list attached containers", error))?;
        foreign.retain(|container| containers.contains(container));
        self.restore_forwarding(&containers);
        let (mut rules, mut subnets) = (BTreeMap::new(), BTreeSet::new());
        for container in containers.difference(&foreign.clone()) {
            let dir = self.dir(container)?;
            let Some(record) = restorable(&dir) else {
                continue;
            };
            if let Some(subnet) = self.built_in_subnet(&record)
                && subnets.insert(subnet)
            {
                self.pass_firewalld(subnet).await;
            }
            if is_complete(&record, &self.shared.plugins, &mut rules).await? {
                continue;
            }
            rules.clear();
            let busy = self.lock_container(container).await;
            let restored = restore(&dir, &self.shared.plugins).await;
            self.unlock_container(container, busy);
            match restored {
                Ok(true) => {}
                Ok(false) => drop(foreign.insert(container.clone())),
                Err(error) => tracing::warn!(%container, %error, "cannot restore firewall rules"),
            }
        }
        Ok(())
    }

    fn restore_forwarding(&self, containers: &BTreeSet<String>) {
        let mut families = BTreeSet::new();
        for record in self.attached_records(containers) {
            let routed = record.networks.iter().filter(|it| is_routed(it));
            families.extend(routed.flat_map(addresses).map(|it| Family::of(it.addr())));
        }
        for family in families {
            if let Err(error) = family.restore_forwarding() {
                tracing::warn!(%error, "cannot turn forwarding on for containers");
            }
        }
    }

    /// Returns the records of those containers that are attached.
    pub(crate) fn attached_records(&self, containers: &BTreeSet<String>) -> Vec<Record> {
        let dirs = containers.iter().filter_map(|it| self.dir(it).ok());
        dirs.filter_map(|dir| attached(&dir)).collect()
    }
}

fn attached(dir: &Path) -> Option<Record> {
    let record = Record::read(dir).ok()??;
    (record.failures == 0 && namespace::is_mounted(&dir.join(NAMESPACE))).then_some(record)
}

/// Returns the record of a container that is attached and has iptables rules.
fn restorable(dir: &Path) -> Option<Record> {
    let has_rules = |one: &Attachment| Expected::all(one).next().is_some();
    attached(dir).filter(|record| record.networks.iter().any(has_rules))
}

/// Returns whether all rules of a container exist. `cache` holds the rules that have been read, so
/// that each family is listed at most once.
async fn is_complete(
    record: &Record,
    plugins: &Plugins,
    cache: &mut BTreeMap<Family, Rules>,
) -> Result<bool, Error> {
    for attachment in &record.networks {
        for expected in Expected::all(attachment) {
            let rules = match cache.entry(expected.family()) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert(Rules::read(plugins, expected.family()).await?)
                }
            };
            if expected.missing(rules) != Missing::default() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Returns whether the rules are complete afterwards. Reads the record and the rules again,
/// because the container may have been attached or detached since the check.
async fn restore(dir: &Path, plugins: &Plugins) -> Result<bool, Error> {
    let Some(record) = restorable(dir) else {
        return Ok(true);
    };
    let namespace = dir.join(NAMESPACE);
    for attachment in &record.networks {
        for expected in Expected::all(attachment) {
            // Running a plugin restores both families, so the rules are read again for each.
            let rules = Rules::read(plugins, expected.family()).await?;
            let missing = expected.missing(&rules);
            if missing == Missing::default() {
                continue;
            }
            let (container, network) = (&record.id, &attachment.network);
            tracing::warn!(%container, %network, "firewall rules are missing; restoring them");
            if missing.masquerade {
                let rule = format!("-t nat -A {}", expected.masquerade_rule());
                iptables(plugins, expected.family(), &rule).await?;
            }
            let rerun = [
                ("portmap", expected.portmap.filter(|_| missing.ports)),
                ("firewall", expected.firewall.filter(|_| missing.forwarding)),
            ];
            for (name, plugin) in rerun {
                let Some(plugin) = plugin else {
                    continue;
                };
                let call = Call {
                    command: "ADD",
                    container,
                    namespace: Some(&namespace),
                    interface: &attachment.interface,
                };
                let input = with_result(plugin, attachment.result.as_ref());
                plugins.run(name, call, &input).await?;
            }
        }
        allow_mapped_ports(attachment, plugins).await?;
    }
    is_complete(&record, plugins, &mut BTreeMap::new()).await
}
