//! Repairs strings that are not valid UTF-8. proto2 strings may hold any bytes and C++ programs do
//! not check, so an executor that truncates an error message can send half a character.

use prost::encoding::{DecodeContext, WireType, decode_key, encode_key, encode_varint, skip_field};

use crate::required::{Malformed, take_delimited};
use crate::table::{Kind, Message};

/// The maximum nesting depth, which is prost's limit.
pub(crate) const DEPTH_MAX: usize = 100;

/// Returns the message with invalid UTF-8 in its strings replaced by U+FFFD.
///
/// # Errors
/// Fails if the bytes are malformed or nested too deeply.
pub fn with_utf8(table: &Message, bytes: &[u8]) -> Result<Vec<u8>, Malformed> {
    rewrite(table, bytes, DEPTH_MAX)
}

fn rewrite(table: &Message, mut bytes: &[u8], depth: usize) -> Result<Vec<u8>, Malformed> {
    let depth = depth.checked_sub(1).ok_or(Malformed::Overrun)?;
    let mut out = Vec::with_capacity(bytes.len());
    while !bytes.is_empty() {
        let before = bytes;
        let (number, wire_type) = decode_key(&mut bytes)?;
        let kind = table.field_numbered(number).map(|(_, field)| field.kind);
        let mut put = |body: &[u8]| {
            encode_key(number, wire_type, &mut out);
            encode_varint(body.len() as u64, &mut out);
            out.extend_from_slice(body);
        };
        match (wire_type, kind) {
            (WireType::LengthDelimited, Some(Kind::Message(submessage))) => {
                put(&rewrite(submessage, take_delimited(&mut bytes)?, depth)?);
            }
            (WireType::LengthDelimited, Some(Kind::String)) => {
                put(String::from_utf8_lossy(take_delimited(&mut bytes)?).as_bytes());
            }
            _ => {
                skip_field(wire_type, number, &mut bytes, DecodeContext::default())?;
                out.extend_from_slice(&before[..before.len() - bytes.len()]);
            }
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use crate::MesosMessage;
    use crate::mesos::v1::{TaskId, TaskState, TaskStatus};
    use prost::Message as _;

    #[test]
    fn truncated_character_does_not_invalidate_a_message() {
        let status = |message: &str, id: &str| TaskStatus {
            task_id: TaskId {
                value: id.to_owned(),
            },
            state: TaskState::TaskFailed as i32,
            message: Some(message.to_owned()),
            ..TaskStatus::default()
        };
        let mut bytes = status("caf__", "t__").encode_to_vec();
        for at in 0..bytes.len() - 1 {
            if bytes[at..at + 2] == *b"__" {
                bytes[at..at + 2].copy_from_slice(b"\xc3!");
            }
        }
        let read = TaskStatus::decode_checked(bytes).unwrap();
        assert_eq!(read, status("caf\u{fffd}!", "t\u{fffd}!"));
    }

    #[test]
    fn other_malformed_input_is_still_rejected() {
        let mut bytes = TaskId {
            value: "t".to_owned(),
        }
        .encode_to_vec();
        bytes.push(0xff);
        assert!(TaskId::decode_checked(bytes).is_err());
    }
}
