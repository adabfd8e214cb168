//! Estimates the memory that a body would take once decoded. Its length is a poor guide, because a
//! two-byte empty message in a list becomes a struct of several kilobytes.

use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use serde_json::Value;

use crate::mesos::v1::Offer;
use crate::mesos::v1::scheduler::Call;
use crate::required::{Malformed, take_delimited};
use crate::table::{Described, Field, Kind, Label, Message};
use crate::text::DEPTH_MAX;

/// The smallest node of the map that holds a JSON object, and the smallest buffer of an array.
const OBJECT_BYTES: usize = 640;
const ARRAY_BYTES: usize = 128;

/// The estimated size of a JSON text as a tree of values.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct JsonTree {
    pub depth: usize,
    pub bytes: usize,
}

/// Measures JSON without parsing it.
#[must_use]
pub fn of_json(text: &[u8]) -> JsonTree {
    let mut tree = JsonTree {
        depth: 0,
        bytes: text.len(),
    };
    let (mut depth, mut in_string) = (0_usize, false);
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' if in_string => _ = bytes.next(),
            _ if in_string => {}
            b'{' | b'[' => {
                depth += 1;
                tree.depth = tree.depth.max(depth);
                tree.bytes += if *byte == b'{' {
                    OBJECT_BYTES
                } else {
                    ARRAY_BYTES
                };
            }
            b'}' | b']' => depth = depth.saturating_sub(1),
            b',' => tree.bytes += 2 * size_of::<Value>(),
            _ => {}
        }
    }
    tree
}

/// Returns the decoded size of the lists in a protobuf message, up to the point where decoding
/// would fail.
#[must_use]
pub fn of_protobuf(table: &Message, bytes: &[u8]) -> usize {
    let mut total = 0;
    // The decoder will report malformed input.
    let _malformed = add_lists(table, bytes, DEPTH_MAX + 1, &mut total);
    total
}

/// Estimates the size of a `VouchedAccept`, which is not a Mesos message and so has no table.
#[must_use]
pub fn of_vouched_accept(bytes: &[u8]) -> usize {
    static FIELDS: [Field; 2] = [
        Field {
            number: 1,
            name: "call",
            kind: Kind::Message(Call::TABLE),
            label: Label::Optional,
        },
        Field {
            number: 2,
            name: "offers",
            kind: Kind::Message(Offer::TABLE),
            label: Label::Repeated,
        },
    ];
    let table = Message {
        name: "VouchedAccept",
        fields: &FIELDS,
        size: 0,
    };
    of_protobuf(&table, bytes)
}

fn add_lists(
    table: &Message,
    mut bytes: &[u8],
    depth: usize,
    total: &mut usize,
) -> Result<(), Malformed> {
    let depth = depth.checked_sub(1).ok_or(Malformed::Overrun)?;
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes)?;
        let field = table.field_numbered(number).map(|(_, field)| field);
        let items = usize::from(field.is_some_and(|field| field.is_repeated()));
        if let (WireType::LengthDelimited, Some(Kind::Message(inner))) =
            (wire_type, field.map(|field| field.kind))
        {
            *total += items * inner.size;
            // The decoder keeps reading when a message's fields extend beyond its end.
            let rest = bytes.len();
            let read = add_lists(inner, take_delimited(&mut bytes)?, depth, total);
            read.inspect_err(|_| *total = total.saturating_add(rest.saturating_mul(inner.size)))?;
        } else {
            *total += items * size_of::<String>();
            skip_field(wire_type, number, &mut bytes, DecodeContext::default())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::MesosMessage;
    use crate::caprock::gateway::VouchedAccept;
    use crate::mesos::v1::offer::Operation;

    #[test]
    fn empty_messages_count_with_the_size_of_their_structs() {
        let json = serde_json::json!({"accept": {"operations": [{}, {}, {}]}});
        let protobuf = Call::from_json_value(&json).unwrap().encode_to_vec();
        assert_eq!(
            of_protobuf(Call::TABLE, &protobuf),
            3 * size_of::<Operation>()
        );
    }

    #[test]
    fn vouched_offers_count_in_addition_to_their_call() {
        let call = Call::from_json(br#"{"accept": {"operations": [{}]}}"#).ok();
        let offers = vec![Offer::default(); 2];
        let bytes = VouchedAccept { call, offers }.encode_to_vec();
        assert_eq!(
            of_vouched_accept(&bytes),
            size_of::<Operation>() + 2 * size_of::<Offer>()
        );
    }

    #[test]
    fn brackets_in_json_strings_are_not_counted() {
        assert_eq!(of_json(br#"{"a":"[[\"[[","b":[[]],"c":[]}"#).depth, 3);
    }
}
