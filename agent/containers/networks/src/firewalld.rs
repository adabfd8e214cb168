//! Lets the traffic of the built-in network pass firewalld, whose nftables rules reject forwarded
//! packets whatever iptables accepts.
//!
//! The `firewall` plugin can talk to firewalld too, but then omits the iptables rules that a host
//! with Docker also needs, and nothing restores its entries after a reload.

use std::io;
use std::process::{Output, Stdio};

use ipnet::IpNet;
use tokio::process::Command;

use crate::attachment::Attachment;
use crate::error::Error;
use crate::firewall::require_success;
use crate::nftables::lines_of_table;
use crate::plugin::program_path;
use crate::record::Record;
use crate::{BRIDGE, Networks};

impl Networks {
    /// Returns the subnet of the built-in network, if the container has joined it.
    pub(crate) fn built_in_subnet(&self, record: &Record) -> Option<IpNet> {
        let attachment = record.networks.iter().find(|it| self.is_built_in(it))?;
        let address = attachment.result.as_ref()?["ips"][0]["address"].as_str()?;
        Some(address.parse::<IpNet>().ok()?.trunc())
    }

    /// An operator may have configured another network with the name of the built-in one.
    pub(crate) fn is_built_in(&self, attachment: &Attachment) -> bool {
        let ipam = attachment.plugins.first().and_then(|it| it.get("ipam"));
        let leases = ipam.and_then(|it| it["dataDir"].as_str());
        let own = self.shared.settings.bridge.leases_dir.as_os_str();
        attachment.network == BRIDGE && leases.is_some_and(|it| own == it)
    }

    /// Adds the subnet to the zone `trusted`, if firewalld filters this host and the subnet has no
    /// zone. A failure is only logged, because the operator may have opened it in another way.
    pub(crate) async fn pass_firewalld(&self, subnet: IpNet) {
        if let Err(error) = self.assign_zone(subnet).await {
            let remedy = format!("firewall-cmd --zone=trusted --add-source={subnet}");
            tracing::warn!(%error, %remedy, "firewalld may block the traffic of containers");
        }
    }

    async fn assign_zone(&self, subnet: IpNet) -> Result<(), Error> {
        if !self.lacks_zone(subnet).await? {
            return Ok(());
        }
        // Many containers may start together, and `firewall-cmd` is costly.
        let _alone = self.shared.assigning_zone.lock().await;
        if self.lacks_zone(subnet).await? {
            let source = format!("--add-source={subnet}");
            let added = self.run("firewall-cmd", &["--zone=trusted", &source]).await;
            let added = added.map_err(|error| Error::io("run firewall-cmd", error))?;
            require_success("firewall-cmd", &added)?;
            tracing::info!(%subnet, "added the container subnet to firewalld's zone 'trusted'");
        }
        Ok(())
    }

    /// Reads the rules, which is faster than asking firewalld, and covers only this namespace.
    async fn lacks_zone(&self, subnet: IpNet) -> Result<bool, Error> {
        // Only this kind of listing does not fetch the elements of block lists.
        let listed = match self
            .run("nft", &["--terse", "list", "ruleset", "inet"])
            .await
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            listed => listed.map_err(|error| Error::io("run nft", error))?,
        };
        let listing = String::from_utf8_lossy(&listed.stdout);
        let mut lines = lines_of_table(&listing, "inet", "firewalld").peekable();
        // Without firewalld, there is no such table.
        Ok(lines.peek().is_some() && !lines.any(|it| has_zone(it, subnet)))
    }

    pub(crate) async fn run(&self, program: &str, arguments: &[&str]) -> io::Result<Output> {
        let mut command = Command::new(program);
        command.env("PATH", program_path()).args(arguments);
        command.stdin(Stdio::null()).kill_on_drop(true);
        tokio::time::timeout(self.shared.plugins.timeout, command.output()).await?
    }
}

fn has_zone(rules: &str, subnet: IpNet) -> bool {
    let has = |verb: &str| rules.contains(&format!("ip saddr {subnet} {verb} "));
    has("goto") || has("jump")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_source_of_a_zone_counts() {
        for (rule, expected) in [
            ("ip saddr 172.26.0.0/16 goto filter_FWD_trusted", true),
            ("ip saddr 172.26.0.0/16 jump filter_IN_internal", true),
            ("ip saddr 172.26.0.0/16 tcp dport 22 accept", false),
            ("ip saddr 172.27.0.0/16 goto filter_FWD_trusted", false),
        ] {
            let subnet = "172.26.0.0/16".parse().unwrap();
            assert_eq!(has_zone(rule, subnet), expected, "{rule}");
        }
    }
}
