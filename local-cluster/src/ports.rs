//! Allocates ports for the processes of a test or benchmark.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use parking_lot::Mutex;

/// The range for servers. It is below the ephemeral range, so a restarted process finds its port
/// still free. It is also below the agents' default ports, which tasks bind without a reservation.
const PORTS: std::ops::Range<usize> = 10_000..31_000;
/// The distance between the starting points of processes with consecutive IDs.
const STRIDE: usize = 7_919;

/// Returns unused ports, and reserves them for as long as this process lives.
///
/// A member that a test has stopped leaves its port free for a while, and another process that took
/// it would receive the wrong cluster's traffic. The reservation is made by binding the UDP port
/// with the same number, which nothing else uses.
///
/// # Errors
/// Fails if there are not enough free ports.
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
    let mut all = HELD.lock();
    all.extend(held);
    Ok(ports)
}

/// Returns loopback addresses with ports from [`free_ports`].
///
/// # Errors
/// Fails if there are not enough free ports.
pub fn free_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    Ok(free_ports(count)?.into_iter().map(loopback).collect())
}

/// Returns the address of a port on 127.0.0.1.
pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
