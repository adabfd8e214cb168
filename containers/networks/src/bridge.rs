//! The network that is there without a configuration: one bridge of this machine, which all agents
//! on it share. Its subnet is given, or is one that the machine does not know yet.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ipnet::Ipv4Net;
use serde_json::json;

use crate::configuration::{Configuration, object, port_mapper};
use crate::request::BRIDGE;

/// Subnets to choose from: private ones that other programs do not begin with.
const SUBNETS: [&str; 8] = [
    "172.26.0.0/16",
    "172.27.0.0/16",
    "172.28.0.0/16",
    "172.29.0.0/16",
    "10.126.0.0/16",
    "10.127.0.0/16",
    "192.168.224.0/20",
    "192.168.240.0/20",
];

/// The settings of the bridge.
#[derive(Debug, Clone)]
pub struct Bridge {
    /// Name of its interface on the host.
    pub device: String,
    /// None: one is chosen.
    pub subnet: Option<Ipv4Net>,
    /// Where it is written down which address is whose. The same for all agents of a machine, and
    /// empty after a reboot.
    pub leases_dir: PathBuf,
    /// Addresses that containers have to reach, such as those of masters: none of them may be in
    /// the subnet.
    pub reachable: Vec<IpAddr>,
}

impl Default for Bridge {
    fn default() -> Self {
        Self {
            device: "caprock0".into(),
            subnet: None,
            leases_dir: "/run/caprock/leases".into(),
            reachable: Vec::new(),
        }
    }
}

/// Where packets to a subnet go.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Route {
    device: String,
    subnet: Ipv4Net,
}

impl Bridge {
    /// Its configuration now. Rules of a firewall are added if there is a plugin for them: where
    /// Docker runs, too, nothing else is forwarded.
    pub(crate) fn configuration(
        &self,
        name_servers: &[IpAddr],
        has_firewall: bool,
        maps_ports: bool,
    ) -> Result<Configuration, String> {
        let routes = routes().map_err(|error| format!("cannot read the routes: {error}"))?;
        let subnet = self.choose(&routes, name_servers)?;
        let mut plugins = vec![object(json!({
            "type": "bridge",
            "bridge": self.device,
            "isGateway": true,
            "ipMasq": true,
            "hairpinMode": true,
            "ipam": {
                "type": "host-local",
                "ranges": [[{"subnet": subnet.to_string()}]],
                "routes": [{"dst": "0.0.0.0/0"}],
                "dataDir": self.leases_dir,
            },
        }))];
        if maps_ports {
            plugins.push(port_mapper());
        }
        if has_firewall {
            plugins.push(object(json!({"type": "firewall", "backend": "iptables"})));
        }
        Ok(Configuration {
            name: BRIDGE.into(),
            version: Some("1.0.0".into()),
            plugins,
        })
    }

    /// A bridge that is there keeps its subnet: containers live in it.
    fn choose(&self, routes: &[Route], name_servers: &[IpAddr]) -> Result<Ipv4Net, String> {
        let (own, others): (Vec<&Route>, Vec<&Route>) = routes
            .iter()
            .filter(|route| route.subnet.prefix_len() > 0)
            .partition(|route| route.device == self.device);
        if let Some(route) = own.first() {
            return match self.subnet {
                Some(wanted) if wanted.trunc() != route.subnet => Err(format!(
                    "the bridge {0} has the subnet {1}, not {wanted}. When no container uses it \
                     any more, remove it with `ip link delete {0}`",
                    self.device, route.subnet
                )),
                _ => Ok(route.subnet),
            };
        }
        let overlapping = |subnet: &Ipv4Net| {
            let overlaps = |other: &Ipv4Net| subnet.contains(other) || other.contains(subnet);
            others.iter().find(|route| overlaps(&route.subnet))
        };
        if let Some(wanted) = self.subnet {
            let wanted = wanted.trunc();
            return match overlapping(&wanted) {
                Some(route) => Err(format!(
                    "the subnet {wanted} for containers overlaps with {} on {}: choose another",
                    route.subnet, route.device
                )),
                None => Ok(wanted),
            };
        }
        let has_known = |subnet: &Ipv4Net| {
            let mut known = self.reachable.iter().chain(name_servers);
            known.any(|address| matches!(address, IpAddr::V4(address) if subnet.contains(address)))
        };
        let mut subnets = SUBNETS.iter().filter_map(|subnet| subnet.parse().ok());
        subnets
            .find(|subnet| overlapping(subnet).is_none() && !has_known(subnet))
            .ok_or_else(|| {
                format!(
                    "this machine has routes into all of {}: name a free subnet for containers",
                    SUBNETS.join(", ")
                )
            })
    }
}

/// Those of the network namespace that this thread is in.
fn routes() -> io::Result<Vec<Route>> {
    fs::read_to_string("/proc/thread-self/net/route").map(|text| parse(&text))
}

fn parse(text: &str) -> Vec<Route> {
    let lines = text.lines().skip(1);
    lines.filter_map(route).collect()
}

/// `Iface Destination Gateway Flags RefCnt Use Metric Mask ...`, addresses as the memory has them.
fn route(line: &str) -> Option<Route> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let address = |index: usize| {
        let number = u32::from_str_radix(fields.get(index)?, 16).ok()?;
        Some(Ipv4Addr::from(number.to_ne_bytes()))
    };
    Some(Route {
        device: (*fields.first()?).to_string(),
        subnet: Ipv4Net::with_netmask(address(1)?, address(7)?).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes_of(pairs: &[(&str, &str)]) -> Vec<Route> {
        pairs
            .iter()
            .map(|(device, subnet)| Route {
                device: (*device).into(),
                subnet: subnet.parse().unwrap(),
            })
            .collect()
    }

    fn chosen(bridge: &Bridge, routes: &[(&str, &str)]) -> Result<String, String> {
        let servers = ["172.29.0.2".parse().unwrap()];
        let subnet = bridge.choose(&routes_of(routes), &servers);
        subnet.map(|subnet| subnet.to_string())
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn routes_as_the_kernel_writes_them() {
        let text = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\n\
            eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
            caprock0\t00001AAC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n";
        let expected = [("eth0", "0.0.0.0/0"), ("caprock0", "172.26.0.0/16")];
        assert_eq!(parse(text), routes_of(&expected));
    }

    #[test]
    fn the_subnet_is_nobody_elses() {
        let bridge = Bridge {
            reachable: vec!["172.28.1.1".parse().unwrap()],
            ..Bridge::default()
        };
        let default = ("eth0", "0.0.0.0/0");
        assert_eq!(chosen(&bridge, &[default]).unwrap(), "172.26.0.0/16");
        // One is within, the next around; then come a master and a name server.
        let taken = [("a", "172.26.3.0/24"), ("b", "172.27.0.0/16")];
        assert_eq!(chosen(&bridge, &taken).unwrap(), "10.126.0.0/16");
        assert_eq!(
            chosen(&bridge, &[("a", "172.16.0.0/12")]).unwrap(),
            "10.126.0.0/16"
        );
        let all = [
            ("a", "172.16.0.0/12"),
            ("b", "10.0.0.0/8"),
            ("c", "192.168.0.0/16"),
        ];
        assert!(chosen(&bridge, &all).unwrap_err().contains("free subnet"));
        assert_eq!(
            chosen(&bridge, &[("caprock0", "10.1.0.0/16")]).unwrap(),
            "10.1.0.0/16"
        );
    }

    #[test]
    fn a_given_subnet_is_taken_or_refused() {
        let bridge = Bridge {
            subnet: Some("10.9.0.1/24".parse().unwrap()),
            ..Bridge::default()
        };
        assert_eq!(
            chosen(&bridge, &[("eth0", "0.0.0.0/0")]).unwrap(),
            "10.9.0.0/24"
        );
        let error = chosen(&bridge, &[("vpn", "10.0.0.0/8")]).unwrap_err();
        assert!(error.contains("10.0.0.0/8 on vpn"), "{error}");
        let error = chosen(&bridge, &[("caprock0", "10.1.0.0/16")]).unwrap_err();
        assert!(error.contains("ip link delete caprock0"), "{error}");
    }
}
