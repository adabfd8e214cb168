//! The rules of the store for workspaces and results: what fits, when a tree is durable, what a
//! master fetches, and what it deletes. `caprock-master-store` applies them to files and peers.
//!
//! ```text
//!   upload    promise ──► to_send ──► admit ──► put
//!   commit    check_sent ──► admit_trees ──► a majority verifies ──► the record ──► end_hold
//!   always    changes ──► set_recorded ──► unread_trees, missing ──► set_manifest, stored
//!   cleanup   the registry is current ──► changes ──► sweep, give_way ──► take_garbage
//! ```
//!
//! Reading order: [`Key`], [`Ledger`], [`keeper`], [`changes`], [`is_majority`], [`disk`].

pub mod bucket;
pub mod disk;
mod faults;
pub mod keeper;
mod key;
mod ledger;
mod majority;
mod records;

pub use key::Key;
pub use ledger::{
    Full, HOLD, HOLD_USABLE, Ledger, Needed, PATIENCE, Place, Room, Unusable, Usage, charge,
};
pub use majority::{Seat, is_majority, room_of_majority};
pub use records::changes;
