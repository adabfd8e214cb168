//! Job fields that can be written in a short or a long form.

use std::borrow::Cow;
use std::fmt;

use caprock_model::Resources;
use schemars::JsonSchema;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use super::{Megabytes, fields};

/// A file or archive to download into the sandbox: a URI, or a map with `uri` and optionally
/// `executable`, `sha256` and `destination`.
#[derive(Clone, Debug, Default, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Fetch {
    /// The URI of a file or an archive.
    pub uri: String,
    /// Makes the file executable.
    #[schemars(default)]
    pub executable: bool,
    /// The task fails unless the file has this checksum.
    #[schemars(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// The file in the sandbox, or a directory if it ends with '/'.
    #[schemars(skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
}

impl From<String> for Fetch {
    fn from(uri: String) -> Self {
        Self {
            uri,
            ..Self::default()
        }
    }
}

impl Serialize for Fetch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !self.executable && self.sha256.is_none() && self.destination.is_none() {
            return serializer.serialize_str(&self.uri);
        }
        let mut fields = serializer.serialize_struct("Fetch", 4)?;
        fields.serialize_field("uri", &self.uri)?;
        fields.serialize_field("executable", &self.executable)?;
        if let Some(sha256) = &self.sha256 {
            fields.serialize_field("sha256", sha256)?;
        }
        if let Some(destination) = &self.destination {
            fields.serialize_field("destination", destination)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Fetch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Long {
            uri: String,
            #[serde(default)]
            executable: bool,
            sha256: Option<String>,
            destination: Option<String>,
        }
        struct Either;
        impl<'de> Visitor<'de> for Either {
            type Value = Fetch;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "a URI, or {uri: URI, destination: PATH, executable: true, sha256: SUM}",
                )
            }

            fn visit_str<E: Error>(self, uri: &str) -> Result<Fetch, E> {
                Ok(uri.to_owned().into())
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Fetch, A::Error> {
                let Long {
                    uri,
                    executable,
                    sha256,
                    destination,
                } = Long::deserialize(MapAccessDeserializer::new(map))?;
                Ok(Fetch {
                    uri,
                    executable,
                    sha256,
                    destination,
                })
            }
        }
        deserializer.deserialize_any(Either)
    }
}

/// Text that is filled in when a task starts.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Template<'a> {
    /// Text with placeholders such as `{{ port.http }}` or `{{ secret.NAME }}`.
    template: Cow<'a, str>,
}

impl<'a> Template<'a> {
    pub fn of(text: &'a str) -> Self {
        let template = text.into();
        Self { template }
    }
}

/// The value of an environment variable or of an argument: text, or `{template: TEXT}`.
#[derive(Clone, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(inline, with = "fields::Either<String, Template<'_>>")]
pub enum Variable {
    Text(String),
    Template(String),
}

impl Variable {
    /// Returns the value as it is written.
    pub fn text(&self) -> &str {
        match self {
            Self::Text(text) | Self::Template(text) => text,
        }
    }
}

impl From<String> for Variable {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl Serialize for Variable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => text.serialize(serializer),
            Self::Template(text) => Template::of(text).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Variable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either;
        impl<'de> Visitor<'de> for Either {
            type Value = Variable;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a value in quotes, or {template: TEXT}")
            }

            fn visit_unit<E: Error>(self) -> Result<Variable, E> {
                self.visit_str("")
            }

            fn visit_bool<E: Error>(self, value: bool) -> Result<Variable, E> {
                Ok(value.to_string().into())
            }

            fn visit_i64<E: Error>(self, value: i64) -> Result<Variable, E> {
                Ok(value.to_string().into())
            }

            fn visit_u64<E: Error>(self, value: u64) -> Result<Variable, E> {
                Ok(value.to_string().into())
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Variable, E> {
                Ok(Variable::Text(text.to_owned()))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Variable, A::Error> {
                let long = Template::deserialize(MapAccessDeserializer::new(map))?;
                Ok(Variable::Template(long.template.into_owned()))
            }
        }
        deserializer.deserialize_any(Either)
    }
}

/// A persistent volume, which has `name` and `size`, a directory of the host, or an empty
/// directory that a task shares with its sidecars.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[serde(expecting = "{name: NAME, path: PATH, size: SIZE}, or {host_path: PATH, path: PATH}")]
pub struct Volume {
    /// The path in the sandbox, or the absolute path in the container.
    pub path: String,
    /// Identifies a persistent volume across the versions of a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The size of a persistent volume, in MB or with a unit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<Megabytes>,
    /// An existing absolute path on the agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_path: Option<String>,
    /// Prevents writes to a directory of the host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
}

/// The part of a role's resources that a job may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", rename_all = "lowercase")]
#[schemars(inline, !try_from)]
pub enum Pool {
    Reserved,
    Unreserved,
}

/// A value that names no [`Pool`].
#[derive(Debug, thiserror::Error)]
#[error("invalid resource pool '{0}': write reserved or unreserved")]
pub struct InvalidPool(String);

impl TryFrom<String> for Pool {
    type Error = InvalidPool;

    fn try_from(text: String) -> Result<Self, InvalidPool> {
        match text.as_str() {
            "reserved" => Ok(Self::Reserved),
            "unreserved" => Ok(Self::Unreserved),
            _ => Err(InvalidPool(text)),
        }
    }
}

impl Pool {
    /// Returns the resources that belong to this pool.
    pub fn select(self, resources: &Resources) -> Resources {
        resources.filter(|entry| self.includes(entry))
    }

    pub fn includes(self, entry: &caprock_model::Resource) -> bool {
        entry.is_unreserved() == (self == Self::Unreserved)
    }
}

/// The number of a named port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    /// Any free port of the agent, written `auto` or 0.
    Auto,
    Fixed(u16),
}

impl Port {
    /// Returns the number, if it is fixed.
    pub fn fixed(self) -> Option<u16> {
        match self {
            Self::Auto => None,
            Self::Fixed(number) => Some(number),
        }
    }
}

impl From<u16> for Port {
    fn from(number: u16) -> Self {
        match number {
            0 => Self::Auto,
            _ => Self::Fixed(number),
        }
    }
}

impl Serialize for Port {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Auto => serializer.serialize_str("auto"),
            Self::Fixed(number) => serializer.serialize_u16(*number),
        }
    }
}

impl<'de> Deserialize<'de> for Port {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Number;
        impl Visitor<'_> for Number {
            type Value = Port;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a port number, or auto")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Port, E> {
                match text.parse::<u16>() {
                    Ok(number) => Ok(number.into()),
                    Err(_) if text == "auto" => Ok(Port::Auto),
                    Err(_) => Err(E::custom(format!(
                        "invalid port '{text}': expected a number up to 65535, or auto"
                    ))),
                }
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<Port, E> {
                self.visit_str(&number.to_string())
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<Port, E> {
                self.visit_str(&number.to_string())
            }
        }
        deserializer.deserialize_any(Number)
    }
}
