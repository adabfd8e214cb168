//! Converts a Mesos container description to an OCI bundle, and runs it with crun or runc.
//!
//! ```text
//!  agent     ContainerInfo, CommandInfo, image config, Resolved
//!               │ describe (pure: every field and docker parameter is applied or rejected by name)
//!               ▼
//!            Container ── serialized with Bundle ──► launcher (one thread, a subreaper)
//!                                                       │ prepare   mounts, users, config.json
//!                                                       │ create    all namespaces, a pid
//!                                                       │ start     the program runs
//!                                                       │ (waits for the pid)
//!                                                       ▼ delete    nothing is left
//!  agent, meanwhile: Bundle::exec
//! ```
//!
//! Read [`container`] first, then [`mod@describe`], [`docker`], [`bundle`] and [`runtime`].

pub mod bundle;
mod capabilities;
pub mod cdi;
mod command;
mod compiled_filter;
pub mod console;
pub mod container;
pub mod describe;
mod devices;
pub mod docker;
mod error;
mod image_volumes;
mod login;
mod machine;
mod mounts;
mod new_volume;
mod ownership;
mod programs;
mod propagation;
pub mod runtime;
mod seccomp;
mod spec;
mod users;

pub use bundle::{Bundle, Root};
pub use container::{Account, Container, LogOptions, Login, Mount, Ownership, WindowSize};
pub use describe::{Defaults, Request, Resolved, describe};
pub use error::{DescribeError, Error, ValueError};
pub use mounts::{try_overlay, unshare_mounts};
pub use runtime::{Created, ExecRequest, Runtime};
