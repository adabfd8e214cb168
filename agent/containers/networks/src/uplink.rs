//! The host's link to other machines. The kernel's routing is queried by connecting a UDP socket,
//! which sends no packet, and also covers policy routing, as a VPN may use.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use crate::bridge::Route;

/// Stands for any address that only a default route leads to. It is reserved for documentation.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
/// The MTU of the loopback interface, which the host's own addresses have.
const LOOPBACK_MTU: u32 = 65_535;

/// The link of the host's widest route, which is the default route if there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Uplink {
    pub device: String,
    /// The host's address on the link.
    pub address: IpAddr,
    /// The gateway, or else any other address behind the link.
    pub neighbour: Ipv4Addr,
}

impl Uplink {
    /// Returns `None` if the host has no route to other machines.
    pub fn find(routes: &[Route], bridge: &str) -> Option<Self> {
        let mut outward: Vec<&Route> = routes
            .iter()
            .filter(|route| route.device != bridge && !route.leads_to_container())
            .collect();
        // The kernel lists equal routes in the order of their metrics.
        outward.sort_by_key(|route| route.subnet.prefix_len());
        outward.into_iter().find_map(Self::of)
    }

    fn of(route: &Route) -> Option<Self> {
        let elsewhere = Some(ELSEWHERE).filter(|it| route.subnet.contains(it));
        // One of two hosts in the subnet may be this one.
        let hosts = route.subnet.hosts().take(2);
        let mut candidates = route.gateway.into_iter().chain(elsewhere).chain(hosts);
        candidates.find_map(|neighbour| {
            let address = socket_to(neighbour)?.local_addr().ok()?.ip();
            (address != neighbour).then(|| Self {
                device: route.device.clone(),
                address,
                neighbour,
            })
        })
    }
}

/// Returns the smallest MTU on the way to other networks and to the `known` addresses. With a
/// larger one, a container invites packets that are dropped before they reach its host.
pub(crate) fn mtu<'a>(
    uplink: Option<&Uplink>,
    known: impl Iterator<Item = &'a IpAddr>,
) -> Option<u32> {
    let known = known.filter_map(|address| match address {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    });
    known
        .chain(uplink.map(|it| it.neighbour))
        .chain([ELSEWHERE])
        .filter_map(|address| rustix::net::sockopt::ip_mtu(socket_to(address)?).ok())
        .filter(|mtu| *mtu < LOOPBACK_MTU)
        .min()
}

/// Returns `None` if no route leads to the address.
fn socket_to(address: Ipv4Addr) -> Option<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((address, 9)).ok()?;
    Some(socket)
}
