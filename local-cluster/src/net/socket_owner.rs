//! Finds the local process that opened a connection.
//!
//! The peer socket is looked up with sock_diag over netlink, which takes microseconds regardless of
//! the number of sockets; reading /proc/net/tcp takes longer than a Raft timeout. Its inode is then
//! searched for among the cluster's few processes.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

// These constants come from linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h.
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 72;
/// The offset of the inode in a response: the header, then `struct inet_diag_msg` up to
/// `idiag_inode`.
const INODE_AT: usize = HEADER_BYTES + 68;

/// Returns the name of the process that owns the peer socket, or `None` if it is not in `names`.
pub fn of(peer: SocketAddr, local: SocketAddr, names: &BTreeMap<u32, String>) -> Option<String> {
    let inode = inode(peer, local).ok()?;
    let link = format!("socket:[{inode}]");
    let owns = |pid: &u32| {
        let entries = std::fs::read_dir(format!("/proc/{pid}/fd"));
        entries.is_ok_and(|mut entries| {
            entries.any(|entry| {
                let target = entry.and_then(|e| std::fs::read_link(e.path()));
                target.is_ok_and(|target| target.as_os_str() == link.as_str())
            })
        })
    };
    // A gateway opens hundreds of connections at once, and a master may have thousands of files.
    let mut processes: Vec<_> = names.iter().collect();
    processes.sort_by_cached_key(|(pid, _)| fd_table_size(**pid));
    let (_, name) = processes.into_iter().find(|(pid, _)| owns(pid))?;
    Some(name.clone())
}

/// Returns the size of a process's file descriptor table, or `None` if it has exited.
fn fd_table_size(pid: u32) -> Option<u32> {
    let process = procfs::process::Process::new(pid.try_into().ok()?).ok()?;
    Some(process.status().ok()?.fdsize)
}

/// Returns the inode of the socket whose own address is `peer` and whose other end is `local`.
fn inode(peer: SocketAddr, local: SocketAddr) -> io::Result<u32> {
    let protocol = Some(Protocol::from(NETLINK_SOCK_DIAG));
    let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, protocol)?;
    socket.write_all(&request(peer, local)?)?;
    let mut answer = [0; 1024];
    let count = socket.read(&mut answer)?;
    let kind = u16::from_ne_bytes([answer[4], answer[5]]);
    let bytes = answer.get(INODE_AT..INODE_AT + 4);
    match bytes
        .and_then(|b| b.try_into().ok())
        .map(u32::from_ne_bytes)
    {
        Some(inode) if kind == SOCK_DIAG_BY_FAMILY && count >= INODE_AT + 4 => Ok(inode),
        _ => Err(io::Error::new(io::ErrorKind::NotFound, "no such socket")),
    }
}

/// Encodes `struct nlmsghdr` and `struct inet_diag_req_v2` for exactly this socket.
fn request(peer: SocketAddr, local: SocketAddr) -> io::Result<Vec<u8>> {
    let (IpAddr::V4(peer_ip), IpAddr::V4(local_ip)) = (peer.ip(), local.ip()) else {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "not IPv4"));
    };
    let mut request = Vec::with_capacity(REQUEST_BYTES);
    request.extend((REQUEST_BYTES as u32).to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    // The sequence number and port ID can be zero, because there is only one request.
    request.extend([0; 8]);
    request.extend([AF_INET, IPPROTO_TCP, 0, 0]);
    // Match sockets in all TCP states.
    request.extend(u32::MAX.to_ne_bytes());
    request.extend(peer.port().to_be_bytes());
    request.extend(local.port().to_be_bytes());
    for ip in [peer_ip, local_ip] {
        request.extend(ip.octets());
        request.extend([0; 12]);
    }
    // Match any interface, and pass no socket cookie.
    request.extend(0u32.to_ne_bytes());
    request.extend([0xff; 8]);
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_of_a_connection_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let here = listener.local_addr().unwrap();
        let client = std::net::TcpStream::connect(here).unwrap();
        let (server, peer) = listener.accept().unwrap();
        let local = server.local_addr().unwrap();
        let this = BTreeMap::from([(std::process::id(), "this".to_owned())]);
        assert_eq!(of(peer, local, &this).as_deref(), Some("this"));
        assert_eq!(of(peer, local, &BTreeMap::new()), None);
        assert!(fd_table_size(std::process::id()) > Some(2));
        drop(client);
        let nobody = SocketAddr::from(([127, 0, 0, 9], 9));
        assert!(inode(nobody, local).is_err());
    }
}
