//! Detects compression from the first bytes, because media types and file names are often wrong.

use std::io::{self, BufReader, Cursor, Read};

use flate2::read::MultiGzDecoder;

/// Decompresses gzip or zstd, and passes uncompressed input through.
pub fn unpacked<'a>(mut input: impl Read + Send + 'a) -> io::Result<Box<dyn Read + Send + 'a>> {
    let mut start = Vec::new();
    input.by_ref().take(6).read_to_end(&mut start)?;
    let packed = kind(&start);
    let input = BufReader::with_capacity(128 << 10, Cursor::new(start).chain(input));
    match packed {
        Kind::Plain => Ok(Box::new(input)),
        // Some writers split the stream into several members, to allow seeking.
        Kind::Gzip => Ok(Box::new(MultiGzDecoder::new(input))),
        Kind::Zstd => Ok(Box::new(zstd::Decoder::with_buffer(input)?)),
        Kind::Other(name) => Err(io::Error::other(format!(
            "{name} compression is not supported: use gzip, zstd or plain tar"
        ))),
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Kind {
    Plain,
    Gzip,
    Zstd,
    Other(&'static str),
}

pub fn kind(start: &[u8]) -> Kind {
    match start {
        [0x1f, 0x8b, ..] => Kind::Gzip,
        // The second pattern is a skippable frame, which some writers put first.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Kind::Zstd,
        [0xfd, b'7', b'z', b'X', b'Z', 0] => Kind::Other("xz"),
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => Kind::Other("bzip2"),
        _ => Kind::Plain,
    }
}
