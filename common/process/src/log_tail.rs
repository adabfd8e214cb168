//! The most recent part of this process's log, kept for READ_LOG. The full log goes to stderr.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use parking_lot::Mutex;

const KEPT_BYTES: usize = 1 << 20;
/// The maximum size of one response, which is the same as for files.
const PAGE_BYTES: u64 = 64 << 10;

static TAIL: Mutex<Tail> = Mutex::new(Tail {
    discarded: 0,
    bytes: VecDeque::new(),
});

#[derive(Default)]
struct Tail {
    discarded: u64,
    bytes: VecDeque<u8>,
}

impl Tail {
    fn push(&mut self, line: &[u8]) {
        self.bytes.extend(line);
        let excess = self.bytes.len().saturating_sub(KEPT_BYTES);
        self.bytes.drain(..excess);
        self.discarded += excess as u64;
    }

    fn read(&self, offset: u64, length: Option<u64>) -> (u64, Bytes) {
        let size = self.discarded + self.bytes.len() as u64;
        let length = length.unwrap_or(PAGE_BYTES).min(PAGE_BYTES);
        let byte = |at: u64| {
            at.checked_sub(self.discarded)
                .map_or(b'\n', |at| self.bytes[at as usize])
        };
        (
            size,
            (offset..offset.saturating_add(length).min(size))
                .map(byte)
                .collect(),
        )
    }
}

/// A log destination that appends to the tail.
#[derive(Debug)]
pub struct Writer;

impl io::Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        TAIL.lock().push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the size of the log and a part of it. Discarded bytes read as newlines, so that readers
/// can continue at the offset plus the length.
pub fn read(offset: u64, length: Option<u64>) -> (u64, Bytes) {
    TAIL.lock().read(offset, length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_stable_when_old_bytes_are_discarded() {
        let mut tail = Tail::default();
        tail.push(&vec![b'a'; KEPT_BYTES]);
        tail.push(b"bc");
        let size = KEPT_BYTES as u64 + 2;
        assert_eq!(tail.read(1, Some(2)), (size, "\na".into()));
        assert_eq!(tail.read(size - 3, None).1, "abc");
        assert_eq!(tail.read(u64::MAX, None).1, "");
    }
}
