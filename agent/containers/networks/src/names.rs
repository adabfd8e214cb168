//! Network aliases, as in Docker. They are written to each container's `/etc/hosts`, which works
//! with any plugin.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use crate::attachment::Attachment;
use crate::etc;

/// The addresses and aliases of all attached containers.
#[derive(Debug, Default)]
pub(crate) struct Names {
    containers: BTreeMap<String, Vec<Member>>,
}

/// A network, and the team of the containers that reach each other there if they are closed.
type Scope = (String, Option<String>);

/// A container in one network.
#[derive(Debug)]
struct Member {
    network: Scope,
    address: Option<IpAddr>,
    aliases: Vec<String>,
}

impl Names {
    /// Records a container's networks without updating any file.
    pub fn insert(&mut self, container: &str, networks: &[Attachment]) {
        let member = |attachment: &Attachment| Member {
            network: (
                attachment.network.clone(),
                attachment
                    .peers
                    .clone()
                    .map(|it| it.team.unwrap_or_default()),
            ),
            address: attachment.outcome().addresses.first().copied(),
            aliases: attachment.aliases.clone(),
        };
        let members = networks.iter().map(member).collect();
        self.containers.insert(container.to_string(), members);
    }

    /// Writes the hosts file of a new container, and adds its aliases to those of its peers.
    pub fn introduce(&self, container: &str, state_dir: &Path) {
        let Some(members) = self.containers.get(container) else {
            return;
        };
        self.write(container, state_dir);
        self.update_peers(container, members, state_dir);
    }

    /// Removes a container's aliases from the hosts files of its peers.
    pub fn remove(&mut self, container: &str, state_dir: &Path) {
        if let Some(members) = self.containers.remove(container) {
            self.update_peers(container, &members, state_dir);
        }
    }

    fn update_peers(&self, container: &str, members: &[Member], state_dir: &Path) {
        let named = members.iter().filter(|member| !member.aliases.is_empty());
        let networks: Vec<&Scope> = named.map(|member| &member.network).collect();
        let shares = |others: &[Member]| {
            let mut others = others.iter();
            others.any(|other| networks.contains(&&other.network))
        };
        for (other, _) in self.containers.iter().filter(|(_, others)| shares(others)) {
            if other != container {
                self.write(other, state_dir);
            }
        }
    }

    fn write(&self, container: &str, state_dir: &Path) {
        let hosts = state_dir.join(container).join(etc::HOSTS);
        if let Err(error) = etc::write_names(&hosts, &self.seen_by(container)) {
            tracing::warn!(%container, %error, "cannot update aliases in a container's /etc/hosts");
        }
    }

    /// Returns the aliases in a container's networks, including its own.
    fn seen_by(&self, container: &str) -> Vec<(IpAddr, Vec<String>)> {
        let own = self.containers.get(container).into_iter().flatten();
        let networks: Vec<&Scope> = own.map(|member| &member.network).collect();
        let all = self.containers.values().flatten();
        all.filter(|member| networks.contains(&&member.network))
            .filter(|member| !member.aliases.is_empty())
            .filter_map(|member| Some((member.address?, member.aliases.clone())))
            .collect()
    }
}
