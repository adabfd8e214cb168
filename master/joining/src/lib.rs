//! How a master joins the quorum with a token, without an ID of its own choosing.
//!
//! ```text
//!   new master                              leader
//!     startup: has it an ID? ── no ──► request ── JoinQuorum ──► admission: claims the token,
//!                                         ▼                        adds the member
//!                                     assignment, on disk
//!     progress: reports how far the join is
//!     newcomer: decides when `/ready` first succeeds
//! ```
//!
//! Every step can be repeated, so a crash on either side only delays the join. Once the member is
//! added, the log finishes the change under any leader. The log also brings the cluster's settings.
//!
//! `watch` restarts a running master whose machine has another `address`, or which is `returning`
//! after an eviction. The leader checks both kinds of request in `permit`.

mod address;
mod admission;
mod assignment;
mod newcomer;
mod permit;
mod progress;
mod request;
mod returning;
mod service;
mod startup;
mod watch;

pub use request::join;
pub use service::{Joining, start};
pub use startup::find_place;
pub use watch::{Restart, Watch};
