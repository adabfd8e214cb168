//! Fuzzes RecordIO. Any chunking of a stream yields the same records or error, records round-trip,
//! and a declared length does not cause an allocation.

use bytes::Bytes;
use caprock_proto::recordio::{self, Decoder, RecordIoError};

const RECORD_MAX_BYTES: usize = 1_000;

type Decoded = (Vec<Bytes>, Option<RecordIoError>);

/// Decodes the input as a stream. The first byte sets the chunk size for the rest.
pub fn run(input: &[u8]) {
    let [size, stream @ ..] = input else { return };
    let whole = decode(stream, stream.len().max(1));
    let cut = decode(stream, usize::from(*size).max(1));
    assert_eq!(whole, cut, "pieces of {size} bytes");

    let mut again = Vec::new();
    for record in &whole.0 {
        assert!(record.len() <= RECORD_MAX_BYTES);
        recordio::encode(record, &mut again);
    }
    // A length may have leading zeros, which are not written again.
    assert!(again.len() <= stream.len());
    assert_eq!(decode(&again, 7), (whole.0, None));
}

fn decode(stream: &[u8], size: usize) -> Decoded {
    let mut decoder = Decoder::new(RECORD_MAX_BYTES);
    let mut records = Vec::new();
    for piece in stream.chunks(size) {
        decoder.feed(piece);
        loop {
            match decoder.next() {
                Ok(Some(record)) => records.push(record),
                Ok(None) => break,
                Err(error) => return (records, Some(error)),
            }
        }
    }
    (records, None)
}

/// Returns streams of zero to three records.
pub fn seeds() -> Vec<Vec<u8>> {
    let streams: [&[&str]; 4] = [&[], &["hello"], &["", "7\n"], &["a", "bb\n3\nccc", "d"]];
    streams
        .iter()
        .map(|records| {
            let mut input = vec![3];
            for record in *records {
                recordio::encode(record.as_bytes(), &mut input);
            }
            input
        })
        .collect()
}
