//! Finds the process of the cluster that opened a connection, by the inode of its socket.

use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Returns the name of the process that owns the peer socket, or `None` if it is not in `names`.
pub fn of(peer: SocketAddr, local: SocketAddr, names: &BTreeMap<u32, String>) -> Option<String> {
    let inode = caprock_process::socket_owner::of(peer, local).ok()??.inode;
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
        assert_eq!(of(peer, local, &this), None);
    }
}
