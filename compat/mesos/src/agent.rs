//! Lets a master hold a Caprock agent session on behalf of a Mesos agent.
//!
//! ```text
//!   Mesos agent ── libprocess ──► decode ──► Adapter ── session.proto ──► leader
//!               ◄── Outgoing ─────────────── Adapter ◄─ FromMaster ──────
//! ```
//!
//! A Mesos agent differs from a Caprock agent in ways that shape this module. It knows no terms. It
//! repeats a launch or an operation that it receives twice. It aborts on many inconsistent orders.
//!
//! Reading order: `adapter`, `report`, `orders`, `operations`; `decode` and `wire`.

mod adapter;
mod decode;
mod operations;
mod orders;
pub(crate) mod report;
pub mod wire;

#[cfg(test)]
pub(crate) mod tests;

pub use adapter::{Adapter, Effect, Input, Notice};
pub use decode::{BadMessage, FromMesos, Inventory, decode};
pub use orders::ping;
pub use report::{BadReport, Report};
pub use wire::Outgoing;
