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

    /// Parses a duration with [`parse_duration`].
    ///
    /// # Errors
    /// The text is not a duration, is ambiguous, or is negative.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        parse_duration(text).map(Self)
    }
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
