//! The parts of a cluster on one machine: processes that are started, harmed and started again,
//! ports for them, the network between them, and disks that are full.
//!
//! `caprock dev`, `caprock bench`, the end-to-end tests and the chaos runs are built on it.

mod net;
mod ports;
mod process;
mod small_disk;

pub use net::{Net, Rules};
pub use ports::free_ports;
pub use process::{Process, Spec, signal_process};
pub use rustix::process::Signal;
pub use small_disk::SmallDisk;
