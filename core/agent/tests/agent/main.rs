//! Black-box tests of the agent, with scripted inputs and asserted effects.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod attach;
mod checks;
mod command;
mod containers;
mod custom;
mod drain;
mod eviction;
mod fence;
mod gpus;
mod health;
mod in_sync;
mod launch;
mod life;
mod lists;
mod operations;
mod pods;
mod recovery;
mod repeated_kills;
mod reservations;
mod results;
mod resumptions;
mod retire;
mod shortage;
mod sidecar_restarts;
mod sizes;
mod unsynced;
mod updates;
mod volumes;
