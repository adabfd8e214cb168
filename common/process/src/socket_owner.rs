//! Finds out which Unix user owns the other end of a TCP connection from this machine.
//!
//! The socket is looked up with sock_diag over netlink, which needs no privileges and takes
//! microseconds regardless of the number of sockets; reading /proc/net/tcp can take seconds.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

// These constants come from linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h.
const NLMSG_ERROR: u16 = 2;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 72;
// The offsets in a response: the header, then `struct inet_diag_msg`.
const STATE_AT: usize = HEADER_BYTES + 1;
const UID_AT: usize = HEADER_BYTES + 64;
const INODE_AT: usize = HEADER_BYTES + 68;

/// A socket that a process of this machine has open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The user who created the socket.
    pub uid: u32,
    /// The number in the link `socket:[inode]` under `/proc/PID/fd`.
    pub inode: u32,
}

/// Returns the owner of the socket at `peer` that is connected to `local`.
///
/// Returns `None` if the peer is on another machine or in another network namespace, or has closed
/// its socket.
pub fn of(peer: SocketAddr, local: SocketAddr) -> io::Result<Option<Owner>> {
    let Some(request) = request(peer, local) else {
        return Ok(None);
    };
    let mut kernel = File::from(socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?);
    kernel.write_all(&request)?;
    let mut response = [0; 1024];
    let count = kernel.read(&mut response)?;
    decode(&response[..count])
}

/// Encodes `struct nlmsghdr` and `struct inet_diag_req_v2` for exactly this socket. Returns `None`
/// if the addresses are of different families.
fn request(peer: SocketAddr, local: SocketAddr) -> Option<Vec<u8>> {
    // A listener on `[::]` reports its IPv4 connections with mapped addresses.
    let (family, addresses) = match (peer.ip().to_canonical(), local.ip().to_canonical()) {
        (IpAddr::V4(peer), IpAddr::V4(local)) => {
            let padded = [&peer.octets()[..], &[0; 12], &local.octets(), &[0; 12]];
            (AF_INET, padded.concat())
        }
        (IpAddr::V6(peer), IpAddr::V6(local)) => {
            (AF_INET6, [peer.octets(), local.octets()].concat())
        }
        _ => return None,
    };
    let mut request = Vec::with_capacity(REQUEST_BYTES);
    request.extend((REQUEST_BYTES as u32).to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    // The sequence number and port ID can be zero, because there is only one request.
    request.extend([0; 8]);
    request.extend([family, IPPROTO_TCP, 0, 0]);
    // Match sockets in all TCP states.
    request.extend(u32::MAX.to_ne_bytes());
    request.extend(peer.port().to_be_bytes());
    request.extend(local.port().to_be_bytes());
    request.extend(addresses);
    // Match any interface, and pass no socket cookie.
    request.extend(0u32.to_ne_bytes());
    request.extend([0xff; 8]);
    Some(request)
}

fn decode(response: &[u8]) -> io::Result<Option<Owner>> {
    if u16::from_ne_bytes(field(response, 4)?) == NLMSG_ERROR {
        let errno = i32::from_ne_bytes(field(response, HEADER_BYTES)?);
        let error = io::Error::from_raw_os_error(errno.saturating_neg());
        return match error.kind() {
            io::ErrorKind::NotFound => Ok(None),
            _ => Err(error),
        };
    }
    let [state] = field(response, STATE_AT)?;
    let owner = Owner {
        uid: u32::from_ne_bytes(field(response, UID_AT)?),
        inode: u32::from_ne_bytes(field(response, INODE_AT)?),
    };
    // Without a connection, the kernel returns any socket that listens on the peer's port. A closed
    // socket lingers without an inode, and is then reported as root's.
    Ok((state != TCP_LISTEN && owner.inode != 0).then_some(owner))
}

fn field<const N: usize>(response: &[u8], at: usize) -> io::Result<[u8; N]> {
    let bytes = response.get(at..).and_then(|rest| rest.first_chunk::<N>());
    let truncated = || io::Error::other("the kernel's description of a socket is truncated");
    bytes.copied().ok_or_else(truncated)
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    /// Returns both ends of a new connection to `host`: the client and the server.
    fn connect(listener: &TcpListener, host: &str) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect((host, listener.local_addr().unwrap().port())).unwrap();
        (client, listener.accept().unwrap().0)
    }

    fn uid(server: &TcpStream) -> Option<u32> {
        let owner = of(server.peer_addr().unwrap(), server.local_addr().unwrap());
        owner.unwrap().map(|owner| owner.uid)
    }

    #[test]
    fn a_socket_belongs_to_its_user_until_it_is_closed() {
        let me = rustix::process::geteuid().as_raw();
        let mut cases = vec![("127.0.0.1:0", "127.0.0.1")];
        if TcpListener::bind("[::1]:0").is_ok() {
            cases.extend([("[::1]:0", "::1"), ("[::]:0", "127.0.0.1")]);
        }
        for (address, host) in cases {
            let listener = TcpListener::bind(address).unwrap();
            let (client, server) = connect(&listener, host);
            assert_eq!(uid(&server), Some(me), "{address}");
            client.shutdown(Shutdown::Write).unwrap();
            assert_eq!(uid(&server), Some(me), "{address}");
            drop(client);
            assert_eq!(uid(&server), None, "{address}");
        }
    }

    #[test]
    fn a_listener_on_the_port_of_the_peer_is_not_its_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = listener.local_addr().unwrap();
        let local = SocketAddr::from(([127, 0, 0, 1], 9));
        assert_eq!(of(peer, local).unwrap(), None);
        drop(listener);
        assert_eq!(of(peer, local).unwrap(), None);
    }
}
