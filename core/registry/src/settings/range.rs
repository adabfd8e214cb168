//! The values that a command may give a numeric setting.
//!
//! A range excludes what is almost certainly a typing mistake, such as `1ms` for `1m`. Flags and
//! stored values may leave it, because tests shorten timers, and no upgrade may stop a master.

use std::fmt;

use caprock_model::parse_duration;
use caprock_model::units::parse_bytes;

/// What the number of a setting measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Duration,
    /// A count or a percentage.
    Number,
    Size,
}

/// Two inclusive bounds, spelled as a user would type them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    pub unit: Unit,
    pub min: &'static str,
    pub max: &'static str,
}

impl Range {
    /// Returns whether a text is a number outside the range. Any other text, such as `auto`, is
    /// left to the parser of the flag.
    pub fn excludes(self, text: &str) -> bool {
        let bounds = self.number(self.min).zip(self.number(self.max));
        (self.number(text).zip(bounds)).is_some_and(|(it, (min, max))| it < min || it > max)
    }

    fn number(self, text: &str) -> Option<i128> {
        match self.unit {
            Unit::Duration => parse_duration(text).ok().map(|it| it.0.into()),
            Unit::Number => text.trim().trim_end_matches('%').parse().ok(),
            Unit::Size => parse_bytes(text).ok().map(i128::from),
        }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.min, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_in_every_spelling() {
        let range = |unit, min, max| Range { unit, min, max };
        for (range, inside, outside) in [
            (
                range(Unit::Duration, "1s", "15m"),
                ["1000ms", "15mins", "00:01:00"],
                ["999ms", "0s", "15m1s"],
            ),
            (
                range(Unit::Number, "0", "100"),
                ["0", "100%", " 50"],
                ["-1", "101%", "500"],
            ),
            (
                range(Unit::Size, "1MB", "1GB"),
                ["1048576", "1 GiB", "auto"],
                ["1023KB", "0", "1025MB"],
            ),
        ] {
            assert_eq!(inside.map(|it| range.excludes(it)), [false; 3], "{range}");
            assert_eq!(outside.map(|it| range.excludes(it)), [true; 3], "{range}");
        }
    }
}
