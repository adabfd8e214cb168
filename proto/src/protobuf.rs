//! Protobuf encoding and decoding that is compiled once, in this crate.
//!
//! The methods of `prost::Message` are generic over their buffer, so each crate that calls one
//! compiles the code of that message and all its parts again, for each type of buffer. Product code
//! therefore uses [`Protobuf`], which runs the same code on fixed types.

use bytes::{Buf, Bytes};
use prost::DecodeError;
use prost::encoding::{self, DecodeContext, WireType, encode_varint};

/// The protobuf form of a message. Implemented for all messages of this crate.
pub trait Protobuf: Default {
    /// Returns the length of the encoded message.
    fn protobuf_len(&self) -> usize;

    /// Appends the encoded message.
    fn write_protobuf(&self, out: &mut Vec<u8>);

    /// Merges all fields of the input into this message.
    fn merge_protobuf(&mut self, input: Input<'_>) -> Result<(), DecodeError>;

    /// Returns the encoded message.
    fn to_protobuf(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.protobuf_len());
        self.write_protobuf(&mut out);
        out
    }

    /// Appends the length of the encoded message, and then the message.
    fn write_delimited(&self, out: &mut Vec<u8>) {
        let length = self.protobuf_len();
        out.reserve(prost::length_delimiter_len(length) + length);
        encode_varint(length as u64, out);
        self.write_protobuf(out);
    }

    /// Returns what [`Self::write_delimited`] appends.
    fn to_delimited(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_delimited(&mut out);
        out
    }

    /// Decodes a message. Its `bytes` fields share the memory of a `&Bytes`, and are copied from a
    /// slice.
    fn from_protobuf<'a>(input: impl Into<Input<'a>>) -> Result<Self, DecodeError> {
        let mut message = Self::default();
        message.merge_protobuf(input.into()).map(|()| message)
    }

    /// Removes a length and a message of that length from the start of the buffer.
    fn from_delimited(mut buffer: impl Buf) -> Result<Self, DecodeError> {
        let (mut body, context) = (Bytes::new(), DecodeContext::default());
        encoding::bytes::merge(WireType::LengthDelimited, &mut body, &mut buffer, context)?;
        Self::from_protobuf(&body)
    }
}

/// The bytes that remain to be decoded.
#[derive(Debug)]
pub struct Input<'a> {
    rest: &'a [u8],
    /// The buffer that contains `rest`, if it can be shared.
    shared: Option<&'a Bytes>,
}

impl<'a> From<&'a [u8]> for Input<'a> {
    fn from(rest: &'a [u8]) -> Self {
        Self { rest, shared: None }
    }
}

impl<'a> From<&'a Bytes> for Input<'a> {
    fn from(bytes: &'a Bytes) -> Self {
        Self {
            rest: bytes,
            shared: Some(bytes),
        }
    }
}

impl Buf for Input<'_> {
    #[inline]
    fn remaining(&self) -> usize {
        self.rest.len()
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        self.rest
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        self.rest = &self.rest[count..];
    }

    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        match self.shared {
            Some(whole) => whole.slice_ref(taken),
            None => Bytes::copy_from_slice(taken),
        }
    }
}

macro_rules! implement {
    ($($message:ty,)*) => {$(
        impl Protobuf for $message {
            #[inline(never)]
            fn protobuf_len(&self) -> usize {
                prost::Message::encoded_len(self)
            }

            #[inline(never)]
            fn write_protobuf(&self, out: &mut Vec<u8>) {
                prost::Message::encode_raw(self, out);
            }

            #[inline(never)]
            fn merge_protobuf(&mut self, input: Input<'_>) -> Result<(), DecodeError> {
                prost::Message::merge(self, input)
            }
        }
    )*};
}

// The unit type stands for a message without fields.
implement!((),);
include!(concat!(env!("OUT_DIR"), "/messages.rs"));

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::mesos::v1::TaskStatus;

    fn status() -> TaskStatus {
        TaskStatus {
            message: Some("exited".to_owned()),
            data: Some(vec![7; 200].into()),
            uuid: Some(Bytes::new()),
            timestamp: Some(1.5),
            ..TaskStatus::default()
        }
    }

    #[test]
    fn results_are_those_of_prost_also_for_truncated_input() {
        let (plain, delimited) = (status().to_protobuf(), status().to_delimited());
        assert_eq!(plain, status().encode_to_vec());
        assert_eq!(delimited, status().encode_length_delimited_to_vec());
        for end in 0..=plain.len() {
            let (part, shared) = (&plain[..end], Bytes::copy_from_slice(&plain[..end]));
            assert_eq!(TaskStatus::from_protobuf(part), TaskStatus::decode(part));
            assert_eq!(TaskStatus::from_protobuf(&shared), TaskStatus::decode(part));
        }
        for end in 0..delimited.len() {
            assert!(TaskStatus::from_delimited(&delimited[..end]).is_err());
        }
    }

    #[test]
    fn delimited_messages_are_taken_one_at_a_time_without_copying() {
        let both = Bytes::from(status().to_delimited().repeat(2));
        let mut rest = both.clone();
        for _ in 0..2 {
            let decoded = TaskStatus::from_delimited(&mut rest).unwrap();
            assert_eq!(decoded, status());
            assert!(
                both.as_ptr_range()
                    .contains(&decoded.data.unwrap().as_ptr())
            );
        }
        assert!(rest.is_empty());
    }
}
