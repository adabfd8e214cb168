//! Where processes can listen that are started for a measurement or a test.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, ensure};

/// Ports for servers, below those that the system gives to outgoing connections: a process that is
/// started again finds its own still free.
const PORTS: std::ops::Range<usize> = 10_000..32_000;
/// How far apart processes begin to look whose numbers follow each other.
const STRIDE: usize = 7_919;

/// Ports that nobody listens on, and that are given to nobody else while this process lives.
///
/// A member that a test has stopped leaves its port free for a while. Whoever took it then would
/// hear from a cluster that is not its own. So this process holds the UDP port of the same number,
/// which nothing else needs.
///
/// # Errors
/// There are not so many.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    static GIVEN: AtomicUsize = AtomicUsize::new(0);
    static HELD: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    let first = std::process::id() as usize * STRIDE;
    let next = || {
        let place = (first + GIVEN.fetch_add(1, Ordering::Relaxed)) % PORTS.len();
        u16::try_from(PORTS.start + place).ok()
    };
    let take = |port: u16| {
        let held = UdpSocket::bind(("127.0.0.1", port)).ok()?;
        let is_free = TcpListener::bind(("127.0.0.1", port)).is_ok();
        is_free.then_some((port, held))
    };
    let candidates = std::iter::repeat_with(next).take(PORTS.len()).flatten();
    let taken = candidates.filter_map(take).take(count);
    let (ports, held): (Vec<u16>, Vec<UdpSocket>) = taken.unzip();
    ensure!(ports.len() == count, "cannot find {count} free ports");
    let mut all = HELD.lock().unwrap_or_else(PoisonError::into_inner);
    all.extend(held);
    Ok(ports)
}
