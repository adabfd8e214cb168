//! Values of the checkpoint store: one protobuf message with the version of its format.

use bytes::Bytes;
use caprock_proto::Protobuf;
use caprock_proto::caprock::checkpoint;

/// The format version of the records that this agent writes.
pub const FORMAT: u32 = 1;

/// The reason why a record cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the checkpoint has format {found}, but this agent supports formats up to {FORMAT}")]
    Newer { found: u32 },
    #[error("damaged checkpoint: {0}")]
    Damaged(String),
}

/// Encodes a record.
pub fn encode(record: checkpoint::record::Record) -> Bytes {
    checkpoint::Record {
        format: FORMAT,
        record: Some(record),
    }
    .to_protobuf()
    .into()
}

/// Decodes a record.
pub fn decode(bytes: &[u8]) -> Result<checkpoint::record::Record, DecodeError> {
    let outer = checkpoint::Record::from_protobuf(bytes)
        .map_err(|error| DecodeError::Damaged(error.to_string()))?;
    if outer.format > FORMAT {
        return Err(DecodeError::Newer {
            found: outer.format,
        });
    }
    outer
        .record
        .ok_or_else(|| DecodeError::Damaged("no known record".to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(highest_term: u64) -> checkpoint::record::Record {
        checkpoint::record::Record::Fence(checkpoint::Fence {
            highest_term,
            highest_epoch: 1,
            leader_id: 0,
        })
    }

    #[test]
    fn record_round_trips() {
        assert_eq!(decode(&encode(fence(7))), Ok(fence(7)));
    }

    #[test]
    fn a_newer_format_is_refused() {
        let bytes = checkpoint::Record {
            format: FORMAT + 1,
            record: Some(fence(1)),
        };
        assert_eq!(
            decode(&bytes.to_protobuf()),
            Err(DecodeError::Newer { found: FORMAT + 1 })
        );
    }

    #[test]
    fn corrupt_record_is_reported() {
        assert!(matches!(
            decode(&[0xff, 0xff]),
            Err(DecodeError::Damaged(_))
        ));
        assert!(matches!(decode(&[]), Err(DecodeError::Damaged(_))));
    }
}
