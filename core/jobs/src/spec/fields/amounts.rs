//! Numbers and amounts of resources: `3`, `500m`, `512`, `2Gi`.

use std::fmt;
use std::str::FromStr;

use caprock_model::Invalid;
use caprock_model::units::{parse_cpus, parse_megabytes};
use serde::de::{Deserialize, Deserializer, Error, Visitor};
use serde::{Serialize, Serializer};

/// Passes a number or a string to a parser as text.
struct Scalar<T> {
    expected: &'static str,
    parse: fn(&str) -> Result<T, Invalid>,
}

impl<T> Visitor<'_> for Scalar<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        (self.parse)(text.trim()).map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}

/// Deserializes a whole number, with or without quotes.
pub(crate) fn number<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr,
{
    deserializer.deserialize_any(Scalar {
        expected: "a whole number, such as 3",
        parse: |text| {
            let invalid = |_| format!("invalid number '{text}': write a whole number, such as 3");
            Ok(text.parse().map_err(invalid)?)
        },
    })
}

/// Deserializes a number of CPUs; see [`parse_cpus`].
pub(crate) fn cpus<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    deserializer.deserialize_any(Scalar {
        expected: "a number of CPUs, such as 2, 0.5 or 500m",
        parse: parse_cpus,
    })
}

/// An amount of memory or disk space in MB. As in Mesos, an MB has 1,048,576 bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub struct Megabytes(pub f64);

impl Megabytes {
    /// Parses a size with [`parse_megabytes`].
    ///
    /// # Errors
    /// The text is not a size.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        parse_megabytes(text).map(Self)
    }
}

impl Serialize for Megabytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(self.0)
    }
}

impl<'de> Deserialize<'de> for Megabytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Scalar {
            expected: "an amount such as 512 (MB) or 2GB",
            parse: Self::parse,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_may_be_quoted_and_must_fit_their_field() {
        fn read<T: FromStr>(text: &str) -> Option<T> {
            let mut deserializer = serde_json::Deserializer::from_str(text);
            number(&mut deserializer).ok()
        }
        assert_eq!(read::<u32>("\"5\""), Some(5));
        assert_eq!(read::<u32>("2.0"), Some(2));
        assert_eq!(read::<i32>("-3"), Some(-3));
        for text in ["-1", "1.5", "\"many\"", "true", "4294967296"] {
            assert!(read::<u32>(text).is_none(), "{text}");
        }
    }

    #[test]
    fn megabytes_are_numbers_or_have_a_unit() {
        for (text, mb) in [
            ("512", 512.0),
            ("1.5", 1.5),
            ("\"512 MB\"", 512.0),
            ("\"512Mi\"", 512.0),
            ("\"1Gi\"", 1024.0),
            ("\"2GB\"", 2048.0),
        ] {
            let read: Megabytes = serde_json::from_str(text).unwrap();
            assert_eq!(read.0, mb, "{text}");
        }
        for text in [
            "\"much\"",
            "\"2 parsecs\"",
            "\"\"",
            "\"-1\"",
            "\"1,024\"",
            "true",
        ] {
            assert!(serde_json::from_str::<Megabytes>(text).is_err(), "{text}");
        }
    }
}
