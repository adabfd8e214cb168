//! The store of workspaces and results. Every master keeps the chunks of all trees that its
//! registry records, as files beside the Raft log. `caprock-store-core` has the rules.
//!
//! ```text
//!   client, agent ──► leader: upload ──► shelf ──► files
//!                               └──► peers ──► followers' shelves
//!                     leader: commit ──► a majority holds it ──► the runner records it
//!   client, agent ◄── any master: read ◄── shelf, or else peers
//!   every master: chores fetch what is recorded, delete the rest, and check the files
//! ```
//!
//! Nothing here runs in the event loop or on the Raft threads, and files are used only on blocking
//! threads. `slots` bound the chunks in memory.
//!
//! Reading order: `store`, `shelf`, `files`, `upload`, `commit`, `read`, `peers`, `chores`;
//! `archive` accepts a plain tar, and [`grpc`] serves agents and other masters. `copies` judges
//! who holds what, `bucket` moves chunks to S3, and `backups` makes space for theirs.

mod archive;
mod backups;
mod bucket;
mod chores;
mod commit;
mod copies;
mod error;
mod files;
pub mod grpc;
mod peers;
mod read;
mod shelf;
mod slots;
mod store;
mod upload;
mod usage;

pub use chores::start;
pub use error::StoreError;
pub use store::{Report, Store};
