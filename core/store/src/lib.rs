//! The rules of the store for workspaces and results: what fits, when a tree is durable, what a
//! master fetches, and what it deletes. `caprock-master-store` applies them to files and peers.
//!
//! ```text
//!   upload    find_missing ──► admit ──► stored
//!   commit    check ──► begin_hold ──► a majority holds ──► the runner records ──► end_hold
//!   always    changes ──► set_recorded ──► unread_trees, missing ──► set_manifest, stored
//!   cleanup   the registry is current ──► changes ──► sweep ──► take_garbage
//! ```
//!
//! Reading order: [`Key`], [`Ledger`], [`changes`], [`is_majority`], [`disk`].

pub mod disk;
mod faults;
mod key;
mod ledger;
mod majority;
mod records;

pub use key::Key;
pub use ledger::{Full, HOLD, HOLD_USABLE, Ledger, Needed, Place, Unusable, charge};
pub use majority::{Seat, is_majority};
pub use records::changes;
