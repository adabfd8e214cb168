//! The encodings that let a value stand in a URL, a configuration file or a shell command without
//! changing the structure around it.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// All characters except those that RFC 3986 calls unreserved.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// An encoding, written after `|` in a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filter {
    /// Percent-encoding, for any part of a URL.
    Url,
    /// A JSON string with its quotes, which is also a string in YAML and TOML.
    Json,
    /// One word of a POSIX shell, with its quotes.
    Shell,
}

/// A name that is no [`Filter`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no filter '{0}': write url, json or shell")]
pub struct UnknownFilter(String);

impl Filter {
    /// Splits the inside of a placeholder into its name and its filter.
    ///
    /// # Errors
    /// The filter does not exist.
    pub fn split(inside: &str) -> Result<(&str, Option<Self>), UnknownFilter> {
        let Some((name, filter)) = inside.split_once('|') else {
            return Ok((inside.trim(), None));
        };
        let filter = match filter.trim() {
            "url" => Self::Url,
            "json" => Self::Json,
            "shell" => Self::Shell,
            other => return Err(UnknownFilter(super::quote(other))),
        };
        Ok((name.trim(), Some(filter)))
    }

    /// Encodes text.
    pub fn apply(self, value: &str) -> String {
        match self {
            Self::Url => percent_encode(value.as_bytes(), RESERVED).to_string(),
            Self::Json => serde_json::Value::from(value).to_string(),
            Self::Shell => crate::shell::quote(value),
        }
    }

    /// Encodes bytes. Returns `None` if the filter needs UTF-8, and they are not.
    pub fn apply_to_bytes(self, value: &[u8]) -> Option<String> {
        match self {
            Self::Url => Some(percent_encode(value, RESERVED).to_string()),
            Self::Json | Self::Shell => Some(self.apply(str::from_utf8(value).ok()?)),
        }
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Url => "url",
            Self::Json => "json",
            Self::Shell => "shell",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_are_encoded() {
        let value = "a-~ /+=@:%é\"'\\\n";
        for (filter, expected) in [
            (Filter::Url, "a-~%20%2F%2B%3D%40%3A%25%C3%A9%22%27%5C%0A"),
            (Filter::Json, r#""a-~ /+=@:%é\"'\\\n""#),
            (Filter::Shell, "'a-~ /+=@:%é\"'\\''\\\n'"),
        ] {
            assert_eq!(filter.apply(value), expected);
            assert_eq!(filter.apply_to_bytes(value.as_bytes()).unwrap(), expected);
        }
        assert_eq!(Filter::Url.apply_to_bytes(b"\xff\0").unwrap(), "%FF%00");
        assert_eq!(Filter::Json.apply_to_bytes(b"\xff"), None);
    }
}
