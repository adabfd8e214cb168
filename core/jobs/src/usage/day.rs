//! Calendar days in UTC.

use std::fmt;
use std::str::FromStr;

use caprock_model::Millis;
use jiff::SignedDuration;
use jiff::civil::{self, Date};

const FIRST: Date = civil::date(1970, 1, 1);
const DAY_MS: i64 = 24 * 60 * 60 * 1000;
/// 9999-12-31, the last day whose year has four digits.
const LAST: i64 = 2_932_896;

/// A day in UTC, counted from 1970-01-01.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Day(i32);

/// A text that is not a date.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid date '{0}': expected YYYY-MM-DD, in 1970 or later")]
pub struct InvalidDay(String);

impl Day {
    /// Returns the day of a wall-clock time.
    pub fn of(time: Millis) -> Self {
        Self((time.0 / DAY_MS).clamp(0, LAST) as i32)
    }

    pub fn start(self) -> Millis {
        Millis(i64::from(self.0) * DAY_MS)
    }

    /// Moves by a number of days, but not to before 1970.
    pub(super) fn plus(self, days: i32) -> Self {
        Self(self.0.saturating_add(days).max(0))
    }

    pub(super) fn through(self, last: Self) -> impl Iterator<Item = Self> {
        (self.0..=last.0).map(Self)
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let elapsed = SignedDuration::from_millis(self.start().0);
        FIRST.saturating_add(elapsed).fmt(f)
    }
}

impl FromStr for Day {
    type Err = InvalidDay;

    fn from_str(text: &str) -> Result<Self, InvalidDay> {
        let date = text.parse::<Date>().ok();
        let start = date.map(|date| date.duration_since(FIRST).as_secs() * 1000);
        let day = start.map(|start| Self::of(Millis(start)));
        // This also rejects the dates that `of` has clamped.
        day.filter(|day| day.to_string() == text)
            .ok_or_else(|| InvalidDay(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_dates_from_1970_to_9999_are_read() {
        for (text, day) in [
            ("1970-01-01", 0),
            ("2024-02-29", 19_782),
            ("9999-12-31", 2_932_896),
        ] {
            assert_eq!(text.parse(), Ok(Day(day)));
        }
        for text in ["1969-12-31", "2023-02-29", "20240229", "2024-02-29T01:00"] {
            assert!(text.parse::<Day>().is_err(), "{text}");
        }
    }
}
