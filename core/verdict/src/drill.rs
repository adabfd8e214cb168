//! The decisions of `caprock cluster drill` and `caprock dev --chaos`.
//!
//! ```text
//!   schedule ──► faults ──► cluster ──► Record (tracks, rounds) ──► Report ──► text, JSON, HTML
//!                                  └──► Census (tasks, updates) ──────┘
//! ```
//!
//! All times are milliseconds since the start of the drill.

mod census;
mod html;
mod record;
mod report;
pub mod schedule;
#[cfg(test)]
mod tests;
mod track;

pub use census::{Census, Life, Task};
pub use record::{Election, Probe, Record, Round, Sighting};
pub use report::{Outcome, Report, RoundReport};
pub use track::Track;

/// Formats a length of time.
pub fn duration(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        _ => format!("{:.1} s", ms as f64 / 1000.0),
    }
}
