//! Judges a failover test, and renders the result. It observes nothing itself.
//!
//! `caprock cluster drill`, `caprock dev --chaos`, `caprock bench failover` and `caprock-chaos` all
//! express their results as findings, and show them on the same [`page`].
//!
//! Reading order: `finding`, [`checks`], [`page`], [`drill`].

pub mod checks;
pub mod drill;
mod finding;
pub mod page;

pub use finding::{Finding, Status, Verdict};
