//! Resolves `--id 0` to the quorum member that runs on this machine, so that all masters can share
//! one configuration.

use std::net::{ToSocketAddrs, UdpSocket};

use caprock_master::config::{MemberId, Quorum};

/// Finds the member whose quorum address belongs to this machine.
pub fn find(quorum: &Quorum, port: u16) -> anyhow::Result<MemberId> {
    let is_here = |address: &str| {
        let Some((host, member_port)) = address.rsplit_once(':') else {
            return false;
        };
        // A test cluster can have several members on one machine, so the port must match too.
        member_port.parse() == Ok(port) && is_local(host)
    };
    let mut found = quorum.iter().filter(|(_, address)| is_here(address));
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
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    addresses.into_iter().any(|a| UdpSocket::bind(a).is_ok())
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
