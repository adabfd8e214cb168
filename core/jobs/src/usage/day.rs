//! Calendar days in UTC.

use std::fmt;
use std::str::FromStr;

use caprock_model::Millis;
use chrono::{DateTime, NaiveDate, NaiveTime};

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
        let time = DateTime::from_timestamp_millis(self.start().0).unwrap_or_default();
        time.date_naive().fmt(f)
    }
}

impl FromStr for Day {
    type Err = InvalidDay;

    fn from_str(text: &str) -> Result<Self, InvalidDay> {
        let date = text.parse::<NaiveDate>().ok();
        let start = date.map(|date| date.and_time(NaiveTime::MIN).and_utc().timestamp_millis());
        let day = start.map(|start| Self::of(Millis(start)));
        // This also rejects the dates that `of` has clamped.
        day.filter(|day| day.to_string() == text)
            .ok_or_else(|| InvalidDay(text.to_owned()))
    }
}
