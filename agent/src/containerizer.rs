//! Launches, signals and destroys containers, and reports their state to the driver. A
//! container is all processes that descend from a launcher's command. It survives an agent
//! restart.
//!
//! The modules form layers, and each uses only those below it:
//!
//! ```text
//!  entry points   recover, statistics, lifecycle, nested, exec_session, canary, image_collector
//!                 dial, disk_report, self_test ─► canary
//!  launching      launch ─► fetch, prepare ─► oci_bundle ─► rootfs ─► container_config ─► pod
//!                 prepare ─► engine ─► description ─► home ─► container_config
//!                 launch ─► waiting; launch ─► short ─► prepare
//!  trees          launch ─► unpack ─► tree_process ─► fetch; results ─► tree_process
//!  per container  cleanup, confinement, disk_survey ─► disk, exec, features, identity, namespaces
//!  shared state   state ─► collector, descriptors, enclosures, launchers, exits, counts, settings
//!                 state ─► reusable ─► launchers
//!  the host       ended, deletions, unused_images, tools ─► cgroups, gpus, protections
//!                 java_library
//!  pure rules     environment, limits, resizes, subject, supported, error
//! ```
//!
//! The files and processes that the launcher also uses are in [`crate::container`].

mod canary;
pub mod cgroups;
mod cleanup;
mod collector;
mod confinement;
mod connections;
mod container_config;
mod counts;
mod deletions;
mod description;
mod descriptors;
mod dial;
mod disk;
mod disk_report;
mod disk_survey;
pub mod enclosures;
mod ended;
mod engine;
pub mod environment;
mod error;
pub mod exec;
pub mod exec_session;
mod exits;
mod features;
mod fetch;
pub mod gpus;
mod home;
mod identity;
mod image_collector;
mod java_library;
mod launch;
mod launchers;
#[cfg(test)]
mod layering_test;
mod lifecycle;
mod limits;
mod memory_low;
mod namespaces;
pub mod nested;
mod oci_bundle;
mod pod;
mod prepare;
pub mod protections;
mod recover;
mod registry_login;
mod resizes;
mod results;
mod reusable;
mod rootfs;
mod sandbox_ignore;
mod self_test;
mod settings;
mod short;
mod state;
mod statistics;
pub mod streams;
mod subject;
mod supported;
mod templates;
pub mod tools;
mod tree_process;
mod unpack;
mod unused_images;
mod waiting;

pub use error::Error;
pub use exits::ContainerPath;
pub use recover::Survivors;
pub use self_test::LaunchCheck;
pub use settings::{CollectionPolicy, Settings};
pub use state::Containerizer;
