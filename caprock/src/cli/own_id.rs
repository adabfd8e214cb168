//! Resolves `--id 0` to the quorum member that runs on this machine, so that all masters can share
//! one configuration.

use std::net::UdpSocket;

use caprock_master::config::{MemberId, Quorum};
use caprock_process::hostname;

/// Finds the member whose quorum address belongs to this machine.
pub fn find(quorum: &Quorum, port: u16) -> anyhow::Result<MemberId> {
    find_on(&hostname::of_this_machine(), quorum, port)
}

fn find_on(machine: &str, quorum: &Quorum, port: u16) -> anyhow::Result<MemberId> {
    // A test cluster can have several members on one machine, so the port must match too.
    let hosts = quorum.iter().filter_map(|(id, address)| {
        let (host, member_port) = address.rsplit_once(':')?;
        (member_port.parse() == Ok(port)).then_some((id, host))
    });
    // The lookups run concurrently, because each may wait seconds for a name server.
    for address in quorum.values() {
        caprock_resolver::prefetch(address);
    }
    let mut found: Vec<_> = hosts.clone().filter(|(_, host)| is_local(host)).collect();
    if found.is_empty() {
        // The DNS name of a pod that has just started is missing, or still has its old address.
        found.extend(hosts.filter(|(_, host)| host.split('.').next() == Some(machine)));
    }
    let mut found = found.into_iter();
    match (found.next(), found.next()) {
        (Some((id, _)), None) => Ok(*id),
        (None, _) => anyhow::bail!(
            "--id is 0, but no member in --quorum has an address of this machine and port {port}: \
             set the ID explicitly, such as --id 2"
        ),
        (Some((one, _)), Some((other, _))) => anyhow::bail!(
            "--id is 0, but members {one} and {other} in --quorum both have an address of this \
             machine: set the ID explicitly, such as --id {one}"
        ),
    }
}

/// Returns whether `host` is this machine. Only local addresses can be bound.
fn is_local(host: &str) -> bool {
    let addresses = caprock_resolver::resolve_blocking(&format!("{host}:0"));
    addresses.is_ok_and(|found| found.iter().any(|it| UdpSocket::bind(it).is_ok()))
}

#[cfg(test)]
mod tests {
    use caprock_master::config::quorum;

    use super::*;

    #[test]
    fn member_with_a_local_address_is_selected() {
        // 192.0.2.0/24 is reserved for documentation, so no machine has such an address.
        let members = quorum("1=192.0.2.1:5050,2=localhost:5050,3=[::ffff:192.0.2.3]:5050");
        assert_eq!(find(&members.unwrap(), 5050).unwrap(), 2);
        let on_one_machine = quorum("1=127.0.0.1:5050,2=127.0.0.1:5150").unwrap();
        assert_eq!(find(&on_one_machine, 5150).unwrap(), 2);
    }

    #[test]
    fn host_name_decides_only_if_no_address_is_local() {
        // A name with an empty label is rejected without a DNS query.
        let members = quorum("1=pod-1..invalid:5050,4=pod-3..invalid:5050").unwrap();
        assert_eq!(find_on("pod-3", &members, 5050).unwrap(), 4);
        assert!(find_on("pod", &members, 5050).is_err());
        let members = quorum("1=127.0.0.1:5050,4=pod-3..invalid:5050").unwrap();
        assert_eq!(find_on("pod-3", &members, 5050).unwrap(), 1);
    }

    #[test]
    fn zero_or_two_local_members_give_an_actionable_error() {
        let why = |members: &str| {
            find(&quorum(members).unwrap(), 5050)
                .unwrap_err()
                .to_string()
        };
        assert!(why("1=192.0.2.1:5050").contains("--id 2"));
        assert!(why("4=127.0.0.1:5050,7=localhost:5050").contains("4 and 7"));
    }
}
