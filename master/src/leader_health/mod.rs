//! Leader health: a leader whose disk or event loop is too slow transfers leadership if another
//! member is much faster.
//!
//! ```text
//!   log: time of each fsync ─────┐
//!   driver: delay of each probe ─┴► Reading ──► policy ──► ask the others ──► policy ──► transfer
//! ```
//!
//! Reading order: `policy` and `delays` (decide, without I/O), `measure`, `monitor` (acts).

mod delays;
mod measure;
mod monitor;
mod policy;

pub use measure::{Health, probe};
pub use monitor::monitor;
pub use policy::Limits;
