//! Decides whether a master answers a request: who the [`Caller`] is, what it may see and do, when
//! it gets its turn, and whether this member may answer at all.
//!
//! It has no handlers for HTTP and no keys. `caprock-master-keys` verifies bearer tokens, and notes
//! the result in the request.
//!
//! Reading order: `access` (authentication and ACLs; its items are exported here); [`reads`] (the
//! state as a caller sees it); [`revocation`] (streams whose caller loses access); [`admission`]
//! (queues and rate limits); [`leadership`] (answer, forward or redirect).

mod access;
pub mod admission;
pub mod leadership;
pub mod reads;
pub mod revocation;

pub use access::*;
