//! The store of workspaces and results. Every master keeps the chunks of all trees that its
//! registry records, as files beside the Raft log. `caprock-store-core` has the rules.
//!
//! ```text
//!   client, agent ──► leader: admission ──► upload ──► shelf ──► files, packs
//!                                             └──► peers ──► followers' shelves
//!                     leader: commit ──► a majority holds it ──► the runner records it
//!   client, agent ◄── any master: read ◄── shelf, or else peers
//!   every master: chores fetch what is recorded; upkeep deletes the rest, and checks the files
//! ```
//!
//! Nothing here runs in the event loop or on the Raft threads, and files are used only on blocking
//! threads. `slots` bound the chunks in memory.
//!
//! Reading order: `store`, `shelf`, `files`, `packs`, `directory`, `admission`, `upload`, `commit`,
//! `hold`, `read`, `peers`, `chores`, `upkeep`; `archive` accepts a plain tar, and [`grpc`] serves
//! agents and other masters. `copies` and `newcomer` judge who holds what, `bucket` moves chunks to
//! S3, and `backups` makes space for theirs.

mod admission;
mod archive;
mod backups;
mod bucket;
mod chores;
mod commit;
mod copies;
mod directory;
mod error;
mod files;
pub mod grpc;
mod hold;
mod newcomer;
mod packs;
mod peers;
mod read;
mod shelf;
mod slots;
mod store;
mod upkeep;
mod upload;
mod usage;

pub use chores::start;
pub use directory::inherit;
pub use error::StoreError;
pub use store::{Report, Store};
