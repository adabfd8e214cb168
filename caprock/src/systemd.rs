//! The notification that systemd expects from a service of `Type=notify`: see sd_notify(3).
//!
//! The crate `sd-notify` cannot reach an abstract socket (`@NAME`), which the protocol allows.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Reports that the server has started, after which systemd may send SIGHUP. Call it as soon as the
/// signal handlers are installed: a start must not wait for other machines, which may start later.
pub fn report_start() {
    if let Err(error) = notify("READY=1") {
        tracing::warn!(%error, "cannot report the start to systemd");
    }
}

fn notify(message: &str) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
        return Ok(());
    };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address)?;
    Ok(())
}
