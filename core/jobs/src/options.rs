//! Job fields that can be written in a short or a long form.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

/// A file or archive to download into the sandbox: a URI, or `{uri: URI, executable: true}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetch {
    pub uri: String,
    pub executable: bool,
}

impl From<String> for Fetch {
    fn from(uri: String) -> Self {
        let executable = false;
        Self { uri, executable }
    }
}

impl Serialize for Fetch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !self.executable {
            return serializer.serialize_str(&self.uri);
        }
        let mut fields = serializer.serialize_struct("Fetch", 2)?;
        fields.serialize_field("uri", &self.uri)?;
        fields.serialize_field("executable", &true)?;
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
        }
        struct Either;
        impl<'de> Visitor<'de> for Either {
            type Value = Fetch;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a URI, or {uri: URI, executable: true}")
            }

            fn visit_str<E: Error>(self, uri: &str) -> Result<Fetch, E> {
                Ok(uri.to_owned().into())
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Fetch, A::Error> {
                let Long { uri, executable } = Long::deserialize(MapAccessDeserializer::new(map))?;
                Ok(Fetch { uri, executable })
            }
        }
        deserializer.deserialize_any(Either)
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
    /// The number, if it is fixed.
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
