//! Frameworks: their event streams, subscriptions and removal.

pub(crate) mod catch_up;
pub(crate) mod event_streams;
pub(crate) mod first_subscribe;
pub(crate) mod grace;
mod name;
mod precedence;
pub(crate) mod removal;
pub(crate) mod subscribe;
mod summary;
mod suppress;
mod teardown;
mod update;
