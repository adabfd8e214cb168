//! Watches a master, its quorum and its cluster, and serves the commands of `caprock quorum`.
//!
//! Reading order: [`admin`] (the status of the quorum, and changes of its members) with
//! [`peer_identity`]; [`leader_health`] (a slow leader transfers leadership); [`consistency`]
//! (compares the state of the members); [`health_facts`] and `alarm_checks` (the verdict);
//! `outages` (records the times without a leader); [`metrics`]; `names` (keeps the members' names
//! resolved). [`chores`] starts the background tasks.

pub mod admin;
mod alarm_checks;
pub mod chores;
pub mod consistency;
pub mod health_facts;
pub mod leader_health;
pub mod metrics;
mod names;
mod outages;
pub mod peer_identity;
