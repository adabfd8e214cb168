//! Building blocks for a cluster on one machine: command lines, processes that can be killed and
//! restarted, certificates, port allocation, a proxied network, disks that fill or hang, and two
//! schedulers: [`framework`] uses the SDK, and [`wire`] uses raw HTTP. Every workload of a test or
//! a benchmark should be built on one of them.
//!
//! `caprock dev`, `caprock bench`, the end-to-end tests and the chaos runs are built on it.

mod certificates;
pub mod framework;
mod launcher;
mod net;
mod ports;
mod process;
pub mod raw_http;
pub mod scheduler;
mod small_disk;
mod status;
mod sync_stall;
mod wait;
pub mod wire;

pub use certificates::Certificates;
pub use launcher::{EVERYWHERE, LOOPBACK, Launcher, OPEN, quorum_flag};
pub use net::{Line, Net, Rules};
pub use ports::{free_addresses, free_ports, loopback};
pub use process::{Process, Spec, print_logs_on_drop, signal_process};
pub use rustix::process::Signal;
pub use small_disk::SmallDisk;
pub use status::{active_agents, is_leaderless, serving_leader};
pub use sync_stall::SyncStall;
pub use wait::{WAIT_TIMEOUT, retry, wait_for};
