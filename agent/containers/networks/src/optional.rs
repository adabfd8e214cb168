//! The ports and addresses that a container gets only if they are available. With
//! `DockerInfo.network` BRIDGE, Mesos ignores those of a `NetworkInfo`, so frameworks may copy it
//! from the status of an earlier task (Mesos: src/docker/docker.cpp).

use std::net::IpAddr;
use std::ops::RangeInclusive;

use caprock_proto::mesos::v1::NetworkInfo;
use caprock_proto::mesos::v1::network_info::IpAddress;

use crate::error::Error;
use crate::ports::{self, PortMapping};
use crate::request::{Joined, Network, Request};
use crate::{Attached, Networks, options};

/// How many addresses are tried one by one. Each attempt runs the plugins.
const SINGLE_ATTEMPTS_MAX: usize = 4;

/// The optional ports and addresses in one network.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Optional {
    ports: Vec<PortMapping>,
    addresses: Vec<IpAddr>,
}

impl Optional {
    /// Reads a `NetworkInfo`. An invalid entry is never available.
    pub(crate) fn of(info: &NetworkInfo) -> Self {
        let mappings = info.port_mappings.iter();
        let ports = mappings
            .filter_map(|it| ports::described(it.host_port, it.container_port, it.protocol()).ok());
        Self {
            ports: ports.flatten().collect(),
            addresses: info.ip_addresses.iter().filter_map(address_of).collect(),
        }
    }

    /// Adds each optional mapping that leaves one of the task's ports for every other mapping.
    pub(crate) fn add_ports(all: &mut [Joined], offered: &[RangeInclusive<u64>]) {
        let mut taken: Vec<PortMapping> = all.iter().flat_map(|it| &it.ports).copied().collect();
        for joined in all {
            for mapping in std::mem::take(&mut joined.optional.ports) {
                if joined.ports.contains(&mapping) {
                    continue;
                }
                let mut extended = [taken.as_slice(), &[mapping]].concat();
                let is_free = !taken.iter().any(|it| it.conflicts_with(&mapping));
                if is_free && ports::take_offered(&mut extended, offered).is_ok() {
                    taken.push(mapping);
                    joined.ports.push(mapping);
                } else {
                    tracing::info!(
                        port = mapping.host_port,
                        "skipping an unavailable host port"
                    );
                }
            }
            joined.ports.sort();
        }
    }
}

impl Networks {
    /// Attaches a container with all its optional addresses, or else with one, or else with none.
    /// Only the plugins know whether an address is available.
    pub(crate) async fn attach_with_optional(
        &self,
        container: &str,
        request: &Request,
    ) -> Result<Attached, Error> {
        let optional: Vec<IpAddr> = match &request.network {
            Network::Joined(all) => all
                .iter()
                .flat_map(|it| &it.optional.addresses)
                .copied()
                .collect(),
            Network::Host | Network::None => Vec::new(),
        };
        let mut choices = vec![optional.as_slice()];
        choices.extend(optional.chunks(1).take(SINGLE_ATTEMPTS_MAX));
        choices.dedup();
        for chosen in choices.into_iter().filter(|it| !it.is_empty()) {
            match self
                .attach_now(container, &with_addresses(request, chosen))
                .await
            {
                Err(error) if error.may_concern_an_address() => {
                    tracing::info!(%container, %error, "skipping an unavailable address");
                }
                result => return result,
            }
        }
        self.attach_now(container, &with_addresses(request, &[]))
            .await
    }
}

/// Returns a request that requires the chosen optional addresses, and omits the others.
fn with_addresses(request: &Request, chosen: &[IpAddr]) -> Request {
    let mut request = request.clone();
    if let Network::Joined(all) = &mut request.network {
        for joined in all {
            let optional = std::mem::take(&mut joined.optional.addresses);
            let added = optional.into_iter().filter(|it| chosen.contains(it));
            joined.addresses.splice(..0, added);
            // Plugins that were written for Mesos read the addresses from the `NetworkInfo`.
            let is_requested = |it: IpAddr| joined.addresses.contains(&it);
            let is_kept = |it: &IpAddress| {
                it.ip_address.is_none() || address_of(it).is_some_and(is_requested)
            };
            joined.info.ip_addresses.retain(is_kept);
        }
    }
    request
}

fn address_of(entry: &IpAddress) -> Option<IpAddr> {
    options::address(entry.ip_address.as_deref()?.trim()).ok()
}
