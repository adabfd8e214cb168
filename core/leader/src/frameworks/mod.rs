//! Frameworks: their event streams, their subscriptions, and how they end.

pub(crate) mod catch_up;
pub(crate) mod removal;
pub(crate) mod sessions;
pub(crate) mod subscribe;
mod suppress;
mod teardown;
mod update;
