//! The iptables rules that CNI plugins do not maintain: forwarding to mapped ports when the
//! FORWARD policy is DROP, and restoring rules after a firewall reload has flushed them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use ipnet::Ipv4Net;
use serde_json::{Map, Value};
use tokio::process::Command;

use crate::attachment::{Attachment, with_result};
use crate::plugin::{Order, Plugins, program_path};
use crate::record::Record;
use crate::{NAMESPACE, Networks, containers_in, namespace};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The chain of the `firewall` plugin. Its first rule jumps to the operator's `CNI-ADMIN`.
const FORWARD: &str = "CNI-FORWARD";

type Plugin = Map<String, Value>;

/// The rules of one attachment that can be restored.
#[derive(Debug)]
struct Expected<'a> {
    address: Ipv4Net,
    is_masqueraded: bool,
    portmap: Option<&'a Plugin>,
    firewall: Option<&'a Plugin>,
}

impl<'a> Expected<'a> {
    /// None for a network without IPv4 or without iptables rules.
    fn of(attachment: &'a Attachment) -> Option<Self> {
        let ips = attachment.result.as_ref()?["ips"].as_array()?;
        let address = ips
            .iter()
            .find_map(|ip| ip["address"].as_str()?.parse().ok())?;
        let is_masqueraded = ["bridge", "ptp"].into_iter().any(|kind| {
            let plugin = plugin(attachment, kind);
            plugin.is_some_and(|plugin| plugin.get("ipMasq") == Some(&Value::Bool(true)))
        });
        let portmap = plugin(attachment, "portmap");
        let portmap = portmap.filter(|plugin| plugin.contains_key("runtimeConfig"));
        let firewall = plugin(attachment, "firewall");
        (is_masqueraded || portmap.is_some() || firewall.is_some()).then_some(Self {
            address,
            is_masqueraded,
            portmap,
            firewall,
        })
    }

    /// The `bridge` plugin cannot be run again, so one rule for the subnet replaces its rules.
    fn masquerade_rule(&self) -> String {
        let subnet = self.address.trunc();
        format!("POSTROUTING -s {subnet} ! -d {subnet} -j MASQUERADE")
    }

    fn missing(&self, rules: &Rules) -> Missing {
        let ip: Ipv4Addr = self.address.addr();
        let has_masquerade = rules.nat.contains(&format!("-A POSTROUTING -s {ip}/32 "))
            || rules.nat.contains(&self.masquerade_rule());
        let has_ports = rules.nat.contains(&format!("--to-destination {ip}:"))
            && rules.nat.contains("-j CNI-HOSTPORT-DNAT");
        let has_forwarding = rules.filter.contains(&format!("-s {ip}/32 -j ACCEPT"))
            && rules.filter.contains(&format!("-j {FORWARD}"));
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
    filter: String,
}

impl Rules {
    async fn read(plugins: &Plugins) -> Result<Self, String> {
        Ok(Self {
            nat: stdout(&iptables(plugins, "-t nat -S").await?)?,
            filter: stdout(&iptables(plugins, "-t filter -S").await?)?,
        })
    }
}

/// The plugin of a type, unless it is configured for another backend than iptables.
fn plugin<'a>(attachment: &'a Attachment, kind: &str) -> Option<&'a Plugin> {
    attachment.plugins.iter().find(|plugin| {
        let text = |key: &str| plugin.get(key).and_then(Value::as_str);
        let backend = text("backend").or(text("ipMasqBackend"));
        text("type") == Some(kind) && backend.is_none_or(|backend| backend == "iptables")
    })
}

/// The `firewall` plugin only lets replies into a container. This adds one rule for the subnet,
/// which accepts connections that a port mapping has redirected to it.
pub(crate) async fn allow_mapped_ports(
    attachment: &Attachment,
    plugins: &Plugins,
) -> Result<(), String> {
    let expected = Expected::of(attachment);
    let Some(expected) = expected.filter(|found| found.portmap.and(found.firewall).is_some())
    else {
        return Ok(());
    };
    // Without an explicit backend, the plugin uses firewalld if that runs, and creates no chain.
    let listed = iptables(plugins, &format!("-S {FORWARD}")).await?;
    let subnet = expected.address.trunc();
    let rule = format!("{FORWARD} -d {subnet} -m conntrack --ctstate DNAT -j ACCEPT");
    if !listed.status.success() || stdout(&listed)?.contains(&rule) {
        return Ok(());
    }
    stdout(&iptables(plugins, &format!("-A {rule}")).await?).map(drop)
}

async fn iptables(plugins: &Plugins, arguments: &str) -> Result<Output, String> {
    let mut command = Command::new("iptables");
    command
        .env("PATH", program_path())
        .arg("--wait")
        .args(arguments.split(' '))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(plugins.timeout, command.output()).await;
    let output = output.map_err(|_| format!("'iptables {arguments}' timed out"))?;
    output.map_err(|error| format!("cannot run iptables: {error}"))
}

fn stdout(output: &Output) -> Result<String, String> {
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(format!("iptables failed: {}", cause.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl Networks {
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
    pub async fn restore_firewall(&self, foreign: &mut BTreeSet<String>) -> Result<(), String> {
        let containers = containers_in(&self.shared.settings.state_dir);
        let containers = containers.map_err(|error| error.to_string())?;
        foreign.retain(|container| containers.contains(container));
        let mut rules = None;
        for container in containers.difference(&foreign.clone()) {
            let folder = self.folder(container)?;
            let Some(record) = restorable(&folder) else {
                continue;
            };
            let current = match rules.take() {
                Some(rules) => rules,
                None => Rules::read(&self.shared.plugins).await?,
            };
            if is_complete(&record, &current) {
                rules = Some(current);
                continue;
            }
            let busy = self.alone_with(container).await;
            let restored = restore(&folder, &self.shared.plugins).await;
            self.done_with(container, busy);
            match restored {
                Ok(true) => {}
                Ok(false) => drop(foreign.insert(container.clone())),
                Err(error) => tracing::warn!(%container, %error, "cannot restore firewall rules"),
            }
        }
        Ok(())
    }
}

/// The record of a container that is attached and has iptables rules.
fn restorable(folder: &Path) -> Option<Record> {
    let record = Record::read(folder).ok()??;
    let has_rules = record
        .networks
        .iter()
        .any(|one| Expected::of(one).is_some());
    let is_attached = record.failures == 0 && namespace::is_one(&folder.join(NAMESPACE));
    (has_rules && is_attached).then_some(record)
}

fn is_complete(record: &Record, rules: &Rules) -> bool {
    let mut all = record.networks.iter().filter_map(Expected::of);
    all.all(|expected| expected.missing(rules) == Missing::default())
}

/// Returns whether the rules are complete afterwards. Reads the record and the rules again,
/// because the container may have been attached or detached since the check.
async fn restore(folder: &Path, plugins: &Plugins) -> Result<bool, String> {
    let Some(record) = restorable(folder) else {
        return Ok(true);
    };
    let rules = Rules::read(plugins).await?;
    let namespace = folder.join(NAMESPACE);
    for attachment in &record.networks {
        let Some(expected) = Expected::of(attachment) else {
            continue;
        };
        let missing = expected.missing(&rules);
        if missing == Missing::default() {
            continue;
        }
        let (container, network) = (&record.id, &attachment.network);
        tracing::warn!(%container, %network, "firewall rules are missing; restoring them");
        if missing.masquerade {
            let rule = format!("-t nat -A {}", expected.masquerade_rule());
            stdout(&iptables(plugins, &rule).await?)?;
        }
        let rerun = [
            ("portmap", expected.portmap.filter(|_| missing.ports)),
            ("firewall", expected.firewall.filter(|_| missing.forwarding)),
        ];
        for (name, plugin) in rerun {
            let Some(plugin) = plugin else {
                continue;
            };
            let order = Order {
                command: "ADD",
                container,
                namespace: Some(&namespace),
                interface: &attachment.interface,
            };
            let input = with_result(plugin, attachment.result.as_ref());
            plugins.run(name, order, &input).await?;
        }
        allow_mapped_ports(attachment, plugins).await?;
    }
    Ok(is_complete(&record, &Rules::read(plugins).await?))
}
