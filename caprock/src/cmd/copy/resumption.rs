//! Lets a download that has begun again continue a stream, whose bytes cannot be taken back.

use std::io::{self, Read};

use sha2::{Digest, Sha256};

const CHANGED: &str = "the files have changed since the download broke off: copy them again";

/// The contents that all downloads have passed on, and those that the current one has read.
#[derive(Default)]
pub struct Resumption {
    earlier: Contents,
    current: Contents,
}

#[derive(Clone, Default)]
struct Contents {
    bytes: u64,
    hash: Sha256,
}

impl Resumption {
    /// Begins a download.
    pub fn restart(&mut self) {
        let current = std::mem::take(&mut self.current);
        if current.bytes > self.earlier.bytes {
            self.earlier = current;
        }
    }

    /// Returns the number of bytes that were passed on.
    pub fn bytes(&self) -> u64 {
        self.earlier.bytes.max(self.current.bytes)
    }

    /// Returns the content of a file, without the bytes that an earlier download has passed on.
    pub fn rest_of<'a>(&'a mut self, content: &'a mut dyn Read) -> impl Read {
        Rest {
            resumption: self,
            content,
        }
    }

    /// Checks that a complete download had all that was passed on.
    pub fn finish(&self) -> io::Result<()> {
        if self.current.bytes < self.earlier.bytes {
            return Err(io::Error::other(CHANGED));
        }
        Ok(())
    }
}

struct Rest<'a> {
    resumption: &'a mut Resumption,
    content: &'a mut dyn Read,
}

impl Read for Rest<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Resumption { earlier, current } = &mut *self.resumption;
        loop {
            let repeated = earlier.bytes.saturating_sub(current.bytes);
            let wanted = match repeated {
                0 => buffer.len(),
                _ => repeated.min(buffer.len() as u64) as usize,
            };
            let length = self.content.read(&mut buffer[..wanted])?;
            current.bytes += length as u64;
            current.hash.update(&buffer[..length]);
            if repeated == 0 || length == 0 {
                return Ok(length);
            }
            let digest = |it: &Contents| it.hash.clone().finalize();
            if current.bytes == earlier.bytes && digest(current) != digest(earlier) {
                return Err(io::Error::other(CHANGED));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes on downloads that each have files of three bytes.
    fn joined(downloads: &[&str]) -> io::Result<String> {
        let (mut resumption, mut output) = (Resumption::default(), String::new());
        for download in downloads {
            resumption.restart();
            for mut file in download.as_bytes().chunks(3) {
                resumption.rest_of(&mut file).read_to_string(&mut output)?;
            }
        }
        resumption.finish().map(|()| output)
    }

    #[test]
    fn each_byte_is_passed_on_once_wherever_the_downloads_break() {
        let whole = "abcdefgh";
        for first in 0..=whole.len() {
            for second in 0..=whole.len() {
                let downloads = [&whole[..first], &whole[..second], whole];
                assert_eq!(joined(&downloads).unwrap(), whole);
            }
        }
    }

    #[test]
    fn other_or_shorter_files_are_not_joined() {
        assert!(joined(&["abcd", "aXcdefgh"]).is_err());
        assert!(joined(&["abcd", "abc"]).is_err());
    }
}
