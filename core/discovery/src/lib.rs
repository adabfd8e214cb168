//! Service discovery: which tasks have a name, where they listen, and whether they are healthy.
//!
//! Everything is derived from the registry, so every master can answer without a leader. The
//! sockets are in `master/driver/src/discovery`.
//!
//! ```text
//!   registry ──► Catalog ──┬──► view: JSON, text, Prometheus
//!     (changed tasks)      └──► zone ──► dns: packets
//! ```
//!
//! Reading order: `name` (how tasks are named), `holders` (which framework has which name),
//! `instance` (what a task contributes), `catalog`, `unlisted` and `ordinals` (the indexes),
//! [`view`] (HTTP responses), `zone` (DNS names), [`dns`] (DNS messages).

mod catalog;
pub mod dns;
mod holders;
mod instance;
mod name;
mod ordinals;
mod unlisted;
pub mod view;
mod zone;

pub use catalog::{Catalog, InstancesVersion};
pub use instance::{Entry, has_named_port};
pub use name::{instance_name, label, split_address, team_domain};
pub use zone::Cluster;

#[cfg(test)]
mod tests;
