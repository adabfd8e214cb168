//! Carries the epoch between this master and the processes that are not members of its log (ADR
//! 16): agents, clients, and masters that reject its certificate. `caprock_quorum::epochs` decides.
//!
//! They all use the header `Caprock-Epoch`. [`probe`] reads it from another process, `witnesses`
//! asks on behalf of the log, and `clients` exchanges it with clients. [`invitations`] calls
//! the agents to the masters of a restore.

pub mod clients;
pub mod invitations;
pub mod probe;
mod witnesses;

pub use witnesses::{NewerSession, Witness};
