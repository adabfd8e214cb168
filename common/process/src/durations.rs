//! Parses durations into the standard library's type, which the crates under `core/` only convert.

use std::time::Duration;

use caprock_model::units::{parse_duration, parse_duration_or};
use caprock_model::{DurationMs, Invalid};

/// Parses a duration, which needs a unit.
pub fn duration(text: &str) -> Result<Duration, Invalid> {
    parse_duration(text).map(convert)
}

/// Parses a duration, or a number of minutes.
pub fn duration_or_minutes(text: &str) -> Result<Duration, Invalid> {
    parse_duration_or(text, "m").map(convert)
}

/// Parses a duration, or a number of seconds.
pub fn duration_or_seconds(text: &str) -> Result<Duration, Invalid> {
    parse_duration_or(text, "s").map(convert)
}

/// Parses a duration, or a number of milliseconds.
pub fn duration_or_ms(text: &str) -> Result<Duration, Invalid> {
    parse_duration_or(text, "ms").map(convert)
}

/// A parsed duration is never negative.
fn convert(DurationMs(ms): DurationMs) -> Duration {
    Duration::from_millis(ms.unsigned_abs())
}
