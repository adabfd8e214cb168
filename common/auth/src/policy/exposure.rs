//! The startup warning of a process that runs commands for anonymous callers.

use std::net::SocketAddr;

/// Logs that anonymous callers can run commands through this address. `fix` names the flags.
pub fn warn_of_anonymous_commands(listen: SocketAddr, as_root: bool, fix: &str) {
    let is_local = listen.ip().to_canonical().is_loopback();
    let message = match (is_local, as_root) {
        (false, true) => "anyone who can reach this port can run commands as root",
        (false, false) => "anyone who can reach this port can run commands",
        (true, true) => "any user of this machine can run commands as root through this port",
        (true, false) => "any user of this machine can run commands through this port",
    };
    tracing::warn!(%listen, fix, "{message}");
}
