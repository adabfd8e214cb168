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

pub(crate) mod admission;
mod assignment;
pub(crate) mod comparisons;
mod probation;
pub(crate) mod progress;
mod request;
mod startup;

pub use comparisons::Comparisons;
pub use probation::Probation;
pub use request::join;
pub use startup::find_place;
