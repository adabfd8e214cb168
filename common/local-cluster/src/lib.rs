//! Building blocks for a cluster on one machine: command lines, processes that can be killed and
//! restarted, certificates, port allocation, a proxied network, and disks that can be filled.
//!
//! `caprock dev`, `caprock bench`, the end-to-end tests and the chaos runs are built on it.

mod certificates;
mod launcher;
mod net;
mod ports;
mod process;
pub mod raw_http;
mod small_disk;
mod wait;

pub use certificates::Certificates;
pub use launcher::{Launcher, quorum_flag};
pub use net::{Line, Net, Rules};
pub use ports::{free_addresses, free_ports, loopback};
pub use process::{Process, Spec, signal_process};
pub use rustix::process::Signal;
pub use small_disk::SmallDisk;
pub use wait::{retry, wait_for};
