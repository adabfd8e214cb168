//! Wall-clock time and durations in milliseconds, and how people and Mesos write durations.

use core::time::Duration;
use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};

use caprock_proto::mesos::v1::{DurationInfo, TimeInfo};
use schemars::JsonSchema;

/// A wall-clock time in milliseconds since the Unix epoch, as read by some process.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Millis(pub i64);

/// A length of time in milliseconds.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline)]
pub struct DurationMs(pub i64);

const NANOS_PER_MILLI: i64 = 1_000_000;

impl Millis {
    /// Returns the seconds since the Unix epoch, as Mesos reports time in JSON and in task
    /// statuses.
    pub fn seconds_f64(self) -> f64 {
        self.0 as f64 / 1000.0
    }

    /// Converts seconds since the Unix epoch, clamping values that are out of range.
    pub fn from_seconds_f64(seconds: f64) -> Self {
        Self((seconds * 1000.0).round() as i64)
    }

    /// Returns the time since `earlier`, or zero if `earlier` is in the future.
    pub fn since(self, earlier: Millis) -> DurationMs {
        DurationMs(self.0.saturating_sub(earlier.0).max(0))
    }

    /// Converts the time to its protobuf message.
    pub fn to_proto(self) -> TimeInfo {
        TimeInfo {
            nanoseconds: self.0.saturating_mul(NANOS_PER_MILLI),
        }
    }
}

impl From<&TimeInfo> for Millis {
    fn from(time: &TimeInfo) -> Self {
        Self(time.nanoseconds.div_euclid(NANOS_PER_MILLI))
    }
}

impl DurationMs {
    /// The zero duration.
    pub const ZERO: DurationMs = DurationMs(0);

    /// Creates a duration from whole seconds.
    pub const fn from_secs(seconds: i64) -> Self {
        Self(seconds.saturating_mul(1000))
    }

    /// Converts seconds, or returns `None` for NaN or for more than the 292 years that fit in 64
    /// bits of nanoseconds (Mesos: stout/duration.hpp).
    pub fn from_seconds_f64(seconds: f64) -> Option<Self> {
        const MAX_SECONDS: f64 = i64::MAX as f64 / 1e9;
        let fits = seconds.is_finite() && seconds.abs() < MAX_SECONDS;
        fits.then(|| Self((seconds * 1000.0).round() as i64))
    }

    /// Returns the duration in seconds.
    pub fn seconds_f64(self) -> f64 {
        self.0 as f64 / 1000.0
    }

    /// Drops the digits of a measured time that would only distract a reader.
    #[must_use]
    pub fn rounded(self) -> Self {
        let step = match self.0.unsigned_abs() {
            ..1_000 => 1,
            1_000..60_000 => 100,
            _ => 1_000,
        };
        let half = self.0.signum() * (step / 2);
        Self(self.0.saturating_add(half) / step * step)
    }

    /// Converts the duration to its protobuf message.
    pub fn to_proto(self) -> DurationInfo {
        DurationInfo {
            nanoseconds: self.0.saturating_mul(NANOS_PER_MILLI),
        }
    }
}

impl From<Duration> for DurationMs {
    fn from(duration: Duration) -> Self {
        Self(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
    }
}

impl From<&DurationInfo> for DurationMs {
    fn from(duration: &DurationInfo) -> Self {
        Self(duration.nanoseconds.div_euclid(NANOS_PER_MILLI))
    }
}

impl Add<DurationMs> for Millis {
    type Output = Millis;

    fn add(self, duration: DurationMs) -> Millis {
        Millis(self.0.saturating_add(duration.0))
    }
}

impl AddAssign<DurationMs> for Millis {
    fn add_assign(&mut self, duration: DurationMs) {
        *self = *self + duration;
    }
}

impl Sub<DurationMs> for Millis {
    type Output = Millis;

    fn sub(self, duration: DurationMs) -> Millis {
        Millis(self.0.saturating_sub(duration.0))
    }
}

impl Sub<Millis> for Millis {
    type Output = DurationMs;

    fn sub(self, earlier: Millis) -> DurationMs {
        DurationMs(self.0.saturating_sub(earlier.0))
    }
}

impl Add for DurationMs {
    type Output = DurationMs;

    fn add(self, other: DurationMs) -> DurationMs {
        DurationMs(self.0.saturating_add(other.0))
    }
}

impl Sub for DurationMs {
    type Output = DurationMs;

    fn sub(self, other: DurationMs) -> DurationMs {
        DurationMs(self.0.saturating_sub(other.0))
    }
}

impl SubAssign for DurationMs {
    fn sub_assign(&mut self, other: DurationMs) {
        *self = *self - other;
    }
}

/// Writes the duration for a message, as a person would: `200ms`, `1.5s` or `1h 30m`. The text is
/// exact, so two limits that differ never look the same.
impl fmt::Display for DurationMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let ms = self.0.unsigned_abs();
        if (1..1_000).contains(&ms) {
            return f.pad(&format!("{sign}{ms}ms"));
        }
        let minutes = ms / 60_000;
        let terms = [
            (minutes / 1_440, 'd'),
            (minutes / 60 % 24, 'h'),
            (minutes % 60, 'm'),
        ];
        let terms = terms.into_iter().filter(|(count, _)| *count > 0);
        let mut terms = Vec::from_iter(terms.map(|(count, unit)| format!("{count}{unit}")));
        let rest = ms % 60_000;
        if rest > 0 || terms.is_empty() {
            terms.push(format!("{}s", rest as f64 / 1_000.0));
        }
        f.pad(&format!("{sign}{}", terms.join(" ")))
    }
}

/// Mesos' units from one millisecond up, with their lengths in milliseconds.
const UNITS: [(&str, i64); 6] = [
    ("ms", 1),
    ("secs", 1_000),
    ("mins", 60_000),
    ("hrs", 3_600_000),
    ("days", 86_400_000),
    ("weeks", 604_800_000),
];

/// Writes a duration as Mesos does: in the largest unit that is not above the value, or
/// in the next smaller one if only that gives a whole number (Mesos: stout/duration.hpp).
/// This form is for programs, such as executors. A message uses `Display`.
pub fn format_duration(duration: DurationMs) -> String {
    let value = duration.0;
    if value == 0 {
        return "0ns".to_owned();
    }
    let magnitude = value.unsigned_abs();
    let fits = |&(_, length): &(&str, i64)| length.unsigned_abs() <= magnitude;
    let at = UNITS.iter().rposition(fits).unwrap_or(0);
    let (unit, length) = UNITS[at];
    if value % length == 0 {
        return format!("{}{unit}", value / length);
    }
    if at > 0 && value % UNITS[at - 1].1 == 0 {
        let (unit, length) = UNITS[at - 1];
        return format!("{}{unit}", value / length);
    }
    format!("{}{unit}", value as f64 / length as f64)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::parse_duration;

    #[test]
    fn durations_are_formatted_as_in_mesos() {
        for (ms, text) in [
            (0, "0ns"),
            (200, "200ms"),
            (5_000, "5secs"),
            (1_500, "1500ms"),
            (60_000, "1mins"),
            (90_000, "90secs"),
            (604_800_000, "1weeks"),
            (864_000_000, "10days"),
            (-5_000, "-5secs"),
        ] {
            assert_eq!(format_duration(DurationMs(ms)), text);
        }
        // The duration is neither whole minutes nor whole seconds, so it is a fraction of the
        // larger unit.
        assert_eq!(format_duration(DurationMs(60_006)), "1.0001mins");
    }

    #[test]
    fn durations_in_messages_are_written_as_people_do() {
        for (ms, text) in [
            (0, "0s"),
            (200, "200ms"),
            (1_500, "1.5s"),
            (60_000, "1m"),
            (600_500, "10m 0.5s"),
            (5_400_000, "1h 30m"),
            (7_202_000, "2h 2s"),
            (86_401_000, "1d 1s"),
            (864_000_000, "10d"),
            (-90_000, "-1m 30s"),
        ] {
            assert_eq!(DurationMs(ms).to_string(), text);
        }
    }

    #[test]
    fn measured_times_are_rounded() {
        for (ms, text) in [
            (999, "999ms"),
            (1_234, "1.2s"),
            (59_990, "1m"),
            (60_400, "1m"),
        ] {
            assert_eq!(DurationMs(ms).rounded().to_string(), text);
        }
        assert_eq!(DurationMs::from(Duration::MAX), DurationMs(i64::MAX));
    }

    #[test]
    fn timestamps_support_conversion_and_arithmetic() {
        let now = Millis(1_500);
        assert_eq!(now + DurationMs::from_secs(2), Millis(3_500));
        assert_eq!(now.since(Millis(2_000)), DurationMs::ZERO);
        assert_eq!(now.seconds_f64(), 1.5);
        assert_eq!(Millis::from(&now.to_proto()), now);
        assert_eq!(DurationMs::from_seconds_f64(f64::NAN), None);
        assert_eq!(DurationMs::from_seconds_f64(1e10), None);
        assert_eq!(DurationMs::from_seconds_f64(0.25), Some(DurationMs(250)));
    }

    proptest! {
        #[test]
        fn durations_in_messages_can_be_typed_back(ms in 0i64..100_000_000_000) {
            prop_assert_eq!(parse_duration(&DurationMs(ms).to_string()), Ok(DurationMs(ms)));
        }

        #[test]
        fn formatted_durations_round_trip(seconds in 0i64..100_000_000) {
            let duration = DurationMs::from_secs(seconds);
            prop_assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        }
    }
}
