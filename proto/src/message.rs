//! The operations on every Mesos API message: strict decoding, and conversion from and to JSON.

use std::fmt::Debug;

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use crate::json::write::Print;
use crate::json::{self, JsonError};
use crate::protobuf::Protobuf;
use crate::required::{Malformed, missing_fields};
use crate::table::Described;
use crate::text::with_utf8;

/// A message of the Mesos API. Implemented for all of them.
pub trait MesosMessage:
    prost::Message + Protobuf + Print + Clone + PartialEq + Debug + Serialize + Described + 'static
{
    /// Decodes a protobuf body. Unlike prost's `decode`, it checks that all required fields of the
    /// message and its submessages are present, and it repairs strings that are not valid UTF-8.
    fn decode_checked(bytes: impl Into<Bytes>) -> Result<Self, DecodeError> {
        let mut bytes: Bytes = bytes.into();
        // Decode first, because decoding limits the nesting depth, which the check for required
        // fields does not.
        let message = match Self::from_protobuf(&bytes) {
            Ok(message) => message,
            Err(error) => {
                bytes = with_utf8(Self::TABLE, &bytes).map_err(|_| error)?.into();
                Self::from_protobuf(&bytes)?
            }
        };
        let missing = missing_fields(Self::TABLE, &bytes)?;
        if missing.is_empty() {
            Ok(message)
        } else {
            Err(DecodeError::MissingFields(missing))
        }
    }

    /// Reads the JSON form of a message, by the rules of Mesos (see [`json`]).
    fn from_json(bytes: &[u8]) -> Result<Self, JsonError> {
        Ok(Self::decode_checked(json::to_wire(Self::TABLE, bytes)?)?)
    }

    /// Reads a message from JSON that has been parsed already.
    fn from_json_value(value: &Value) -> Result<Self, JsonError> {
        let wire = json::read::value_to_wire(Self::TABLE, value)?;
        Ok(Self::decode_checked(wire)?)
    }

    /// Reads a list of messages, such as the resources in a form field of `/reserve`.
    fn list_from_json(bytes: &[u8]) -> Result<Vec<Self>, JsonError> {
        match json::parse(bytes)? {
            Value::Array(items) => items.iter().map(Self::from_json_value).collect(),
            _ => Err(JsonError::Conversion("Expecting a JSON array".to_owned())),
        }
    }

    /// Appends the JSON form of this message.
    fn write_json(&self, out: &mut Vec<u8>) {
        self.print_json(out);
    }

    /// Returns the JSON form of this message.
    fn to_json(&self) -> String {
        let mut out = Vec::new();
        self.write_json(&mut out);
        String::from_utf8(out).expect("serde_json writes UTF-8 only")
    }
}

impl<T> MesosMessage for T where
    T: prost::Message
        + Protobuf
        + Print
        + Clone
        + PartialEq
        + Debug
        + Serialize
        + Described
        + 'static
{
}

/// The reason why bytes cannot be decoded as a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not valid protobuf, or the types do not match.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// Required fields are absent.
    #[error("Missing required fields: {}", .0.join(", "))]
    MissingFields(Vec<String>),
}

impl From<DecodeError> for JsonError {
    fn from(error: DecodeError) -> Self {
        Self::Conversion(error.to_string())
    }
}

impl From<prost::DecodeError> for DecodeError {
    fn from(error: prost::DecodeError) -> Self {
        Self::Malformed(Malformed::Field(error))
    }
}
