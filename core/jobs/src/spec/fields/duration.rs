//! Durations: `90s`, `1h30m`, `2 hours`, `01:30:00`.

use std::fmt;

use caprock_model::{DurationMs, Invalid, parse_duration};
use serde::de::{Deserialize, Deserializer, Error, Visitor};
use serde::{Serialize, Serializer};

/// A duration. The unit is required, because other schedulers disagree about the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub DurationMs);

impl Span {
    /// Returns a duration of whole seconds.
    pub const fn secs(seconds: i64) -> Self {
        Self(DurationMs::from_secs(seconds))
    }

    /// Parses `90s`, `1.5h`, `1h30m`, `2 hours`, `01:30:00` and Slurm's `1-12:00:00`.
    ///
    /// # Errors
    /// The text is not a duration, is ambiguous, or is negative.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let text = text.trim();
        if text.starts_with('-') {
            return Err(Invalid(format!("duration '{text}' is negative")));
        }
        if text.matches(':').count() == 1 {
            return Err(Invalid(format!(
                "duration '{text}' could mean hours or minutes: write it with units, such as \
                 1h30m, or as HH:MM:SS"
            )));
        }
        let parsed = match text.contains(':') {
            true => clock_time(text),
            false => sum_of_terms(text),
        };
        parsed.map(Self).ok_or_else(|| {
            Invalid(format!(
                "invalid duration '{text}': write a number with a unit, such as 90s, 10m, 1h30m \
                 or 2d, or HH:MM:SS"
            ))
        })
    }
}

/// Parses `[DAYS-]HH:MM:SS`.
fn clock_time(text: &str) -> Option<DurationMs> {
    let (days, time) = text.split_once('-').unwrap_or(("0", text));
    let parts = std::iter::once(days).chain(time.split(':'));
    let parts = parts.map(|part| part.parse::<u32>().ok().map(f64::from));
    let [days, hours, minutes, seconds] = parts.collect::<Option<Vec<f64>>>()?[..] else {
        return None;
    };
    let total = ((days * 24.0 + hours) * 60.0 + minutes) * 60.0 + seconds;
    DurationMs::from_seconds_f64(total).filter(|_| minutes < 60.0 && seconds < 60.0)
}

/// Parses one or more terms of a number and a unit.
fn sum_of_terms(mut rest: &str) -> Option<DurationMs> {
    let mut total = None;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        let end = tail.find(|c: char| !c.is_alphabetic());
        let (unit, tail) = tail.split_at(end.unwrap_or(tail.len()));
        // A capital M means months in systemd and minutes in ISO 8601.
        if unit == "M" || number.contains('-') {
            return None;
        }
        let unit = unit.to_lowercase();
        let unit = match unit.trim_end_matches('s') {
            "millisecond" => "ms",
            "second" => "s",
            "minute" => "m",
            "hour" => "h",
            _ => &unit,
        };
        let term = parse_duration(&format!("{}{unit}", number.trim())).ok()?;
        total = Some(total.unwrap_or(DurationMs::ZERO) + term);
        rest = tail.trim_start();
    }
    // The sum must stay within the range in which it can be parsed again.
    total.filter(|total| DurationMs::from_seconds_f64(total.seconds_f64()).is_some())
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ms = self.0.0;
        match ms % 1000 {
            0 => serializer.collect_str(&format_args!("{}secs", ms / 1000)),
            _ => serializer.collect_str(&format_args!("{ms}ms")),
        }
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;
        impl Visitor<'_> for Text {
            type Value = Span;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration with its unit, such as 90s, 10m or 1h30m")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Span, E> {
                Span::parse(text).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(Text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_of_other_schedulers_are_accepted_and_round_trip() {
        for (text, ms) in [
            ("90s", 90_000),
            ("1500ms", 1_500),
            ("1.5h", 5_400_000),
            ("1h30m", 5_400_000),
            ("1h 30min", 5_400_000),
            ("01:30:00", 5_400_000),
            ("48:00:00", 172_800_000),
            ("1-12:00:00", 129_600_000),
            ("2 hours", 7_200_000),
            ("30 Minutes", 1_800_000),
            ("1 day", 86_400_000),
        ] {
            let span = Span::parse(text).unwrap();
            assert_eq!(span.0.0, ms, "{text}");
            let json = serde_json::to_string(&span).unwrap();
            assert_eq!(serde_json::from_str::<Span>(&json).unwrap(), span);
        }
    }

    #[test]
    fn ambiguous_and_invalid_durations_are_rejected() {
        let error = serde_json::from_str::<Span>("90").unwrap_err().to_string();
        assert!(error.contains("with its unit, such as 90s"), "{error}");
        assert!(Span::parse("1:30").unwrap_err().0.contains("could mean"));
        let too_long = "15000w15000w";
        for text in [
            "", "90", "-5s", "1h-5m", "1h30", "1M", "1,5h", "0:90:00", "h", too_long,
        ] {
            assert!(Span::parse(text).is_err(), "{text}");
        }
    }
}
