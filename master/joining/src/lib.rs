//! How a master joins the quorum with a token, without an ID of its own choosing.
//!
//! ```text
//!   new master                              leader
//!     startup: has it an ID? ── no ──► request ── JoinQuorum ──► admission: claims the token,
//!                                         ▼                        adds the member
//!                                     assignment, on disk
//!     progress ───────────────── CompareSettings ──────────────► comparisons: may it vote?
//!     probation: ends with the first match
//! ```
//!
//! Every step can be repeated, so a crash on either side only delays the join. Once the member is
//! added, the log finishes the change under any leader.

mod admission;
mod assignment;
mod comparisons;
mod probation;
mod progress;
mod request;
mod service;
mod startup;

pub use comparisons::Comparisons;
pub use probation::Probation;
pub use request::join;
pub use service::{Joining, start};
pub use startup::find_place;
