//! An entry of a job's `files`.

use std::fmt;

use caprock_model::Invalid;
use schemars::JsonSchema;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use super::fields::Either;
use super::options::Template;

/// A file: its text, or a map with one of `text`, `secret` and `template`, and optionally `mode`.
#[derive(Clone, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(inline, with = "Either<String, LongForms<'_>>")]
pub struct File {
    pub contents: Contents,
    pub mode: Option<FileMode>,
}

/// The source of a file's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    Text(String),
    Secret(String),
    Template(String),
}

impl From<Contents> for File {
    fn from(contents: Contents) -> Self {
        let mode = None;
        Self { contents, mode }
    }
}

type LongForms<'a> =
    Either<Either<SecretFile<'a>, Template<'a>>, Either<TextFile<'a>, TemplateFile<'a>>>;

/// The contents of a secret.
#[derive(Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SecretFile<'a> {
    /// The secret that holds the contents.
    secret: &'a str,
    /// The permissions in octal, such as "0440".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mode: Option<String>,
}

/// A file with text and permissions.
#[derive(Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TextFile<'a> {
    /// The contents, as they are written.
    text: &'a str,
    /// The permissions in octal, such as "0755".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mode: Option<String>,
}

/// A file with a template and permissions.
#[derive(Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TemplateFile<'a> {
    /// Text with placeholders such as `{{ port.http }}` or `{{ secret.NAME }}`.
    template: &'a str,
    /// The permissions in octal, such as "0755".
    mode: String,
}

impl Serialize for File {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match (&self.contents, self.mode.map(String::from)) {
            (Contents::Text(text), None) => text.serialize(to),
            (Contents::Text(text), mode) => TextFile { text, mode }.serialize(to),
            (Contents::Secret(secret), mode) => SecretFile { secret, mode }.serialize(to),
            (Contents::Template(template), None) => Template::of(template).serialize(to),
            (Contents::Template(template), Some(mode)) => {
                TemplateFile { template, mode }.serialize(to)
            }
        }
    }
}

impl<'de> Deserialize<'de> for File {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct LongForm {
            text: Option<String>,
            secret: Option<String>,
            template: Option<String>,
            mode: Option<FileMode>,
        }
        struct AnyForm;
        impl<'de> Visitor<'de> for AnyForm {
            type Value = File;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "the text of the file in quotes or after '|', {secret: NAME} or \
                     {template: TEXT}",
                )
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<File, E> {
                Ok(Contents::Text(text.to_owned()).into())
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<File, A::Error> {
                let long = LongForm::deserialize(MapAccessDeserializer::new(map))?;
                let contents = match (long.text, long.secret, long.template) {
                    (Some(text), None, None) => Contents::Text(text),
                    (None, Some(name), None) => Contents::Secret(name),
                    (None, None, Some(text)) => Contents::Template(text),
                    _ => {
                        let text = "set exactly one of 'text', 'secret' and 'template'";
                        return Err(A::Error::custom(text));
                    }
                };
                let mode = long.mode;
                Ok(File { contents, mode })
            }
        }
        deserializer.deserialize_any(AnyForm)
    }
}

/// The permissions of a file. They are text, because formats disagree on the base of `0755`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct FileMode(pub(crate) u16);

impl From<FileMode> for u32 {
    fn from(FileMode(bits): FileMode) -> Self {
        bits.into()
    }
}

impl From<FileMode> for String {
    fn from(FileMode(bits): FileMode) -> Self {
        format!("{bits:04o}")
    }
}

impl TryFrom<String> for FileMode {
    type Error = Invalid;

    fn try_from(text: String) -> Result<Self, Invalid> {
        let digits = text.strip_prefix("0o").or(text.strip_prefix('0'));
        // The decimal forms of the usual modes, such as 420 for 0644, fail this test.
        match digits.unwrap_or(&text).as_bytes() {
            digits @ [b'4'..=b'7', b'0' | b'4'..=b'7', b'0' | b'4'..=b'7'] => {
                let append = |bits, digit: &u8| bits * 8 + u16::from(digit - b'0');
                Ok(Self(digits.iter().fold(0, append)))
            }
            _ => Err(Invalid(format!(
                "invalid mode '{text}': write three octal digits, such as 0755 or 0600, that let \
                 the owner and everybody with another permission read the file"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_is_octal_and_has_no_special_bits() {
        let parse = |text: &str| FileMode::try_from(text.to_owned()).ok();
        for text in ["755", "0755", "0o755"] {
            assert_eq!(parse(text), Some(FileMode(0o755)), "{text}");
        }
        let decimal = [
            "256", "288", "292", "384", "416", "420", "448", "493", "511",
        ];
        for text in decimal.into_iter().chain(["4755", "0044", "+x", "75", ""]) {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
