//! The decisions of `caprock cluster drill` and `caprock dev --chaos`.
//!
//! ```text
//!   schedule ──► faults ──► cluster ──► Record (tracks, rounds, Roll) ──► Report ──► text, JSON,
//!                                  ├──► Census (tasks, updates) ────────────┤        HTML, JUnit
//!                                  └──► Work (restarts, recoveries) ────────┘
//! ```
//!
//! All times are milliseconds since the start of the drill.

mod census;
mod html;
mod junit;
pub mod outlook;
mod record;
mod report;
mod roll;
pub mod schedule;
#[cfg(test)]
mod tests;
mod track;
mod work;

use caprock_model::DurationMs;

pub use census::{Census, JobTask, Life, Listing, Task};
pub use record::{Election, Persistence, Probe, Record, Round, Sighting};
pub use report::{About, Master, Outcome, Report, RoundReport};
pub use roll::{Attendance, Roll, Stranded};
pub use track::Track;
pub use work::{Progress, Recovery, Tally, Work};

/// Formats a length of time.
pub fn duration(ms: u64) -> String {
    DurationMs(i64::try_from(ms).unwrap_or(i64::MAX))
        .rounded()
        .to_string()
}
