//! Chooses among the IPv6 addresses of this machine.
//!
//! With privacy extensions (RFC 8981), Linux sends from a temporary address, which it deletes after
//! some days. Other machines must be given an address that lasts.

use std::net::{IpAddr, Ipv6Addr};

/// Flags of an address, from `linux/if_addr.h`.
const TEMPORARY: u128 = 0x01;
const DUPLICATE: u128 = 0x08;
const DEPRECATED: u128 = 0x20;
const PERMANENT: u128 = 0x80;
/// A temporary address shares this many leading bits with the address from which it was derived.
const PREFIX_BITS: u32 = 64;

/// A global address in the kernel's table.
#[derive(Debug, Clone, Copy)]
struct Address {
    bits: u128,
    interface: u128,
    flags: u128,
}

impl Address {
    fn has(self, flags: u128) -> bool {
        self.flags & flags != 0
    }

    fn ip(self) -> IpAddr {
        Ipv6Addr::from_bits(self.bits).into()
    }

    /// Lower is better. A tentative address counts, because it is usable a moment later.
    fn rank(self) -> impl Ord {
        (self.has(DEPRECATED), !self.has(PERMANENT), self.bits)
    }
}

/// Replaces a temporary address of this machine with a stable one of the same interface. Returns
/// any other address unchanged.
pub fn lasting(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => ip,
        IpAddr::V6(_) => replacement(&read(), ip).unwrap_or(ip),
    }
}

/// Returns a global address of the first interface that has one.
pub(super) fn first() -> Option<IpAddr> {
    first_in(&read())
}

fn read() -> Vec<Address> {
    // A kernel without IPv6 has no such file.
    parse(&std::fs::read_to_string("/proc/self/net/if_inet6").unwrap_or_default())
}

fn parse(table: &str) -> Vec<Address> {
    let addresses = table.lines().filter_map(|line| {
        let mut numbers = line.split(' ').map(|it| u128::from_str_radix(it, 16).ok());
        let (bits, interface) = (numbers.next()??, numbers.next()??);
        let (scope, flags) = (numbers.nth(1)??, numbers.next()??);
        (scope == 0).then_some(Address {
            bits,
            interface,
            flags,
        })
    });
    addresses.filter(|it| !it.has(DUPLICATE)).collect()
}

fn replacement(all: &[Address], ip: IpAddr) -> Option<IpAddr> {
    let temporary = all.iter().find(|it| it.ip() == ip && it.has(TEMPORARY))?;
    let distance = |it: &Address| {
        let shared = (it.bits ^ temporary.bits).leading_zeros();
        PREFIX_BITS.saturating_sub(shared)
    };
    all.iter()
        .filter(|it| it.interface == temporary.interface && !it.has(TEMPORARY))
        .min_by_key(|it| (distance(it), it.rank()))
        .map(|it| it.ip())
}

fn first_in(all: &[Address]) -> Option<IpAddr> {
    all.iter()
        .min_by_key(|it| (it.interface, it.has(TEMPORARY), it.rank()))
        .map(|it| it.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "00000000000000000000000000000001 01 80 10 80       lo\n\
                         fd000000000000000000000000000001 07 40 00 80  bridge0\n\
                         fe800000000000000000000000000005 02 40 20 80     eth0\n\
                         20010db8000000000000000000000001 02 40 00 01     eth0\n\
                         20010db8000000000000000000000002 02 40 00 c8     eth0\n\
                         20010db8000000000000000000000003 02 40 00 20     eth0\n\
                         20010db8000000000000000000000005 02 40 00 00     eth0\n\
                         fd000000000000070000000000000001 02 40 00 01     eth0\n\
                         fd000000000000070000000000000005 02 40 00 00     eth0\n";

    #[test]
    fn first_address_is_a_stable_global_one_of_the_first_interface() {
        assert_eq!(first_in(&parse(TABLE)), "2001:db8::5".parse().ok());
        assert_eq!(first_in(&parse(TABLE.lines().next().unwrap())), None);
    }

    #[test]
    fn only_a_temporary_address_is_replaced_and_it_keeps_its_network() {
        for (ip, expected) in [
            ("2001:db8::1", Some("2001:db8::5")),
            ("fd00:0:0:7::1", Some("fd00:0:0:7::5")),
            ("2001:db8::3", None),
            ("2001:db8::99", None),
        ] {
            let found = replacement(&parse(TABLE), ip.parse().unwrap());
            assert_eq!(found, expected.map(|it| it.parse().unwrap()), "{ip}");
        }
    }
}
