//! Writes a large message of the operator API in either format, one list item at a time. Building
//! the message first would need as much memory again as the state that it shows.

use caprock_proto::{MediaType, MesosMessage, Protobuf};
use prost::encoding::{self, WireType};

use super::json::{self, Object};

/// The name and the number of a field in Mesos' `master.proto`.
pub type Field = (&'static str, u32);

/// The field that says what a response or an event contains.
const TYPE: Field = ("type", 1);

/// A message that is being written. Each field is given once.
#[derive(Debug)]
pub enum Fields<'a, 'b> {
    Json(&'a mut Object<'b>),
    Protobuf(&'a mut Vec<u8>),
}

/// Appends a response or an event to a buffer. `kind` is the name and the number of its type.
pub fn append(
    media: MediaType,
    out: &mut Vec<u8>,
    kind: (&str, i32),
    write: impl FnOnce(&mut Fields<'_, '_>),
) {
    match media {
        MediaType::Json => json::append(out, |o| {
            o.field(TYPE.0, kind.0);
            write(&mut Fields::Json(o));
        }),
        MediaType::Protobuf => {
            encoding::int32::encode(TYPE.1, &kind.1, out);
            write(&mut Fields::Protobuf(out));
        }
    }
}

impl Fields<'_, '_> {
    /// Writes a field of the type `double`.
    pub fn double(&mut self, (name, number): Field, value: f64) {
        match self {
            Self::Json(o) => o.field(name, value),
            Self::Protobuf(out) => encoding::double::encode(number, &value, *out),
        }
    }

    /// Writes a field whose value is a message.
    pub fn message(&mut self, (name, number): Field, write: impl FnOnce(&mut Fields<'_, '_>)) {
        match self {
            Self::Json(o) => o.object(name, |o| write(&mut Fields::Json(o))),
            Self::Protobuf(out) => {
                encoding::encode_key(number, WireType::LengthDelimited, *out);
                let start = out.len();
                write(&mut Fields::Protobuf(out));
                let mut length = Vec::new();
                encoding::encode_varint((out.len() - start) as u64, &mut length);
                out.splice(start..start, length);
            }
        }
    }

    /// Writes a repeated field. In JSON an empty list is present, because clients index into it
    /// (Mesos: src/master/readonly_handler.cpp).
    pub fn list(&mut self, (name, number): Field, items: impl Iterator<Item: MesosMessage>) {
        match self {
            Self::Json(o) => o.messages(name, items),
            Self::Protobuf(out) => {
                items.for_each(|item| {
                    encoding::encode_key(number, WireType::LengthDelimited, *out);
                    item.write_delimited(out);
                });
            }
        }
    }
}
