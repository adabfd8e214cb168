//! Finds out whether a connection to the agent comes from a container.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use caprock_model::ContainerId;
use caprock_process::socket_owner::{self, Owner};

use super::state::Containerizer;
use crate::container::members;
use crate::container::run_dir::RunDir;

impl Containerizer {
    /// Returns whether a container is launching or running.
    pub fn is_live(&self, container: &ContainerId) -> bool {
        self.live().contains_key(container)
    }

    /// Returns whether a container has opened the connection from `peer` to `local`. It blocks.
    ///
    /// If `is_user_enough`, any socket of the container's Unix user counts. Otherwise one of its
    /// processes must hold the socket, because other teams may have the same user.
    pub fn has_connection(
        &self,
        container: &ContainerId,
        (peer, local): (SocketAddr, SocketAddr),
        is_user_enough: bool,
    ) -> io::Result<bool> {
        let run = self.run_dir(container);
        let Some(Owner { uid, inode }) = socket_owner::of(peer, local)? else {
            return Ok(is_in_own_network(&run, peer, local));
        };
        let of_agent = rustix::process::geteuid().as_raw();
        let is_of_user = uid == run.read_spec()?.account.map_or(of_agent, |it| it.uid);
        if is_of_user && is_user_enough {
            return Ok(true);
        }
        let mut is_hidden = false;
        for pid in pids(&run) {
            match holds(pid, inode) {
                Ok(true) => return Ok(true),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => is_hidden = true,
                // Any other error means that the process has exited.
                Ok(false) | Err(_) => {}
            }
        }
        // An agent without CAP_SYS_PTRACE cannot see the files of other users' processes.
        Ok(is_hidden && is_of_user)
    }
}

fn pids(run: &RunDir) -> Vec<u32> {
    let in_engine = run.engine().and_then(|it| it.processes());
    let launcher = in_engine.or_else(|| run.processes()).map(|it| it.launcher);
    let members = launcher.into_iter().flat_map(|it| members::of(run, it));
    members.map(|process| process.pid).collect()
}

fn holds(pid: u32, inode: u32) -> io::Result<bool> {
    let socket = format!("socket:[{inode}]");
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        match std::fs::read_link(entry?.path()) {
            Ok(target) if target.as_os_str() == socket.as_str() => return Ok(true),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

/// Returns whether the connection is among those of the container's network namespace. The caller
/// knows that it is not in the agent's.
fn is_in_own_network(run: &RunDir, peer: SocketAddr, local: SocketAddr) -> bool {
    let is_same = |one: SocketAddr, other: SocketAddr| {
        one.port() == other.port() && one.ip().to_canonical() == other.ip().to_canonical()
    };
    let lists = |pid: u32| {
        let process = procfs::process::Process::new(pid.try_into().ok()?).ok()?;
        let mut sockets = [process.tcp(), process.tcp6()]
            .into_iter()
            .flatten()
            .flatten();
        Some(sockets.any(|it| {
            it.inode != 0 && is_same(it.local_address, peer) && is_same(it.remote_address, local)
        }))
    };
    // An OCI runtime stays in the agent's namespace, so the first process is not enough.
    let mut seen = Vec::new();
    pids(run).into_iter().any(|pid| {
        let namespace = std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        let is_new = namespace.is_none() || !seen.contains(&namespace);
        seen.push(namespace);
        is_new && lists(pid) == Some(true)
    })
}
