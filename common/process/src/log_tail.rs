//! The end of this process's log, for READ_LOG. The whole of it goes to stderr.

use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

const KEPT_BYTES: usize = 1 << 20;
/// Of one answer, as for files.
const PAGE_BYTES: u64 = 64 << 10;

static TAIL: Mutex<Tail> = Mutex::new(Tail {
    forgotten: 0,
    bytes: VecDeque::new(),
});

#[derive(Default)]
struct Tail {
    forgotten: u64,
    bytes: VecDeque<u8>,
}

impl Tail {
    fn push(&mut self, line: &[u8]) {
        self.bytes.extend(line);
        let excess = self.bytes.len().saturating_sub(KEPT_BYTES);
        self.bytes.drain(..excess);
        self.forgotten += excess as u64;
    }

    fn read(&self, offset: u64, length: Option<u64>) -> (u64, Bytes) {
        let size = self.forgotten + self.bytes.len() as u64;
        let length = length.unwrap_or(PAGE_BYTES).min(PAGE_BYTES);
        let byte = |at: u64| {
            at.checked_sub(self.forgotten)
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

/// Where the lines are written.
#[derive(Debug)]
pub struct Writer;

impl io::Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        TAIL.lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The size of the log, and a piece of it. What is forgotten reads as empty lines, so that readers
/// can go on at the offset plus the length.
pub fn read(offset: u64, length: Option<u64>) -> (u64, Bytes) {
    TAIL.lock()
        .unwrap_or_else(PoisonError::into_inner)
        .read(offset, length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_stay_when_the_beginning_is_forgotten() {
        let mut tail = Tail::default();
        tail.push(&vec![b'a'; KEPT_BYTES]);
        tail.push(b"bc");
        let size = KEPT_BYTES as u64 + 2;
        assert_eq!(tail.read(1, Some(2)), (size, "\na".into()));
        assert_eq!(tail.read(size - 3, None).1, "abc");
        assert_eq!(tail.read(u64::MAX, None).1, "");
    }
}
